package authzcmd

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// The objects of small meshes, one to a line.

const (
	ambient     = "istio.io/dataplane-mode: ambient"
	useWaypoint = ambient + ", istio.io/use-waypoint: waypoint"
	sidecars    = "istio-injection: enabled"
	forCart     = `targetRefs: [{kind: Service, group: "", name: cart}]`
	forWaypoint = "targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]"
	forClass    = "targetRefs: [{kind: GatewayClass, group: gateway.networking.k8s.io, name: istio-waypoint}]"
	selectsCart = "selector: {matchLabels: {app: cart}}"
	denyAll     = ", action: DENY, rules: [{}]"
	denyAdmin   = `, action: DENY, rules: [{to: [{operation: {paths: ["/admin*"]}}]}]`
	front       = "cluster.local/ns/web/sa/front"
)

// object is in namespace shop unless its name says otherwise.
func object(version, kind, name, labels, spec string) string {
	namespace, name, ok := strings.Cut(name, "/")
	if !ok {
		namespace, name = "shop", namespace
	}
	return fmt.Sprintf("---\napiVersion: %s\nkind: %s\nmetadata: {name: %s, namespace: %s, labels: {%s}}\nspec: {%s}\n", version, kind, name, namespace, labels, spec)
}

func shop(labels string) string { return object("v1", "Namespace", "shop", labels, "") }

func service(name, more string) string {
	return object("v1", "Service", name, "", more+"selector: {app: "+name+"}, ports: [{name: http, port: 80, targetPort: 8080}]")
}

func cartPods(labels string) string {
	return object("apps/v1", "Deployment", "cart", "", "selector: {}, template: {metadata: {labels: {app: cart, "+labels+"}}, spec: {containers: [{name: a}]}}")
}

func gateway(name, class, labels string) string {
	return object("gateway.networking.k8s.io/v1", "Gateway", name, labels, "gatewayClassName: "+class)
}

func policy(name, spec string) string {
	return object("security.istio.io/v1", "AuthorizationPolicy", name, "", spec)
}

func tokens(spec string) string {
	return object("security.istio.io/v1", "RequestAuthentication", "tokens", "", spec+", jwtRules: [{issuer: a, jwksUri: 'https://a.example/keys'}]")
}

// rewrites leads what begins with one path to the cart, with another one in its place.
func rewrites(parent, from, to string) string {
	return object("gateway.networking.k8s.io/v1", "HTTPRoute", "r", "", "parentRefs: [{"+parent+"}], rules: [{matches: [{path: {value: "+from+"}}], backendRefs: [{name: cart}], "+
		"filters: [{type: URLRewrite, urlRewrite: {path: {replacePrefixMatch: "+to+"}}}]}]")
}

// asking is a command with the files that it reads, and a part of its answer.
type asking struct {
	name    string
	files   map[string]string
	command string
	code    int
	want    string // with ! before it, it must not be there
}

func askAll(t *testing.T, all []asking) {
	t.Helper()
	for _, c := range all {
		t.Run(c.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			for name, text := range c.files {
				writeFile(t, name, text)
			}
			here, err := os.Getwd()
			if err != nil {
				t.Fatal(err)
			}
			args := strings.Fields(c.command)
			for i := range args {
				args[i] = strings.ReplaceAll(args[i], "$PWD", here)
			}
			out, code := ask(t, args...)
			if want, not := strings.CutPrefix(c.want, "!"); code != c.code || strings.Contains(out, want) == not {
				t.Errorf("waypoint authz %s: want %q and exit code %d, got %d:\n%s", c.command, c.want, c.code, code, out)
			}
		})
	}
}

func mesh(objects ...string) map[string]string {
	return map[string]string{"m.yaml": strings.Join(objects, "")}
}

// added is a mesh before and after a change.
func added(before, more string) map[string]string {
	return map[string]string{"a.yaml": before, "b.yaml": before + more}
}

