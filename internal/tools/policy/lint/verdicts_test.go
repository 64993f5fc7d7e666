package lint_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

func object(apiVersion, kind, metadata, spec string) string {
	return fmt.Sprintf("---\napiVersion: %s\nkind: %s\nmetadata: {%s}\nspec: {%s}\n", apiVersion, kind, metadata, spec)
}

func shopPolicy(name, spec string) string {
	return object("security.istio.io/v1", "AuthorizationPolicy", "namespace: shop, name: "+name, spec)
}

func shopLogin(target string) string {
	return object("security.istio.io/v1", "RequestAuthentication", "namespace: shop, name: login",
		target+`jwtRules: [{issuer: login, jwksUri: "https://login.example/keys"}]`)
}

func to(operation string) string { return "{to: [{operation: {" + operation + "}}]}" }

func from(source string) string { return "{from: [{source: {" + source + "}}]}" }

func when(key, values string) string { return `{when: [{key: "` + key + `", ` + values + "}]}" }

func rules(all ...string) string { return "rules: [" + strings.Join(all, ", ") + "]" }

func allow(all ...string) string { return shopPolicy("p", onService+rules(all...)) }

func deny(all ...string) string { return shopPolicy("d", onService+"action: DENY, "+rules(all...)) }

func meshConfig(settings string) string {
	return "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, " +
		"data: {mesh: '{" + settings + "}'}}\n"
}

// A lintRun says how to lint the inputs of a table. A table sees only the findings
// of the rules that its cases name, so that a new rule does not affect it.
type lintRun struct {
	// silent lists further rules that the table sees, and that must report nothing.
	// disabled lists the rules to turn off. Both separate IDs with spaces.
	silent, disabled string

	complete []manifest.Extent   // what a cluster has confirmed
	prepare  func(*manifest.Set) // adds what only a directory can have
}

// A findingsCase lists the findings for an input, separated by "; ". Each has the
// form "SEVERITY RULE FIELD: FIX". A question mark after the severity stands for a
// message that starts with a caveat.
type findingsCase struct{ input, want string }

// usualFieldPrefix matches the part of a field's path that a findingsCase omits.
var usualFieldPrefix = regexp.MustCompile(`^spec\.(rules\[0\]\.((from|to)\[0\]\.\w+\.)?)?`)

func (run lintRun) check(t *testing.T, cases []findingsCase) {
	t.Helper()
	ids := strings.Fields(run.silent)
	for _, c := range cases {
		for finding := range strings.SplitSeq(c.want, "; ") {
			if words := strings.Fields(finding); len(words) > 1 {
				ids = append(ids, words[1])
			}
		}
	}
	if len(ids) == 0 {
		t.Fatal("the table names no rule, so it checks nothing")
	}
	for _, c := range cases {
		set, err := manifest.Read([]manifest.SourceFile{{Name: "in.yaml", Data: []byte(c.input)}},
			manifest.Options{Coverage: manifest.Coverage{Complete: run.complete}})
		testutil.NoError(t, err)
		if run.prepare != nil {
			run.prepare(set)
		}
		var all []string
		found := lint.Check(set, lint.Options{DisabledRules: strings.Fields(run.disabled)})
		for _, f := range findingsOf(found, ids...) {
			text := string(f.Severity)
			if strings.HasPrefix(f.Message, "The input may be incomplete") {
				text += "?"
			}
			text += " " + f.RuleID + " " + usualFieldPrefix.ReplaceAllString(f.FieldPath, "")
			if f.Fix != "" {
				text += ": " + strings.TrimPrefix(f.Fix, "replace with ")
			}
			if hasFix := f.Fix != ""; hasFix != (f.Edit != nil) || hasFix == (f.Hint != "") {
				t.Errorf("finding = %#v, want either a fix with its edit or a hint", f)
			}
			all = append(all, text)
		}
		if got := strings.Join(all, "; "); got != c.want {
			t.Errorf("findings = %q, want %q; input:\n%s", got, c.want, c.input)
		}
	}
}

// findingsOf returns the findings of the given rules.
func findingsOf(all []lint.Finding, ids ...string) []lint.Finding {
	return slices.DeleteFunc(slices.Clone(all), func(f lint.Finding) bool { return !slices.Contains(ids, f.RuleID) })
}

// A verdictCase says what one rule must report for an input: nothing, or a finding
// with a severity. Errors and warnings make lint exit with 1.
type verdictCase struct {
	name, rule string
	want       lint.Severity
	input      string
}

