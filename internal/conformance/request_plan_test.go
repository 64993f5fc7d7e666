package conformance

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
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

// countRequests returns the number of requests that p sends or lists as omitted.
func countRequests(p *TestRequestPlan) int {
	n := len(p.Requests)
	for _, omitted := range p.OmittedRequests {
		n += omitted.Count
	}
	return n
}

func TestPathSendsNoDeleteThroughWrongRules(t *testing.T) {
	const cart, probe = "Service/shop/cart", "Service/shop/probe"
	for status, want := range map[RuleStatus][]string{RulesProved: {cart, probe}, RulesDiffer: {probe}} {
		p := mustPlan(t, Options{Paths: []string{"/healthz"}, ProbeServices: []string{probe}})
		before := countRequests(p)
		p.OmitUnsafeRequests([]RuleResult{{Service: cart, Status: status}, {Service: probe, Status: status}})
		if after := countRequests(p); after != before {
			t.Errorf("%s: the plan accounts for %d requests, want %d", status, after, before)
		}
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

// withPolicy returns the test mesh with spec as the only policy, for Service cart.
func withPolicy(spec string) string {
	services := testMeshYAML[:strings.LastIndex(testMeshYAML, "---\n")]
	return services + rulePolicy("p, namespace: shop", onCart+", "+spec)
}

func TestPlanNamesWhatItOmits(t *testing.T) {
	when := func(key, value string) string {
		return withPolicy(fmt.Sprintf("rules: [{when: [{key: %q, values: [%q]}]}]", key, value))
	}
	for _, test := range []struct {
		text    string
		options Options
		want    string
	}{
		{text: when("request.auth.claims[role]", "a"), want: "require a JWT"},
		{text: when("source.principal", "other"), want: "not a service account"},
		{text: when("source.principal", "other.example/ns/a/sa/b"), want: "another mesh"},
		{text: when("source.ip", "192.0.2.1"), want: "different source IP"},
		{text: when("remote.ip", "192.0.2.1"), want: "different source IP"},
		{text: when("destination.ip", "192.0.2.1"), want: "different destination IP"},
		{text: when("connection.sni", "a.example"), want: "require SNI"},
		{text: when("experimental.envoy.filters.a.b[c]", "d"), want: "metadata"},
		{text: when("request.headers[te]", "a"), want: "a header that the connection"},
		{text: withPolicy(`rules: [{to: [{operation: {hosts: ["a/b"]}}]}]`), want: "not valid in HTTP"},
		{text: withPolicy("action: CUSTOM, provider: {name: opa}, rules: [{}]") + opaMesh, want: "external authorization"},
		{text: strings.Replace(testMeshYAML, "clusterIP: 10.96.0.7, ", "", 1), want: "no clusterIP"},
		{text: testMeshYAML, options: Options{ServiceAccounts: []string{"shop/default"}}, want: "does not exist in the cluster"},
		{text: testMeshYAML, options: Options{Services: []string{"Service/shop/cart", "Service/shop/typo:80"}}, want: "Service/shop/typo it does not exist"},
	} {
		test.options.SendAllRequests = true
		_, p := planFor(t, test.text, test.options)
		if got := fmt.Sprint(p.OmittedRequests); !strings.Contains(got, test.want) {
			t.Errorf("the plan omits %s, want the reason %q", got, test.want)
		}
	}
	_, p := planFor(t, withPolicy("rules: [{to: [{operation: {methods: [GET]}}]}]"), Options{SendAllRequests: true})
	if got := fmt.Sprint(p.OmittedRequests); strings.Contains(got, "they") {
		t.Errorf("for a rule about methods, the plan omits %s", got)
	}
}

func TestPlanFails(t *testing.T) {
	services := testMeshYAML[:strings.LastIndex(testMeshYAML, "---\n")]
	for _, test := range []struct {
		text    string
		options Options
		want    string
	}{
		{services, Options{Gateway: "shop/waypoint", Services: []string{"Service/shop/typo"}}, ErrNothingToSend.Error()},
		{testMeshYAML, Options{Gateway: "shop/waypoint", OnlyNamespace: "web"}, ErrNothingToSend.Error()},
		{testMeshYAML, Options{Gateway: "shop/typo"}, "does not exist"},
		{testMeshYAML, Options{Gateway: "shop/waypoint", OnlyRequestID: "x"}, "no request has the ID"},
		{withPolicy("rules: [{when: [{key: typo, values: [a]}]}]"), Options{Gateway: "shop/waypoint"}, "typo"},
	} {
		_, err := NewPlan(readRuleSet(test.text), test.options)
		hasNothingToSend := test.want == ErrNothingToSend.Error()
		if !strings.Contains(fmt.Sprint(err), test.want) || errors.Is(err, ErrNothingToSend) != hasNothingToSend {
			t.Errorf("%+v: got %v, want the error %q", test.options, err, test.want)
		}
	}
}

func TestPlanSelectsPorts(t *testing.T) {
	for _, test := range []struct {
		options Options
		want    []uint16
	}{
		{Options{ProbeServices: []string{"Service/shop/ca*"}}, []uint16{80, 9000}},
		{Options{ProbeServices: []string{"Service/shop/cart:9000"}}, []uint16{9000}},
		{Options{ProbeServices: []string{"Service/shop/cart:81"}}, []uint16{81}},
		{Options{SendAllRequests: true, Services: []string{"Service/shop/cart:81"}}, []uint16{81}},
		{Options{SendAllRequests: true, OnlyNamespace: "shop"}, []uint16{80, 9000}},
	} {
		text := withPolicy("rules: [{from: [{source: {namespaces: [web]}}]}]")
		if test.want[0] == 81 {
			text = strings.Replace(text, "port: 80}", "port: 80}, {name: http-admin, port: 81}", 1)
		}
		_, p := planFor(t, text, test.options)
		var got []uint16
		for _, r := range p.Requests {
			got = append(got, r.ServiceAddr.Port())
			isFromWeb := strings.Contains(r.Query.ClientIdentity, "/ns/web/")
			if r.ExpectAllowed != isFromWeb || (r.MatchingAuthzPolicyName == "shop/p") != isFromWeb {
				t.Errorf("planned to %s %s, because of %q", decisionName(r.ExpectAllowed), r.Description, r.MatchingAuthzPolicyName)
			}
			if r.Query.IsTCPConnection != (r.Query.Port == 9000) {
				t.Errorf("planned %s, which has the wrong protocol for its port", r.Description)
			}
		}
		if got = slices.Compact(got); !slices.Equal(got, test.want) {
			t.Errorf("%+v: the plan has the ports %v, want %v", test.options, got, test.want)
		}
	}
}

func TestPlanAssumesWaypointForPartialInput(t *testing.T) {
	const service = "{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop}, spec: {clusterIP: 10.96.0.7, ports: [{name: http, port: 80}]}}\n"
	_, p := planFor(t, service+rulePolicy("p, namespace: shop", onCart+denyPut), Options{SendAllRequests: true})
	isDeniedPut := func(r Request) bool { return r.Query.Method == http.MethodPut && !r.ExpectAllowed }
	if !slices.ContainsFunc(p.Requests, isDeniedPut) {
		t.Errorf("the plan is %+v, want a PUT that is denied", p)
	}
}

func TestLimitKeepsEachReason(t *testing.T) {
	text := withPolicy("rules: [{from: [{source: {namespaces: [web]}}]}]")
	_, all := planFor(t, text, Options{SendAllRequests: true})
	kinds := func(p *TestRequestPlan) []string {
		var list []string
		for _, r := range p.Requests {
			list = append(list, r.describe()+" "+decisionName(r.ExpectAllowed))
		}
		slices.Sort(list)
		return slices.Compact(list)
	}
	limit := len(kinds(all))
	_, p := planFor(t, text, Options{SendAllRequests: true, MaxRequests: limit})
	if got, want := kinds(p), kinds(all); len(p.Requests) != limit || !slices.Equal(got, want) {
		t.Errorf("the plan has %d requests of the kinds %q, want one for each of %q", len(p.Requests), got, want)
	}
	i := slices.IndexFunc(p.OmittedRequests, func(o OmittedRequests) bool { return strings.Contains(o.Reason, "--limit") })
	if want := len(all.Requests) - limit; i < 0 || p.OmittedRequests[i].Count != want {
		t.Errorf("the plan omits %v, want %d requests because of the limit", p.OmittedRequests, want)
	}
}

func TestPlanTriesOtherForms(t *testing.T) {
	text := withPolicy(`action: DENY, rules: [{to: [{operation: {methods: [GET, POST], paths: [/admin], ports: ["80"]}}]}]`)
	plain := []string{"HTTP/1.1", "HTTP/1.1 on a reused connection"}
	http2 := append(slices.Clone(plain), "HTTP/2", "HTTP/2 on a reused connection")
	for _, test := range []struct {
		name, text  string
		version     istio.Version
		wantAllowed []string
	}{
		{"unknown release", text, unknownVersion, http2},
		{"known release", text, testutil.Must(istio.ParseVersion("1.32")), http2},
		{"undeclared protocol", strings.Replace(text, "name: http, ", "", 1), unknownVersion, plain},
	} {
		_, p := planFor(t, test.text, Options{SendAllRequests: true, Services: []string{"Service/shop/cart:80"}, Version: test.version})
		transports := map[bool][]string{}
		var odd []string
		ids := map[string]bool{}
		for _, r := range p.Requests {
			transports[r.ExpectAllowed] = append(transports[r.ExpectAllowed], r.describe())
			if r.mayReject {
				odd = append(odd, r.Query.Method+" "+r.Query.Path)
			}
			if ids[r.ID] || (r.mayReject && r.ExpectAllowed) {
				t.Errorf("%s: %s is planned twice, or is odd and allowed", test.name, r.Description)
			}
			ids[r.ID] = true
		}
		for allowed, want := range map[bool][]string{true: test.wantAllowed, false: append(slices.Clone(http2), "WebSocket", "gRPC")} {
			slices.Sort(transports[allowed])
			if got := slices.Compact(transports[allowed]); !slices.Equal(got, want) {
				t.Errorf("%s: the requests to %s use %q, want %q", test.name, decisionName(allowed), got, want)
			}
		}
		want := []string{"GET /admin#x", "GET /x/%2e%2e/admin", `GET /x\../admin`}
		if test.version != unknownVersion {
			want = append(want, "get /admin")
		}
		if !slices.Equal(odd, want) {
			t.Errorf("%s: the odd requests are %q, want %q", test.name, odd, want)
		}
	}
}

func TestPathPermitsOnlyPlainPaths(t *testing.T) {
	rp := &serviceRequestPlanner{opts: &Options{Paths: []string{"/healthz", "/static/*"}}}
	for path, want := range map[string]bool{
		"/healthz":          true,
		"/healthz/x":        false,
		"/healthz?reset":    false,
		"/static/":          true,
		"/static/a/?b=/../": true,
		"/static/../admin":  false,
		"/static/%2e%2e/a":  false,
		`/static/..\a`:      false,
		"/other":            false,
	} {
		r := requestFrom("web")
		r.Query.Path = path
		if got := rp.isPermittedPath(&r.Query); got != want {
			t.Errorf("%s is permitted: %t, want %t", path, got, want)
		}
	}
}

func TestPathSendsNoDeleteThroughDoubtfulRules(t *testing.T) {
	listeners := listenersOf(testMeshYAML, "")
	for _, test := range []struct {
		name, listeners string
		want            bool
	}{
		{"equivalent rules", listenersOf(strings.Replace(testMeshYAML, "[GET]", "[GET], notMethods: [PUT]", 1), ""), false},
		{"unknown routes", strings.NewReplacer(withHCM(`"rds": {"routeConfigName": "r"}`)...).Replace(listeners), false},
		{"unreadable dump", "{", true}, // nothing suggests a fault
	} {
		p := mustPlan(t, Options{Paths: []string{"/healthz"}})
		p.OmitUnsafeRequests(checkListeners(t, testMeshYAML, test.listeners, RuleOptions{}))
		got := slices.ContainsFunc(p.Requests, func(r Request) bool { return r.Query.Method == http.MethodDelete })
		if got != test.want {
			t.Errorf("%s: DELETE is sent: %t, want %t", test.name, got, test.want)
		}
	}
}
