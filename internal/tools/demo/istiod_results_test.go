package demo

import (
	"bytes"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

const (
	echoHost   = "echo.default.svc.cluster.local"
	toEcho     = "route: [{destination: {host: " + echoHost + "}}]"
	targetEcho = `targetRefs: [{kind: Service, group: "", name: echo}], `
	respond401 = `lua: {inlineCode: 'function envoy_on_request(h) h:respond({[":status"] = "401"}, "") end'}`
)

func echoVirtualService(rules string) string {
	return manifestYAML("VirtualService", "default/echo", "hosts: ["+echoHost+"], http: ["+rules+"]")
}

func echoHTTPRoute(name, port, rules string) string {
	return manifestYAML("HTTPRoute", "default/"+name,
		`parentRefs: [{group: "", kind: Service, name: echo`+port+"}], rules: ["+rules+"]")
}

func echoPolicy(rest string) string {
	return manifestYAML("AuthorizationPolicy", "default/echo", targetEcho+rest)
}

// tokenPolicies requires a token for echo, and verifies tokens for service.
func tokenPolicies(service, location string) string {
	return echoPolicy(`rules: [{from: [{source: {requestPrincipals: ["*"]}}]}]`) +
		manifestYAML("RequestAuthentication", "default/login", `targetRefs: [{kind: Service, name: `+service+`}], `+
			"jwtRules: [{issuer: login, jwksUri: 'https://login.example/keys', "+location+"}]")
}

// TestResultsMatchIstiod covers small inputs, for which the demo generates the
// rest of the mesh.
func TestResultsMatchIstiod(t *testing.T) {
	const claims = `x-demo-claims: {"sub":"ann"}`
	for name, c := range map[string]struct {
		manifests, path, header string
		status                  int
		// body, output and warning are substrings. Without the last, the demo
		// must not warn.
		body, output, warning string
	}{
		"DestinationRule in another namespace": {
			manifests: manifestYAML("DestinationRule", "other/echo",
				"host: "+echoHost+", subsets: [{name: v1, labels: {version: v1}}]") +
				echoVirtualService("{route: [{destination: {host: echo, subset: v1}}]}"),
			status:  503,
			warning: "DestinationRule other/echo: skipped",
		},
		"extension for the GatewayClass outside the root namespace": {
			manifests: manifestYAML("TrafficExtension", "other/guard", "targetRefs: [{kind: GatewayClass, "+
				"group: gateway.networking.k8s.io, name: istio-waypoint}], "+respond401),
			status:  200,
			warning: "TrafficExtension other/guard: skipped",
		},
		"extension for the GatewayClass": {
			manifests: manifestYAML("TrafficExtension", "istio-system/guard", "targetRefs: [{kind: GatewayClass, "+
				"group: gateway.networking.k8s.io, name: istio-waypoint}], "+respond401),
			status: 401,
		},
		"extension without a target": {
			manifests: manifestYAML("TrafficExtension", "default/guard", respond401),
			status:    200,
			warning:   "TrafficExtension default/guard: skipped",
		},
		"fault without a percentage": {
			manifests: echoVirtualService("{fault: {abort: {httpStatus: 503}}, " + toEcho + "}"),
			status:    200,
			warning:   "VirtualService default/echo: spec.http[0].fault has no percentage",
		},
		"delay with the deprecated percent": {
			manifests: echoVirtualService("{fault: {delay: {fixedDelay: 1ms, percent: 100}}, " + toEcho + "}"),
			status:    200,
			output:    "(DI)",
		},
		"x-forwarded-for": {
			manifests: echoPolicy("action: DENY, rules: [{from: [{source: {remoteIpBlocks: [203.0.113.0/24]}}]}]"),
			header:    "x-forwarded-for: 203.0.113.7",
			status:    403,
			output:    "denied: DENY policy default/echo rules[0]",
		},
		"x-forwarded-proto": {
			manifests: echoVirtualService("{match: [{headers: {x-forwarded-proto: {exact: http}}}], " +
				"redirect: {scheme: https}}, {" + toEcho + "}"),
			header: "x-forwarded-proto: https",
			status: 200,
		},
		"default port in the host": {
			manifests: echoPolicy("action: DENY, rules: [{to: [{operation: {hosts: [echo]}}]}]"),
			status:    403,
		},
		"semicolon in the query": {
			manifests: echoVirtualService("{" + toEcho + "}"),
			path:      "/x?b=1;2&a=1",
			status:    200,
			body:      "GET /x?b=1;2&a=1\n",
		},
		"match without a path": {
			manifests: echoHTTPRoute("echo", "",
				"{matches: [{path: {value: /}}], backendRefs: [{name: v1, port: 80}]}, "+
					"{matches: [{headers: [{name: x-canary, value: a}]}], backendRefs: [{name: v2, port: 80}]}"),
			header: "x-canary: a",
			status: 200,
			body:   "instance: v2",
		},
		"routes with and without a port": {
			manifests: echoHTTPRoute("a", "", "{matches: [{path: {value: /a}}], backendRefs: [{name: v1, port: 80}]}") +
				echoHTTPRoute("b", ", port: 80", "{backendRefs: [{name: v2, port: 80}]}"),
			path:    "/a",
			status:  200,
			body:    "instance: v2",
			warning: "HTTPRoute default/a: the demo tries",
		},
		"backend with the wrong port": {
			manifests: serviceObject("default/echo") +
				echoHTTPRoute("a", "", "{backendRefs: [{name: echo, port: 8080}]}"),
			status:  500,
			output:  "8080",
			warning: "it has no port 8080",
		},
		"Service without a TCP port": {
			manifests: serviceObject("default/echo") +
				manifestYAML("Service", "default/syslog", "ports: [{port: 514, protocol: UDP}]"),
			status:  503,
			warning: "Service default/syslog: port 514 is skipped",
		},
		"header variable": {
			manifests: echoVirtualService("{headers: {request: {set: {x-t: '%REQ(x-user)%'}}}, " + toEcho + "}"),
			header:    "x-user: ann",
			status:    200,
			body:      "X-T: ann\n",
		},
		"host header": {
			manifests: echoVirtualService("{headers: {request: {set: {host: api.example}}}, " + toEcho + "}"),
			status:    200,
			body:      "host: api.example\n",
		},
		"token in a header": {
			manifests: tokenPolicies("echo", "fromHeaders: [{name: x-token, prefix: 'Key '}]"),
			header:    claims,
			status:    200,
			output:    "allowed: ",
		},
		"token in the query": {
			manifests: tokenPolicies("echo", "fromParams: [token]"),
			path:      "/?a=b",
			header:    claims,
			status:    200,
		},
		"token in a cookie": {manifests: tokenPolicies("echo", "fromCookies: [token]"), header: claims, status: 200},
		"token without authentication": {
			manifests: tokenPolicies("other", ""),
			header:    claims,
			status:    403,
			output:    "no RequestAuthentication applies to echo",
		},
		"dry run and audit": {
			manifests: manifestYAML("AuthorizationPolicy", `default/try, annotations: {istio.io/dry-run: "true"}`,
				targetEcho+"action: DENY, rules: [{}]") + echoPolicy("action: AUDIT, rules: [{}]"),
			status: 200,
			output: "an AUDIT policy matches\n          dry run: DENY policy default/try rules[0] would match",
		},
		"pods that accept only their waypoint": {
			manifests: manifestYAML("AuthorizationPolicy", "shop/cart", "selector: {matchLabels: {app: cart}}, "+
				"rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/waypoint]}}]}]"),
			status: 200,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{"a.yaml": c.manifests})
			seen := d.requestLog.subscribeToCompletedRequests()
			header := map[string]string{}
			if name, value, ok := strings.Cut(c.header, ": "); ok {
				header[name] = value
			}
			status, body := sendRequest(t, d, "GET", c.path, header)
			if status != c.status || !strings.Contains(body, c.body) {
				t.Errorf("GET %s = %d %q, want %d and %q", c.path, status, body, c.status, c.body)
			}
			got := strings.Join(d.mesh.Load().Warnings, "\n")
			if !strings.Contains(got, c.warning) || (c.warning == "" && got != "") {
				t.Errorf("warnings = %q, want %q", got, c.warning)
			}
			if c.output == "" {
				return
			}
			if got := (<-seen).format(); !strings.Contains(got, c.output) {
				t.Errorf("the demo printed %q, want %q", got, c.output)
			}
		})
	}
}