func checkVerdicts(t *testing.T, cases []verdictCase) {
	t.Helper()
	for _, c := range cases {
		all := lintManifest(t, "mesh.yaml", c.input)
		var got []lint.Severity
		for _, f := range all {
			if f.RuleID == c.rule {
				got = append(got, f.Severity)
			}
		}
		want := []lint.Severity{c.want}
		if c.want == "" {
			want = nil
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: rule %s reports %q, want %q; findings:\n%s", c.name, c.rule, got, want, formatFindings(all))
		}
	}
}

const (
	onService  = `targetRefs: [{kind: Service, group: "", name: cart}], `
	onCartPods = `selector: {matchLabels: {app: cart}}, `
	onIngress  = `selector: {matchLabels: {istio: ingressgateway}}, `
	allowsWeb  = `rules: [{from: [{source: {namespaces: [web]}}]}]`
	deniesPOST = `action: DENY, rules: [{to: [{operation: {methods: [POST]}}]}]`
)

// These objects make up the namespace shop.
var (
	ambient  = object("v1", "Namespace", "name: shop, labels: {istio.io/dataplane-mode: ambient}", "")
	enrolled = object("v1", "Namespace",
		"name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}", "")
	sidecars = object("v1", "Namespace", "name: shop, labels: {istio-injection: enabled}", "")
	waypoint = object("gateway.networking.k8s.io/v1", "Gateway", "name: waypoint, namespace: shop",
		"gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]")
	service = object("v1", "Service", "name: cart, namespace: shop",
		"selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 8080}, {name: tcp-db, port: 5432}]")
	httpService = object("v1", "Service", "name: cart, namespace: shop",
		"selector: {app: cart}, ports: [{name: http, port: 80}]")
	pod      = object("v1", "Pod", "name: cart, namespace: shop, labels: {app: cart}", "serviceAccountName: cart")
	complete = enrolled + waypoint + service + pod
)

func TestVerdictsDependOnMesh(t *testing.T) {
	t.Parallel()
	forHost := `rules: [{to: [{operation: {hosts: [shop.example]}}]}]`
	onlyWaypoint := `rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/waypoint]}}]}]`
	checkVerdicts(t, []verdictCase{
		{"a sidecar's TCP port", findingid.L7OnTCPPort, lint.Warning, sidecars + service + pod + shopPolicy("p", onCartPods+deniesPOST)},
		{"the same without pods", findingid.L7OnTCPPort, lint.Warning, sidecars + service + shopPolicy("p", deniesPOST)},
		{"a sidecar with only HTTP ports", findingid.L7OnTCPPort, "", sidecars + httpService + pod + shopPolicy("p", onCartPods+deniesPOST)},
		{"a rule for a sidecar's HTTP port", findingid.L7OnTCPPort, "", sidecars + service + pod +
			shopPolicy("p", onCartPods+`action: DENY, rules: [{to: [{operation: {methods: [POST], ports: ["8080"]}}]}]`)},
		{"other pods", findingid.L7OnTCPPort, "", sidecars + service + pod + shopPolicy("p", "selector: {matchLabels: {app: web}}, "+deniesPOST)},
		{"ambient pods", findingid.L7OnTCPPort, "", ambient + service + pod + shopPolicy("p", onCartPods+deniesPOST)},
		{"another Service's policy", findingid.L7OnTCPPort, "", sidecars + service + pod +
			shopPolicy("p", `targetRefs: [{kind: Service, group: "", name: web}], `+deniesPOST)},

		{"a port whose name no container has", findingid.L7OnTCPPort, lint.Warning, sidecars + pod +
			object("v1", "Service", "name: cart, namespace: shop", "selector: {app: cart}, ports: [{name: tcp-db, port: 5432, targetPort: db}]") +
			shopPolicy("p", onCartPods+`action: DENY, rules: [{to: [{operation: {methods: [POST], ports: ["5432"]}}]}]`)},

		{"a missing waypoint", findingid.WaypointMissing, lint.Info, enrolled + service + pod +
			strings.Replace(waypoint, "name: waypoint", "name: other", 1) + shopPolicy("p", onService+allowsWeb)},
		{"a waypoint of an unknown class", findingid.WaypointMissing, lint.Info, enrolled + service + pod +
			strings.Replace(waypoint, "istio-waypoint", "vendor-waypoint", 1) + shopPolicy("p", onService+allowsWeb)},
		{"an ingress gateway as the waypoint", findingid.WaypointMissing, lint.Error, enrolled + service + pod +
			strings.Replace(waypoint, "istio-waypoint", "istio", 1) + shopPolicy("p", onService+allowsWeb)},
		{"the only ServiceEntry has another name", findingid.TargetMissing, lint.Info,
			object("networking.istio.io/v1", "ServiceEntry", "name: payments, namespace: shop",
				"hosts: [pay.example], resolution: DNS, ports: [{number: 443, name: tls, protocol: TLS}]") +
				shopPolicy("p", "targetRefs: [{kind: ServiceEntry, group: networking.istio.io, name: mail}], "+allowsWeb)},

		{"a container's port", findingid.PortNotOfService, lint.Warning, complete + shopPolicy("p", onService+`rules: [{to: [{operation: {ports: ["8080"]}}]}]`)},
		{"a Service's port", findingid.PortNotOfService, "", complete + shopPolicy("p", onService+`rules: [{to: [{operation: {ports: ["80"]}}]}]`)},

		{"only the waypoint", findingid.SelectorBehindWaypoint, "", complete + shopPolicy("p", onCartPods+onlyWaypoint)},
		{"a DENY of the waypoint", findingid.SelectorBehindWaypoint, lint.Warning, complete + shopPolicy("p", onCartPods+"action: DENY, "+onlyWaypoint)},
		{"no rules", findingid.SelectorBehindWaypoint, lint.Warning, complete + shopPolicy("p", onCartPods)},

		{"a typo in a selector", findingid.SelectsNothing, lint.Info, complete + shopPolicy("p", "selector: {matchLabels: {app: carts}}, "+allowsWeb)},
		{"Istio's own gateway", findingid.SelectsNothing, "", complete + shopPolicy("p", onIngress+allowsWeb)},
		{"a token policy's typo", findingid.SelectsNothing, lint.Info, sidecars + service + pod + shopLogin("selector: {matchLabels: {app: carts}}, ")},
		{"a token policy for Istio's gateway", findingid.SelectsNothing, "", sidecars + service + pod + shopLogin(onIngress)},

		{"tokens at ambient pods", findingid.L7AtZtunnel, lint.Warning, ambient + pod + shopLogin(onCartPods)},
		{"tokens in an ambient namespace", findingid.L7AtZtunnel, lint.Warning, ambient + shopLogin(onCartPods)},
		{"tokens at a sidecar", findingid.L7AtZtunnel, "", sidecars + pod + shopLogin(onCartPods)},
		{"tokens at a gateway", findingid.L7AtZtunnel, "", ambient + shopLogin(onIngress)},
		{"tokens at a waypoint", findingid.L7AtZtunnel, "", complete + shopLogin(onService)},

		{"a host at a gateway", findingid.HostPort, "", shopPolicy("p", onIngress+forHost)},
		{"a denied host at a gateway", findingid.HostPort, lint.Warning, shopPolicy("p", onIngress+"action: DENY, "+forHost)},
		{"a host at a waypoint", findingid.HostPort, lint.Warning, shopPolicy("p", onService+forHost)},

		{"sidecars enforce it", findingid.NotAtWaypoint, "", sidecars + shopPolicy("p", deniesPOST)},
		{"the singular targetRef", findingid.TargetKind, lint.Error, shopPolicy("p", "targetRef: {kind: Deployment, group: apps, name: cart}, "+allowsWeb)},
	})
}

