package authzcmd

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// ztunnelLog returns ztunnel access log lines for three connections from client
// to the cart's pods.
func ztunnelLog(client string) string {
	return strings.Repeat("2026-05-04T09:59:05.028709Z\tinfo\taccess\tconnection "+
		"complete\tsrc.addr=10.244.1.12:60059 src.identity=\"spiffe://"+client+
		`" dst.addr=10.244.1.10:15008 dst.hbone_addr=10.244.1.10:8080 dst.service="cart.shop.svc.cluster.local" direction="inbound"`+"\n", 3)
}

// TestReplayAndSuggestWithPodProxyLogs runs "authz replay" and "authz suggest"
// on access logs from ztunnels and sidecars instead of the waypoint.
//
// Those logs show the waypoint as the client and the pod's port as the
// destination. ztunnel logs also lack HTTP attributes. The commands must not
// mistake such entries for requests that the waypoint's policies deny.
func TestReplayAndSuggestWithPodProxyLogs(t *testing.T) {
	const (
		replay   = "replay -f m.yaml log"
		readers  = ", rules: [{from: [{source: {namespaces: [web]}}], to: [{operation: {methods: [GET]}}]}]"
		inbound  = `{"method":"GET","path":"/a","upstream_cluster":"inbound|8080||","downstream_local_address":"10.244.1.10:8080","requested_server_name":"outbound_.80_._.cart.shop.svc.cluster.local"}`
		outbound = `{"method":"GET","path":"/a","upstream_cluster":"outbound|80||cart.shop.svc.cluster.local"`
		waypoint = "cluster.local/ns/shop/sa/waypoint"
	)
	log := func(text string, objects ...string) map[string]string {
		return mergeFiles(filesFromManifests(objects...), map[string]string{"log": text})
	}
	withWaypoint := shopNamespaceYAML(useWaypointLabels) + serviceYAML("cart", "")
	runCommandCases(t, []commandCase{
		{
			"from the waypoint", log(ztunnelLog(waypoint), withWaypoint, policyYAML("p", cartTargetRef+readers)),
			replay, exitOK, "3 allowed",
		},
		{
			"… whom the pods refuse", log(ztunnelLog(waypoint), withWaypoint, policyYAML("p", cartSelector+readers)),
			replay, exitDenied, "3 denied",
		},
		{
			"before there is a waypoint", log(ztunnelLog(frontPrincipal), withWaypoint,
				policyYAML("p", cartTargetRef+readers)), replay, exitDenied, "the decision depends on the method",
		},
		{
			"the Service's port", log(ztunnelLog(frontPrincipal), withWaypoint,
				policyYAML("p", cartTargetRef+", rules: [{to: [{operation: {ports: ['80']}}]}]")), replay,
			exitOK, "3 allowed",
		},
		{
			"HTTP at a ztunnel", log(ztunnelLog(frontPrincipal), shopNamespaceYAML(ambientLabel),
				serviceYAML("cart", ""), policyYAML("p", cartSelector+readers)), replay, exitDenied, "3 denied",
		},
		{
			"the pods' port", log(inbound, shopNamespaceYAML(sidecarInjectionLabel), cartDeploymentYAML(""),
				policyYAML("p", cartSelector+", rules: [{to: [{operation: {ports: ['8080']}}]}]")), replay,
			exitOK, "1 allowed",
		},
		{
			"a client's sidecar has an identity", log(outbound+`,"principal":null}`,
				shopNamespaceYAML(sidecarInjectionLabel), serviceYAML("cart", ""),
				policyYAML("p", cartSelector+readers)), replay, exitDenied,
			"the decision depends on the client identity",
		},
		{"what a sidecar sends is for pods", log(outbound + "}"), "suggest log --allow-any-client", exitOK, "!targetRefs:"},
		{
			"the waypoint is let in at the pods", log(ztunnelLog(waypoint)+"\n"+podCallLine(waypoint), withWaypoint), "suggest -f m.yaml log",
			exitOK, "matchLabels:",
		},
		{
			"the selector of the Service", log(inbound, objectYAML("v1", "Service", "cart", "", "selector: {name: c}")),
			"suggest -f m.yaml log --allow-any-client", exitOK, "name: c\n",
		},
	})
}

