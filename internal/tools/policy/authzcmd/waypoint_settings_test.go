package authzcmd

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

// These tests cover the two settings with which gowaypoint allows more.

// waypointWithSetting is like waypointWithImage, and sets one variable.
func waypointWithSetting(image, name, value string) string {
	annotations := fmt.Sprintf(`proxy.istio.io/config: '{"proxyMetadata": {%q: %q}}'`, name, value)
	if image != "" {
		annotations += ", sidecar.istio.io/proxyImage: '" + image + "'"
	}
	return strings.Replace(waypointWithImage(""), "metadata: {", "metadata: {annotations: {"+annotations+"}, ", 1)
}

func TestCommandsReadKeptSlashes(t *testing.T) {
	const rule = "{to: [{operation: {paths: ['/users/{*}']}}]}"
	users := allowRulesYAML("p", cartTargetRef, rule)
	listing := func(image, services string, objects ...string) string {
		return meshWithWaypoint(waypointWithSetting(image, proxysetting.KeepEscapedSlashes, services), strings.Join(objects, ""))
	}
	name := predictedRequest{"web/front", "/users/a%2Fb", ""}
	dots := predictedRequest{"web/front", "/users/..%2Fadmin", ""}
	var all []commandCase
	all = append(all, name.cases("listed", listing(gowaypointImage, " shop/orders,\n shop/cart,", users), isAllowed)...)
	all = append(all, name.cases("listed before a switch", listing("", "shop/cart", users), isAllowed)...)
	all = append(all, name.cases("another Service", listing(gowaypointImage, "shop/orders,web/cart", users), isDenied)...)
	all = append(all, dots.cases("hidden dots", listing(gowaypointImage, "shop/cart", users), isDenied)...)

	const gatewayRef = "targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}]"
	everywhere := allowRulesYAML("p", gatewayRef, rule)
	registry := objectYAML("networking.istio.io/v1", "ServiceEntry", "registry", "",
		"hosts: [a.example, b.example], resolution: DNS, ports: [{name: http, number: 80, protocol: HTTP}]")
	forPods := func(mesh string) string {
		const image = "proxyImage: '" + gowaypointImage + "'}, "
		before, after, _ := strings.Cut(mesh, image)
		return before + image + strings.Replace(after, "labels: {", "labels: {istio.io/waypoint-for: all", 1)
	}
	const check = "check m.yaml --source web/front --path /users/a%2Fb --for "
	const advice = "list the Service in GOWAYPOINT_KEEP_ESCAPED_SLASHES"
	unlisted := filesFromManifests(listing(gowaypointImage, "cart.shop", users))
	oneHost := filesFromManifests(listing(gowaypointImage, "shop/a.example", everywhere, registry))
	pods := filesFromManifests(forPods(listing(gowaypointImage, "shop/cart", everywhere)))
	runCommandCases(t, append(all,
		commandCase{"advice", unlisted, check + "shop/cart", exitDenied, advice},
		commandCase{"invalid entry", unlisted, check + "shop/cart -o json", exitDenied, `invalid entry \"cart.shop\"`},
		commandCase{"listed host", oneHost, check + "ServiceEntry/shop/registry --host a.example", exitOK, "ALLOW"},
		commandCase{"other host", oneHost, check + "ServiceEntry/shop/registry --host b.example", exitDenied, advice},
		commandCase{"no Service", oneHost, check + "Gateway/shop/waypoint -o json", exitDenied, "applies only if the destination is a Service"},
		commandCase{"pod", pods, check + "Deployment/shop/cart", exitDenied, `segment, add a path to the rule that spells "a%2Fb"`},
	))
}