// Nobody who refuses is overlooked, however a mesh says that it is on the way.
func TestWhoIsOnTheWay(t *testing.T) {
	const cart = "check m.yaml --for Service/shop/cart"
	class, headless := policy("istio-system/all", forClass+denyAll), service("cart", "clusterIP: None, ")
	ingress := shop(sidecars) + service("cart", "") + gateway("in", "istio", "") + gateway("other", "istio", "") + policy("d", selectsCart+denyAdmin) + rewrites("name: in", "/public", "/admin")
	askAll(t, []asking{
		{"a class alone", mesh(class), "check m.yaml", exitDenied, "istio-system/all"},
		{"the waypoint of the Namespace", mesh(shop(useWaypoint), gateway("other", "istio-waypoint", ""), policy("d", forWaypoint+denyAll)), "check m.yaml --for Service/shop/cart", exitDenied, "shop/d"},
		{"a waypoint that pods name", mesh(shop(ambient), cartPods("istio.io/use-waypoint: waypoint"), policy("d", forWaypoint+denyAll)), "check m.yaml --for Deployment/shop/cart", exitDenied, "shop/d"},
		{"headless, a waypoint for workloads", mesh(shop(useWaypoint), headless, gateway("waypoint", "istio-waypoint", "istio.io/waypoint-for: workload"), policy("d", forWaypoint+denyAll)), cart, exitDenied, "shop/d"},
		{"headless, one for services", mesh(shop(useWaypoint), headless, gateway("waypoint", "istio-waypoint", ""), policy("d", forCart+denyAll)), cart, exitOK, "ALLOW"},
		{"pods with a revision", mesh(shop(""), service("cart", ""), cartPods("istio.io/rev: canary"), policy("d", "")), cart, exitDenied, "sidecar"},
		{"no injection in the Namespace", mesh(shop(ambient+", istio-injection: disabled"), service("cart", ""), cartPods(`sidecar.istio.io/inject: "true"`), policy("d", "")), cart, exitDenied, "ztunnel"},
		{"labels of a Gateway", mesh(gateway("in", "istio", "team: a"), policy("d", "selector: {matchLabels: {team: a}}")), "check m.yaml --for Gateway/shop/in", exitDenied, "gateway shop/in"},
		{"a gateway by another label", mesh(shop(ambient), policy("d", "selector: {matchLabels: {app.kubernetes.io/name: internal-ingressgateway}}, action: DENY, rules: [{from: [{source: {remoteIpBlocks: [192.0.2.0/24]}}]}]")),
			"check m.yaml --remote-ip 192.0.2.1", exitDenied, "the gateway of"},
		{"the routes of a gateway", mesh(ingress), cart + " --path /public --source cluster.local/ns/shop/sa/in-istio", exitDenied, "shop/d"},
		{"are not those of another", mesh(ingress), cart + " --path /public --source cluster.local/ns/shop/sa/other-istio", exitOK, "ALLOW"},
		{"two rewrites", mesh(shop(sidecars+", istio.io/use-waypoint: waypoint, istio.io/ingress-use-waypoint: 'true'"), service("cart", ""), gateway("in", "istio", ""), policy("d", selectsCart+denyAdmin),
			gateway("waypoint", "istio-waypoint", ""), rewrites("name: in", "/a", "/b"), rewrites("kind: Service, name: cart", "/b", "/admin")), cart + " --path /a --source cluster.local/ns/shop/sa/in-istio", exitDenied, "shop/d"},
	})
}

// Diff is not green where something is refused that was not, or the other way round.
func TestDiffSeesAll(t *testing.T) {
	const diff = "diff a.yaml b.yaml"
	class := policy("istio-system/all", forClass+denyAll)
	guarded := shop(sidecars) + service("cart", "") + policy("d", selectsCart+denyAdmin)
	classic := object("networking.istio.io/v1", "VirtualService", "r", "", "gateways: [web], hosts: ['*'], http: [{match: [{uri: {prefix: /open/}}], rewrite: {uri: /}, route: [{destination: {host: cart}}]}]")
	askAll(t, []asking{
		{"a class", added(service("cart", ""), class), diff, exitDenied, "Service/shop/cart"},
		{"a class alone", added("", class), diff, exitDenied, "ALLOWED -> DENIED"},
		{"a waypoint for workloads", added(shop(useWaypoint)+service("cart", "")+cartPods("")+gateway("waypoint", "istio-waypoint", "istio.io/waypoint-for: workload"), policy("d", forWaypoint+denyAll)), diff, exitDenied, "Workload/shop/cart"},
		{"the other pods of a namespace", added(policy("open", selectsCart+", rules: [{}]"), policy("nothing", "")), diff, exitDenied, "--for 'Workload/shop/*'"},
		{"a route", added(guarded+gateway("in", "istio", ""), rewrites("name: in", "/public", "/admin")), diff, exitDenied, "GET /public"},
		{"a route of the classic gateway", added(guarded, classic), diff, exitDenied, "GET /open/admin"},
	})
}