func TestVerdictsOnValues(t *testing.T) {
	t.Parallel()
	policy := func(action, rules string) string {
		return shopPolicy("p", onService+"action: "+action+", rules: ["+rules+"]")
	}
	decodingMesh := meshConfig("pathNormalization: {normalization: DECODE_AND_MERGE_SLASHES}")
	checkVerdicts(t, []verdictCase{
		{"a gRPC method", findingid.MethodForm, lint.Error, policy("ALLOW", to("methods: [shop.Stock/List]"))},
		{"all methods of a gRPC service", findingid.MethodForm, lint.Error, policy("ALLOW", to(`methods: ["/shop.Stock/*"]`))},
		{"a regular expression for a segment", findingid.PathRegex, lint.Error, policy("ALLOW", to(`paths: ["/users/[0-9]+/cart"]`))},
		{"a prefix that ends with a dot", findingid.PathNotNormal, "", policy("DENY", to(`paths: ["/files/.*x", "/files/..*"]`))},
		{"a dot segment before a wildcard", findingid.PathNotNormal, lint.Error, policy("DENY", to(`paths: ["/a/../b*"]`))},
		{"a final dot segment", findingid.PathNotNormal, lint.Error, policy("DENY", to(`paths: ["/a/.."]`))},
		{"a suffix of one letter", findingid.WideHost, lint.Warning, policy("ALLOW", to(`hosts: ["*a"]`))},
		{"any host", findingid.WideHost, "", policy("ALLOW", to(`hosts: ["*", "*.a", "*-a", "*:80"]`))},
		{"a denied path", findingid.PathBypass, lint.Warning, policy("DENY", to("paths: [/admin]"))},
		{"a denied path, with strict normalization", findingid.PathBypass, lint.Info, decodingMesh + policy("DENY", to("paths: [/admin]"))},
		{"an address from the gateway", findingid.ForwardedAddress, "",
			policy("ALLOW", from("remoteIpBlocks: [10.0.0.0/8], principals: [cluster.local/ns/edge/sa/gateway]"))},
		{"an address or the gateway", findingid.ForwardedAddress, lint.Warning, policy("ALLOW",
			"{from: [{source: {remoteIpBlocks: [10.0.0.0/8]}}, {source: {principals: [cluster.local/ns/edge/sa/gateway]}}]}")},
		{"a prefix without a trust domain", findingid.PrincipalForm, lint.Error, policy("ALLOW", from(`principals: ["ns/web/*"]`))},
		{"any subject", findingid.RequestPrincipalForm, "", policy("ALLOW", from(`requestPrincipals: ["login*"]`))},
		{"no subject", findingid.RequestPrincipalForm, lint.Error, policy("ALLOW", from("requestPrincipals: [login]"))},

		{"a field and a condition that disagree", findingid.MatchesNothing, lint.Error,
			policy("ALLOW", "{from: [{source: {namespaces: [web]}}], when: [{key: source.namespace, values: [dev]}]}")},
		{"a field and a condition that agree", findingid.MatchesNothing, "",
			policy("ALLOW", `{from: [{source: {namespaces: [web]}}], when: [{key: "request.headers[x]", values: [dev]}]}`)},
		{"a suffix within a suffix", findingid.ShadowedRule, lint.Warning, policy("ALLOW", to(`paths: ["*.html"]`)+", "+to(`paths: ["*index.html"]`))},
		{"a path within a suffix", findingid.ShadowedRule, lint.Warning, policy("ALLOW", to(`paths: ["*.html"]`)+", "+to("paths: [/a.html]"))},
		{"a prefix and a suffix", findingid.ShadowedRule, "", policy("ALLOW", to(`paths: ["*.html"]`)+", "+to(`paths: ["/a.html*"]`))},
		{"a principal within a namespace", findingid.ShadowedRule, lint.Warning,
			policy("ALLOW", from("namespaces: [web]")+", "+from("principals: [cluster.local/ns/web/sa/front]"))},
		{"exceptions of which one overlaps", findingid.ExceptionsCancelOut, "",
			policy("DENY", from("notNamespaces: [web]")+", "+from("notNamespaces: [web, dev]"))},

		{"mostly public paths", findingid.RulesOrTrap, "", policy("ALLOW", from("namespaces: [web]")+", "+to("paths: [/healthz, /metrics, /orders]"))},
		{"half public paths", findingid.RulesOrTrap, lint.Warning, policy("ALLOW", from("namespaces: [web]")+", "+to("paths: [/healthz, /orders]"))},
		{"a name with exceptions", findingid.NameSaysDeny, "", shopPolicy("deny-all-but-web", onService+allowsWeb)},
		{"a name with exceptions, and a negation", findingid.NameSaysDeny, lint.Warning,
			shopPolicy("deny-all-but-web", onService+"rules: ["+from("notNamespaces: [web]")+"]")},
		{"a name with exceptions, and an empty rule", findingid.NameSaysDeny, lint.Warning, shopPolicy("deny-all", onService+"rules: [{}]")},
	})
}