func TestCommandsReadListOfGateways(t *testing.T) {
	ranges := func(list string) string {
		return allowRulesYAML("p", cartTargetRef, "{from: [{source: {remoteIpBlocks: ["+list+"]}}]}")
	}
	listing := func(gateways string, objects ...string) string {
		return meshWithWaypoint(waypointWithSetting(gowaypointImage, proxysetting.TrustedGateways, gateways), strings.Join(objects, ""))
	}
	const aliases = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, " +
		"data: {mesh: '{trustDomain: example.org, trustDomainAliases: [old.example]}'}}\n"
	private, office := ranges("10.0.0.0/8"), ranges("198.51.100.0/24")
	forwarded := predictedRequest{"web/front", "/", "198.51.100.7"}
	all := forwarded.cases("omitted gateway", listing("cluster.local/ns/nginx/sa/*", private), isDenied)
	all = append(all, forwarded.cases("scheme and line break", listing("a.example/b,\nspiffe://cluster.local/ns/web/sa/front", office), isAllowed)...)

	const check = "check m.yaml --for shop/cart --source web/front --source-ip 10.0.0.7 --header x-forwarded-for:198.51.100.7"
	for domain, code := range map[string]int{"cluster.local": exitOK, "old.example": exitOK, "example.org": exitOK, "other.example": exitDenied} {
		files := filesFromManifests(listing(domain+"/ns/web/sa/*", office, aliases))
		all = append(all, commandCase{domain, files, check, code, "shop/p"})
	}

	// A full SPIFFE ID has no aliases, so it keeps a federated domain's gateway apart.
	federation := strings.Replace(aliases, "trustDomainAliases: [old.example]", "caCertificates: [{pem: x, trustDomains: [partner.example]}]", 1)
	for domain, code := range map[string]int{"example.org": exitOK, "partner.example": exitDenied} {
		files := filesFromManifests(listing("spiffe://"+domain+"/ns/web/sa/front", office, federation))
		all = append(all, commandCase{"full ID in " + domain, files, check, code, "shop/p"})
	}
	files := filesFromManifests(listing("cluster.local/ns/web/sa/front", office, federation))
	all = append(all, commandCase{"federated domain", files, "lint m.yaml", exitDenied, "such as spiffe://example.org/ns/web/sa/front"})

	// For a caller that the list omits, the proxy logs the caller's own address.
	const line = `[2027-01-05T16:51:27.850Z] "GET / HTTP/1.1" 200 - via_upstream - "-" 0 0 1 1 "192.0.2.1, 198.51.100.7" "curl" "id" "cart" ` +
		`"envoy://connect_originate/10.1.0.7:8080" inbound-vip|80|http|cart.shop.svc.cluster.local - 10.96.0.1:80 10.0.0.7:4000 - default`
	log := map[string]string{"m.yaml": listing("none", private), "access.log": line}
	runCommandCases(t, append(all, commandCase{"log of an omitted gateway", log, "replay -f m.yaml access.log", exitDenied, "1 denied"}))
}

func TestDumpShowsSettings(t *testing.T) {
	dump := func(services string) map[string]string {
		return map[string]string{"dump.json": `{"configs": [
{"@type": "type.googleapis.com/envoy.admin.v3.BootstrapConfigDump", "bootstrap": {"node": {"user_agent_name": "gowaypoint",
  "metadata": {"PROXY_CONFIG": {"proxyMetadata": {"GOWAYPOINT_KEEP_ESCAPED_SLASHES": "` + services + `"}}}}}},
{"@type": "type.googleapis.com/envoy.admin.v3.ListenersConfigDump", "dynamic_listeners": [{"active_state": {"listener": {
  "name": "main_internal", "filter_chains": [{"name": "inbound-vip|80|http|cart.shop.svc.cluster.local", "filters": [{
    "name": "envoy.filters.network.http_connection_manager", "typed_config": {
      "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
      "route_config": {},
      "http_filters": [{"name": "envoy.filters.http.rbac", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC",
        "rules": {"policies": {"ns[shop]-policy[p]-rule[0]": {
          "permissions": [{"url_path": {"path": {"safe_regex": {"regex": "/users/[^/]+"}}}}], "principals": [{"any": true}]}}}}}]}}]}]}}}]}]}`}
	}
	const check = "check dump.json --path /users/a%2Fb"
	runCommandCases(t, []commandCase{
		{"listed", dump("shop/cart"), check, exitOK, "ALLOW"},
		{"unlisted", dump("shop/orders"), check, exitDenied, "GOWAYPOINT_KEEP_ESCAPED_SLASHES"},
	})
}
