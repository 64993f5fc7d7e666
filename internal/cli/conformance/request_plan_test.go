package conformance

import (
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const testMeshYAML = `
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: shop}
spec: {gatewayClassName: istio-waypoint}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec: {clusterIP: 10.96.0.7, ports: [{name: http, port: 80}, {name: tcp, port: 9000}]}
---
apiVersion: v1
kind: Service
metadata: {name: probe, namespace: shop}
spec: {clusterIP: 10.96.0.8, ports: [{name: http, port: 80}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}, {kind: Service, group: "", name: probe}]
  rules: [{from: [{source: {namespaces: [web]}}], to: [{operation: {methods: [GET], paths: ["/healthz", "/cart/*"]}}]}]
`

func mustPlan(t *testing.T, o Options) *TestRequestPlan {
	t.Helper()
	_, p := planFor(t, testMeshYAML, o)
	return p
}

// TestPlanOmitsUnpermittedRequests verifies that a plan contains only requests
// that the options permit, and that it lists the omitted ones.
func TestPlanOmitsUnpermittedRequests(t *testing.T) {
	p := mustPlan(t, Options{})
	for _, reason := range []string{"could have side effects", "the connection would reach an application"} {
		if len(p.Requests) != 0 ||
			!slices.ContainsFunc(p.OmittedRequests, func(l OmittedRequests) bool {
				return strings.Contains(l.Reason, reason)
			}) {
			t.Errorf("planned %d requests and omitted %v, want all omitted for %q",
				len(p.Requests), p.OmittedRequests, reason)
		}
	}
	for _, r := range mustPlan(t, Options{Paths: []string{"/healthz"}}).Requests {
		if r.Query.Path != "/healthz" {
			t.Errorf("planned path = %q, want /healthz", r.Query.Path)
		}
	}
	allowed, denied := 0, 0
	for _, r := range mustPlan(t, Options{Paths: []string{"/cart/*"}}).Requests {
		if !strings.HasPrefix(r.Query.Path, "/cart/") {
			t.Errorf("planned path = %q, want a path below /cart/", r.Query.Path)
		}
		for _, unwanted := range []string{"%", ".."} {
			if strings.Contains(r.Query.Path, unwanted) {
				t.Errorf("planned path = %q, want it not to contain %q", r.Query.Path, unwanted)
			}
		}
		if r.ExpectAllowed {
			allowed++
		} else {
			denied++
		}
	}
	if allowed == 0 || denied == 0 {
		t.Errorf("the plan has %d allowed and %d denied requests, want some of each", allowed, denied)
	}
	for _, r := range mustPlan(t, Options{ProbeServices: []string{"Service/shop/probe"}}).Requests {
		if r.Service != "Service/shop/probe" {
			t.Errorf("planned Service = %q, want Service/shop/probe", r.Service)
		}
	}
}

func TestOnlyIDSelectsOneRequest(t *testing.T) {
	all := mustPlan(t, Options{SendAllRequests: true})
	one := mustPlan(t, Options{SendAllRequests: true, OnlyRequestID: all.Requests[3].ID})
	if len(one.Requests) != 1 || one.Requests[0].Description != all.Requests[3].Description {
		t.Errorf("planned requests = %v, want only %q", one.Requests, all.Requests[3].Description)
	}
}

// TestPlanSkipsServicesOfOtherWaypoints verifies that a plan excludes Services
// that use another waypoint or no waypoint.
func TestPlanSkipsServicesOfOtherWaypoints(t *testing.T) {
	text := testMeshYAML
	for _, service := range []string{"own", "none"} {
		text += strings.ReplaceAll(`---
apiVersion: v1
kind: Service
metadata: {name: s-NAME, namespace: shop, labels: {istio.io/use-waypoint: NAME}}
spec: {clusterIP: 10.96.0.9, ports: [{name: http, port: 80}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: s-NAME, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: s-NAME}]
  rules: [{}]
`, "NAME", service)
	}
	text += `---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: own, namespace: shop}
spec: {gatewayClassName: istio-waypoint}
`
	set, err := manifest.Read([]manifest.SourceFile{{Name: "mesh.yaml", Data: []byte(text)}}, manifest.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for gateway, want := range map[string]string{
		"shop/waypoint": "Service/shop/cart Service/shop/probe", "shop/own": "Service/shop/s-own",
	} {
		p, err := NewPlan(set, Options{
			Gateway:         gateway,
			SourceIP:        netip.MustParseAddr("127.0.0.1"),
			SendAllRequests: true,
		})
		if err != nil {
			t.Fatal(err)
		}
		var services []string
		for _, r := range p.Requests {
			services = append(services, r.Service)
		}
		if got := strings.Join(slices.Compact(services), " "); got != want {
			t.Errorf("Services planned for %s = %s, want %s", gateway, got, want)
		}
	}
}

// TestPlanUsesExistingServiceAccounts verifies that a generated client that
// does not exist in the cluster is replaced by an existing one that gets the
// same decision.
func TestPlanUsesExistingServiceAccounts(t *testing.T) {
	accounts := []string{"default/default", "shop/default", "web/default"}
	allowed := 0
	for _, r := range mustPlan(t, Options{SendAllRequests: true, ServiceAccounts: accounts}).Requests {
		client := strings.Split(r.Query.ClientIdentity, "/")
		if !slices.Contains(accounts, client[2]+"/"+client[4]) {
			t.Errorf("planned client = %s, want one of %v", r.Query.ClientIdentity, accounts)
		}
		if r.ExpectAllowed {
			allowed++
		}
	}
	if allowed == 0 {
		t.Error("the plan has no allowed request, want at least one")
	}
}

func planFor(t *testing.T, text string, o Options) (*manifest.Set, *TestRequestPlan) {
	t.Helper()
	set, err := manifest.Read([]manifest.SourceFile{{Name: "mesh.yaml", Data: []byte(text)}}, manifest.Options{})
	testutil.NoError(t, err)
	o.Gateway = "shop/waypoint"
	o.SourceIP = netip.MustParseAddr("127.0.0.1")
	p, err := NewPlan(set, o)
	testutil.NoError(t, err)
	return set, p
}

func TestPathPermitsUnsafeMethodsOnlyToBeDenied(t *testing.T) {
	for field, want := range map[string]string{
		"methods: [GET, POST]":   "DELETE PATCH PUT",
		"notMethods: [PUT]":      "PUT",
		`methods: ["P*", PURGE]`: "DELETE",
	} {
		text := strings.NewReplacer("methods: [GET]", field, "from: [{source: {namespaces: [web]}}], ", "").Replace(testMeshYAML)
		_, p := planFor(t, text, Options{Paths: []string{"/healthz"}})
		var methods []string
		for _, r := range p.Requests {
			if !slices.Contains([]string{"GET", "HEAD", "OPTIONS", "POST"}, r.Query.Method) {
				methods = append(methods, r.Query.Method)
			}
		}
		slices.Sort(methods)
		if got := strings.Join(slices.Compact(methods), " "); got != want {
			t.Errorf("%s: the plan has the unsafe methods %q, want %q", field, got, want)
		}
	}
}

func TestPlanOmitsHeadersThatPoliciesWouldNotSee(t *testing.T) {
	const conditions = `rules: [{when: [{key: "request.headers[x-key]", values: ["Key *"]}]}, {when: [{key: "request.headers[x-role]", values: [a]}]}, `
	_, p := planFor(t, strings.Replace(testMeshYAML, "rules: [", conditions, 1)+`---
{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {name: login, namespace: shop}, spec: {
  targetRefs: [{kind: Service, group: "", name: probe}], jwtRules: [{issuer: a, outputClaimToHeaders: [{header: X-Role, claim: role}]}]}}`,
		Options{ProbeServices: []string{"Service/shop/probe"}})
	trimmed := false
	for _, r := range p.Requests {
		for _, h := range r.Query.Headers {
			trimmed = trimmed || h.Value == "Key"
			if h.Name == "x-role" || h.Value != strings.TrimSpace(h.Value) {
				t.Errorf("the plan has the header %q", h)
			}
		}
	}
	if !trimmed {
		t.Error(`the plan lacks the header value "Key"`)
	}
}

func TestPathSendsNoDeleteThroughWrongRules(t *testing.T) {
	const cart, probe = "Service/shop/cart", "Service/shop/probe"
	for status, want := range map[RuleStatus][]string{RulesProved: {cart, probe}, RulesDiffer: {probe}} {
		p := mustPlan(t, Options{Paths: []string{"/healthz"}, ProbeServices: []string{probe}})
		p.OmitUnsafeRequests([]RuleResult{{Service: cart, Status: status}, {Service: probe, Status: status}})
		var got []string
		for _, r := range p.Requests {
			if r.Query.Method == http.MethodDelete {
				got = append(got, r.Service)
			}
		}
		if got = slices.Compact(got); !slices.Equal(got, want) {
			t.Errorf("%s: DELETE is sent to %q, want %q", status, got, want)
		}
	}
}

func TestPlanExpectsWhatThePoliciesWillSee(t *testing.T) {
	// Each rule matches every request that a client can send.
	for _, rule := range []string{
		`to: [{operation: {hosts: ["*"]}}]`,
		`when: [{key: "request.headers[x-forwarded-proto]", values: ["*"]}]`,
		`when: [{key: "request.headers[x-request-id]", values: ["*"]}]`,
		`when: [{key: "request.headers[keep-alive]", notValues: ["*"]}]`,
	} {
		text := testMeshYAML + rulePolicy("all, namespace: shop", onGateway+", rules: [{"+rule+"}]")
		_, p := planFor(t, text, Options{ProbeServices: []string{"Service/shop/probe"}})
		if len(p.Requests) == 0 {
			t.Errorf("%s: no request was planned", rule)
		}
		for _, r := range p.Requests {
			if r.Query.Host == "" || !r.ExpectAllowed {
				t.Errorf("%s: planned to %s %s", rule, decisionName(r.ExpectAllowed), r.Description)
			}
		}
	}
}

func TestPlanDescribesTheBytesThatAreSent(t *testing.T) {
	for rule, allowedText := range map[string]string{
		`when: [{key: "request.headers[content-length]", values: ["0"]}]`: "Content-Length: 0\r",
		`when: [{key: "request.headers[content-length]", values: ["*"]}]`: "Content-Length: ",
		`to: [{operation: {paths: ["//a%zz"]}}]`:                          "",
		`to: [{operation: {paths: ["//a^b"]}}]`:                           "",
	} {
		text := testMeshYAML + rulePolicy("odd, namespace: shop", onGateway+", rules: [{"+rule+"}]")
		_, p := planFor(t, text, Options{ProbeServices: []string{"Service/shop/probe"}})
		if len(p.Requests) == 0 {
			t.Errorf("%s: no request was planned", rule)
		}
		for _, r := range p.Requests {
			if r.Query.IsTCPConnection || r.Service != "Service/shop/probe" {
				continue
			}
			var wire strings.Builder
			testutil.NoError(t, r.httpRequest().Write(&wire))
			sent := wire.String()
			if !strings.Contains(sent, r.Query.Path+" HTTP/1.1") {
				t.Errorf("%s: %s is sent as %q", rule, r.Description, sent)
			}
			// The mesh has policies for other paths.
			if allowedText != "" && r.Query.Path == "/" && r.ExpectAllowed != strings.Contains(sent, allowedText) {
				t.Errorf("%s: planned to %s %q", rule, decisionName(r.ExpectAllowed), sent)
			}
		}
	}
}

func TestPlannedLengthIsWhatAServerReceives(t *testing.T) {
	for _, http2 := range []bool{false, true} {
		protocols := new(http.Protocols)
		protocols.SetHTTP1(!http2)
		protocols.SetUnencryptedHTTP2(http2)
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Received", r.RequestURI+","+r.Header.Get("Content-Length"))
		}))
		server.Config.Protocols = protocols
		server.Start()
		t.Cleanup(server.Close)
		client := &http.Transport{Protocols: protocols}
		t.Cleanup(client.CloseIdleConnections)
		for _, method := range []string{"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "PURGE"} {
			for _, body := range []string{"", "sized", "chunked"} {
				var r Request
				r.Query.Host = server.Listener.Addr().String()
				r.Query.Method = method
				r.Query.Path = "//a%2fb"
				r.Body = body
				resp, err := client.RoundTrip(r.httpRequest())
				testutil.NoError(t, err)
				testutil.NoError(t, resp.Body.Close())
				if got, want := resp.Header.Get("Received"), r.Query.Path+","+r.contentLength(); got != want {
					t.Errorf("%s %s with body %q: path and length = %q, want %q", resp.Proto, method, body, got, want)
				}
			}
		}
	}
}