// TestDeniedGRPCCallsInLogs verifies that a denied gRPC call, whose status is 200,
// is treated like a request with status 403 in each log format that shows it.
func TestDeniedGRPCCallsInLogs(t *testing.T) {
	const (
		cluster = "inbound-vip|80|http|cart.shop.svc.cluster.local"
		object  = `{"method":"POST","path":"/shop.Cart/NAME","response_code":200,"upstream_cluster":"` + cluster + `",FIELD}`
		start   = `[2026-01-05T12:00:00.000Z] "POST /shop.Cart/NAME HTTP/2" 200 - `
		custom  = "%REQ(:METHOD)%|%REQ(:PATH)%|%RESPONSE_CODE%|"
		line    = "POST|/shop.Cart/NAME|200|FIELD"
	)
	var cases []commandCase
	for _, c := range []struct{ name, format, header, line, allowed, denied string }{
		{
			name:    "Istio's text",
			line:    start + `FIELD - "-" 0 0 0 - "-" "grpc-go" "id" "cart" "-" ` + cluster + ` - 10.96.0.1:80 10.244.0.1:4000 - default`,
			allowed: "via_upstream",
			denied:  "rbac_access_denied_matched_policy[none]",
		},
		{name: "Envoy's text", line: start + `0 0 0 - "-" "grpc-go" "id" "cart" "FIELD"`, allowed: "10.244.0.2:8080", denied: "-"},
		{name: "GRPC_STATUS", format: custom + "%GRPC_STATUS%", line: line, allowed: "OK", denied: "PermissionDenied"},
		{name: "SNAKE_STRING", format: custom + "%GRPC_STATUS(SNAKE_STRING)%", line: line, allowed: "NOT_FOUND", denied: "PERMISSION_DENIED"},
		{name: "GRPC_STATUS_NUMBER", format: custom + "%GRPC_STATUS_NUMBER%", line: line, allowed: "0", denied: "7"},
		{name: "header and trailer", format: custom + "%RESP(grpc-status)%|%TRAILER(grpc-status)%", line: line, allowed: "-|0", denied: "7|-"},
		{name: "JSON details", line: object, allowed: `"response_code_details":"via_upstream"`, denied: `"response_code_details":"ext_authz_denied"`},
		{name: "JSON status", line: object, allowed: `"grpc_status":0`, denied: `"grpc_status":7`},
		{name: "JSON upstream", line: object, allowed: `"upstream_host":"10.244.0.2:8080"`, denied: `"upstream_host":null`},
		{name: "invalid token", line: object, allowed: `"grpc_status":"OK"`, denied: `"grpc_status":"Unauthenticated"`},
		{
			name:    "invalid token in the details",
			line:    object,
			allowed: `"response_code_details":"via_upstream"`,
			denied:  `"response_code_details":"jwt_authn_access_denied{Jwt_is_expired}"`,
		},
		{
			name:    "unavailable authorization server",
			line:    object,
			allowed: `"response_code_details":"via_upstream"`,
			denied:  `"response_code_details":"ext_authz_error"`,
		},
		{
			name:    "the application's PERMISSION_DENIED",
			line:    object,
			allowed: `"response_code_details":"via_upstream","grpc_status":0`,
			denied:  `"response_code_details":"via_upstream","grpc_status":7`,
		},
		{name: "logfmt", line: "method=POST path=/shop.Cart/NAME status=200 grpc_status=FIELD", allowed: "0", denied: "7"},
		{name: "CSV", header: "method,path,response_code,grpc_status\n", line: "POST,/shop.Cart/NAME,200,FIELD", allowed: "0", denied: "7"},
	} {
		log := c.header + strings.NewReplacer("NAME", "Get", "FIELD", c.allowed).Replace(c.line) + "\n" +
			strings.NewReplacer("NAME", "Empty", "FIELD", c.denied).Replace(c.line) + "\n"
		files := mergeFiles(filesFromManifests(policyYAML("p", cartTargetRef+", rules: [{to: [{operation: {paths: [/shop.Cart/Get]}}]}]")),
			map[string]string{"log": log})
		args := " log --for Service/shop/cart"
		if c.format != "" {
			args += " --format " + c.format
		}
		cases = append(cases,
			commandCase{c.name + ": allowed", files, "suggest --allow-any-client" + args, exitOK, "/shop.Cart/Get"},
			commandCase{c.name + ": denied", files, "suggest --allow-any-client" + args, exitOK, "!/shop.Cart/Empty"},
			commandCase{c.name + ": replay", files, "replay -f m.yaml" + args, exitDenied, "(1 also failed in the log)"},
		)
	}
	runCommandCases(t, append(cases, commandCase{
		"operators without a separator", map[string]string{"log": "POST|/a|200|-0"},
		"suggest log --allow-any-client --for Service/shop/cart --format " + custom + "%UPSTREAM_HOST%%DURATION%", exitOK, "- /a",
	}))

	t.Chdir(t.TempDir())
	for field, wantWarning := range map[string]bool{`"a":1`: true, `"grpc_status":0`: false, `"details":"via_upstream"`: false} {
		testutil.WriteFile(t, "log", strings.NewReplacer("NAME", "Get", "FIELD", field).Replace(object))
		notes := runForStderr("suggest", "log")
		if strings.Contains(notes, "does not show which gRPC calls were denied") != wantWarning {
			t.Errorf("with %s: want a warning: %v, got:\n%s", field, wantWarning, notes)
		}
	}
}