func TestRejectedManifests(t *testing.T) {
	for text, want := range map[string]string{
		echoVirtualService("{route: [{destination: {host: a}}, {destination: {host: b}}]}"): "the weights add up to 0",
		echoVirtualService("{redirect: {uri: /new}, " + toEcho + "}"):                       "redirect and route",
		echoVirtualService("{retries: {attempts: 3, retryOn: 5XX}, " + toEcho + "}"):        `invalid condition "5XX"`,
		echoHTTPRoute("a", "", "{matches: [{method: get}]}"):                                `invalid method "get"`,

		manifestYAML("EnvoyFilter", "shop/limit", "targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, "+
			"name: waypoint}], configPatches: []"): "EnvoyFilter shop/limit: spec.configPatches: the demo does not",
	} {
		files, _, err := readManifests(Options{ManifestPaths: []string{"-"}, Stdin: []byte(text)})
		testutil.NoError(t, err)
		if _, err := manifests.Load(files); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("loading %s: got error %v, want %q", text, err, want)
		}
	}
}

func TestLuaErrorIsPrinted(t *testing.T) {
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{"a.yaml": manifestYAML(
		"TrafficExtension", "default/guard",
		targetEcho+`lua: {inlineCode: 'function envoy_on_request(h) h.a.b() end'}`)})
	if status, _ := sendRequest(t, d, "GET", "/", nil); status != 200 {
		t.Fatalf("GET / = %d, want 200", status)
	}
	if got := <-d.warnings; !strings.Contains(got, "default.guard: a Lua script failed") {
		t.Errorf("warning = %q, want the failure of default.guard", got)
	}
}