// What is warned of is so, and what is meant is not warned of.
func TestLintIsRight(t *testing.T) {
	const lint = "lint m.yaml"
	whole := shop(useWaypoint) + service("cart", "") + cartPods("") + gateway("waypoint", "istio-waypoint", "")
	client := "{from: [{source: {principals: [" + front + "]}}]}"
	paths := func(action, path string) map[string]string {
		return mesh(policy("p", forCart+", action: "+action+", rules: [{to: [{operation: {paths: ['"+path+"']}}]}]"))
	}
	askAll(t, []asking{
		{"tokens at a ztunnel", mesh(whole, tokens(selectsCart)), lint, exitDenied, "RequestAuthentication shop/tokens spec.selector [l7-at-ztunnel]"},
		{"tokens for no pod", mesh(whole, tokens("selector: {matchLabels: {app: carts}}")), lint, exitDenied, "[selects-nothing]"},
		{"tokens without a waypoint", mesh(shop(ambient), service("cart", ""), gateway("waypoint", "istio-waypoint", ""), tokens(forCart)), lint, exitDenied, "[target-without-waypoint]"},
		{"a provider of the mesh, and another", mesh(policy("istio-system/a", "action: CUSTOM, provider: {name: a}, rules: [{}]"), policy("b", "action: CUSTOM, provider: {name: b}, rules: [{}]")), lint, exitDenied, "[custom-providers]"},
		{"another trust domain, without pods", mesh("trustDomain: corp.example\n", shop(ambient), policy("p", selectsCart+", rules: ["+client+"]")), lint, exitDenied, "[foreign-domain-at-ztunnel]"},
		{"a Service of another repository", mesh(service("billing", ""), policy("p", forCart+", rules: ["+client+"]")), lint, exitOK, "0 errors, 0 warnings, 0 notes"},
		{"a slip in its name", mesh(service("carts", ""), policy("p", forCart+", rules: ["+client+"]")), lint, exitDenied, "[target-missing]"},
		{"the pods of a Gateway", mesh(whole, gateway("in", "istio", "team: a"), policy("p", "selector: {matchLabels: {team: a}}")), lint, exitOK, "!selects-nothing"},
		{"a name that says who else is denied", mesh(policy("deny-all-but-front", forCart+", rules: ["+client+"]")), lint, exitOK, "!name-says-deny"},
		{"metrics beside a client", mesh(policy("p", selectsCart+", rules: ["+client+", {to: [{operation: {ports: ['15020']}}]}]")), lint, exitOK, "!rules-or-trap"},
		{"an exception that a rule takes up", mesh(policy("p", forCart+", rules: [{to: [{operation: {notMethods: [PUT]}}]}, {from: [{source: {namespaces: [web]}}], to: [{operation: {methods: [PUT]}}]}]")), lint, exitOK, "!only-exceptions"},
		{"addresses that a gateway tells", mesh(policy("p", forCart+", rules: [{from: [{source: {principals: ["+front+"], remoteIpBlocks: [192.0.2.0/24]}}]}]")), lint, exitOK, "!forwarded-address"},
		{"hosts at a gateway", mesh(policy("p", "selector: {matchLabels: {istio: ingressgateway}}, rules: [{to: [{operation: {hosts: [shop.example]}}]}]")), lint, exitOK, "!warning:"},
		{"no fix locks out all queries", paths("DENY", "/search?debug=1"), lint, exitDenied, "!fix:"},
		{"no fix lets in words for numbers", paths("ALLOW", "/users/[0-9]+"), lint, exitDenied, "!fix:"},
		{"no fix lets in longer names", paths("ALLOW", "/api(/.*)?"), lint, exitDenied, "fix: replace with /api and /api/*"},
		{"files by their place in the repository", paths("ALLOW", "api"), "lint $PWD -o github", exitDenied, "file=m.yaml,"},
	})
}