// A fix is applied without review, so it must mean what the mistake was meant to.
func TestFixesKeepMeaning(t *testing.T) {
	t.Parallel()
	for mistake, want := range map[string]string{
		`paths: ["/api(/.*)?"]`:         "replace with /api and /api/*",
		`paths: ["^/users/[^/]+/cart"]`: "replace with /users/{*}/cart",
		`paths: ["/users/[^/]+/.*"]`:    "replace with /users/{*}/{**}",
		`paths: ["/users/[0-9]+"]`:      "", // {*} would match more
		`paths: [".*/cart"]`:            "",
	} {
		findings := lintManifest(t, "p.yaml", shopPolicy("p", onService+"rules: [{to: [{operation: {"+mistake+"}}]}]"))
		findings = findingsOf(findings, findingid.PathRegex)
		if len(findings) != 1 || findings[0].Fix != want {
			t.Errorf("%s: findings:\n%swant one with the fix %q", mistake, formatFindings(findings), want)
		}
	}
}

// A name from the input must not start a line in a CI log, where it could be a command.
func TestFindingEscapesInput(t *testing.T) {
	f := lint.Finding{Object: "a\n::error", Message: "b\r\x1b"}
	if got := f.String(); !strings.Contains(got, `a\n::error`) || !strings.Contains(got, `b\r\x1b`) {
		t.Errorf("String() = %q, want the control characters escaped", got)
	}
}