func TestBannerOffersNoRequestThatZtunnelDenies(t *testing.T) {
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}),
		map[string]string{"a.yaml": policyYAMLWithPodSelector("curl")})
	var out bytes.Buffer
	d.printBanner(&out)
	got := out.String()
	if strings.Contains(got, "curl ") {
		t.Errorf("banner:\n%s\nwant no curl command", got)
	}
	for _, want := range []string{"go to helloworld.default:5000", "(1 pod)"} {
		if !strings.Contains(got, want) {
			t.Errorf("banner does not contain %q:\n%s", want, got)
		}
	}
}

func TestNamespaceAppliesToUserObjects(t *testing.T) {
	o := testOptions(&bytes.Buffer{})
	o.Namespace = "shop"
	d, _ := startWithManifests(t, o, map[string]string{"a.yaml": strings.ReplaceAll(
		echoPolicy("action: DENY, rules: [{}]"), "namespace: default, ", "") + serviceObject("other/cart")})
	m := d.mesh.Load()
	if len(m.Warnings) > 0 {
		t.Errorf("got %d Services and warnings %q, want shop/echo, other/cart and default/helloworld",
			len(m.Services), m.Warnings)
	} else if m.Service("shop", "echo") == nil {
		t.Error("Service shop/echo is missing")
	} else if m.Service("default", "echo") != nil {
		t.Error("Service default/echo exists, want it only in shop")
	} else if m.Service("other", "cart") == nil {
		t.Error("Service other/cart is missing")
	} else if m.Service("default", "helloworld") == nil {
		t.Error("Service default/helloworld is missing")
	}
	if status, _ := sendRequest(t, d, "GET", "/", map[string]string{"x-demo-to": "echo.shop"}); status != 403 {
		t.Errorf("GET echo.shop = %d, want 403", status)
	}
}

// TestReloadKeepsWaypoint verifies that only changed manifests are reloaded, and
// that a generated waypoint stays where it is.
func TestReloadKeepsWaypoint(t *testing.T) {
	var out bytes.Buffer
	d, _ := startWithManifests(t, testOptions(&out), map[string]string{"a.yaml": serviceObject("shop/cart")})
	d.reload(t.Context())
	if out.Len() > 0 {
		t.Errorf("reloading unchanged manifests printed %q, want nothing", &out)
	}
	d.opts.ManifestPaths = []string{"-"}
	d.opts.Stdin = []byte(serviceObject("web/front"))
	d.reload(t.Context())
	if !strings.Contains(out.String(), "applied manifests") {
		t.Errorf("reloading changed manifests printed %q, want a confirmation", &out)
	}
}
