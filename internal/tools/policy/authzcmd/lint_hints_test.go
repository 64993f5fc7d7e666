package authzcmd

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// hintMesh has a Service behind a waypoint, with an ALLOW policy for another client
// than those of the cases.
const hintMesh = `
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: shop}
spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: cart, namespace: shop, labels: {app: cart}}
spec: {serviceAccountName: cart}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: front, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  rules: [{from: [{source: {principals: [cluster.local/ns/web/sa/front]}}]}]
`

func hintPolicy(name, spec string) string {
	return fmt.Sprintf("---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n"+
		"metadata: {name: %s, namespace: shop}\nspec: {%s}\n", name, spec)
}

// requireHint fails the test unless lint reports rule for file, with a hint that
// contains every one of the phrases.
func requireHint(t *testing.T, file, rule string, phrases ...string) {
	t.Helper()
	requireHintInRelease(t, "", file, rule, phrases...)
}

func requireHintInRelease(t *testing.T, release, file, rule string, phrases ...string) {
	t.Helper()
	out, _ := runForStdout(t, "lint", file, "-o", "json", "--istio="+release)
	var findings []lint.Finding
	testutil.NoError(t, json.Unmarshal([]byte(out), &findings))
	for _, phrase := range phrases {
		hasHint := func(f lint.Finding) bool { return f.RuleID == rule && strings.Contains(f.Hint, phrase) }
		if !slices.ContainsFunc(findings, hasHint) {
			t.Fatalf("findings = %v, want %s with the hint %q", findings, rule, phrase)
		}
	}
}

// TestHintsDoNotWidenAccess follows each hint that suggests a policy or a rule in
// order to restrict access. A case has the words of the hint that it follows, so a
// new hint needs a new edit. The hints of waypoint-denied, gateways-too,
// deny-covers-allow and l7-on-tcp-port, and those of deny-l7-at-ztunnel and l7-at-ztunnel
// for a rule that denies too much, report needless denials, and are meant to allow requests.
// No edit may deny the requests that the policies are meant for.
func TestHintsDoNotWidenAccess(t *testing.T) {
	t.Parallel()
	policy := hintPolicy
	const (
		service  = `targetRefs: [{kind: Service, group: "", name: cart}], `
		pods     = `selector: {matchLabels: {app: cart}}, `
		waypoint = "cluster.local/ns/shop/sa/waypoint"
		fromDev  = `rules: [{from: [{source: {namespaces: [dev]}}]}]`
		login    = "---\napiVersion: security.istio.io/v1\nkind: RequestAuthentication\nmetadata: {name: login, namespace: shop}\n" +
			"spec: {" + service + `jwtRules: [{issuer: "https://login.example", jwksUri: "https://login.example/keys"}]}` + "\n"
	)
	allow := func(rules string) string { return policy("p", service+"rules: ["+rules+"]") }
	deny := func(rules string) string { return policy("p", service+"action: DENY, rules: ["+rules+"]") }
	addedDeny := func(rule string) string { return policy("added", service+"action: DENY, rules: ["+rule+"]") }

	for _, c := range []struct {
		rule, hint string
		release    string // for --istio
		kept       string // objects that the edit leaves alone
		removed    string
		added      string
		// served holds the flags of check for a request that the edit must still allow.
		// The default is a GET of /cart/1 by the client of hintMesh.
		served string
	}{
		{
			rule:   "jwt-optional",
			hint:   `add a DENY policy for the same target and its HTTP ports with notRequestPrincipals: ["*"]`,
			kept:   login,
			served: `--jwt {"iss":"https://login.example","sub":"ann"}`,
			added:  addedDeny(`{from: [{source: {notRequestPrincipals: ["*"]}}], to: [{operation: {ports: ["80"]}}]}`),
		},
		{
			rule:  "path-bypass",
			hint:  "add a DENY rule for the HTTP ports whose notPaths lists the intended paths",
			kept:  deny(`{to: [{operation: {paths: [/admin/*], ports: ["80"]}}]}`),
			added: addedDeny(`{to: [{operation: {notPaths: [/cart/*], ports: ["80"]}}]}`),
		},
		{
			rule:    "path-bypass",
			hint:    "keep notPaths, and narrow the same operation",
			removed: allow(`{to: [{operation: {methods: [GET], notPaths: [/api/admin]}}]}`),
			added:   allow(`{to: [{operation: {methods: [GET], notPaths: [/api/admin], paths: [/api/*]}}]}`),
		},
		{
			rule:   "header-bypass",
			hint:   "add a DENY rule for the HTTP ports whose notValues lists the permitted values",
			kept:   deny(`{when: [{key: "request.headers[x-role]", values: [guest]}]}`),
			added:  addedDeny(`{to: [{operation: {ports: ["80"]}}], when: [{key: "request.headers[x-role]", notValues: [staff]}]}`),
			served: "--header x-role:staff",
		},
		{
			rule:    "only-exceptions",
			hint:    "keep these fields, and narrow the rule",
			removed: allow(`{to: [{operation: {notMethods: [DELETE]}}]}`),
			added:   allow(`{from: [{source: {namespaces: [dev]}}], to: [{operation: {notMethods: [DELETE]}}]}`),
		},
		{
			rule:    "allow-policies-add-up",
			hint:    `put "from" and "to" in the same rule of one policy`,
			removed: allow(`{from: [{source: {namespaces: [dev]}}]}`) + policy("q", service+"rules: [{to: [{operation: {methods: [GET]}}]}]"),
			added:   allow(`{from: [{source: {namespaces: [dev]}}], to: [{operation: {methods: [GET]}}]}`),
		},
		{
			rule:    "name-says-deny",
			hint:    "set action: DENY",
			removed: policy("deny-dev", service+fromDev),
			added:   policy("deny-dev", service+"action: DENY, "+fromDev),
		},
		{
			rule:    "forwarded-address",
			hint:    "also require the gateway's identity (principals) in the same source",
			removed: allow(`{from: [{source: {remoteIpBlocks: [10.0.0.0/8]}}]}`),
			added:   allow(`{from: [{source: {remoteIpBlocks: [10.0.0.0/8], principals: [cluster.local/ns/edge/sa/gateway]}}]}`),
		},
		{
			rule: "forwarded-address",
			hint: "with a DENY rule whose notPrincipals lists its identity",
			kept: deny(`{from: [{source: {remoteIpBlocks: [10.0.0.0/8]}}]}`) +
				policy("edge", service+"rules: [{from: [{source: {namespaces: [edge]}}]}]"),
			served: "--source edge/gateway --header x-forwarded-for:192.0.2.1 --source-ip 192.0.2.2",
			added:  addedDeny(`{from: [{source: {notPrincipals: [cluster.local/ns/edge/sa/gateway]}}]}`),
		},
		{
			rule:   "ip-at-waypoint",
			hint:   "a rule that matches the same clients by",
			kept:   deny(`{from: [{source: {ipBlocks: [10.0.0.0/8]}}]}`) + policy("dev", service+fromDev),
			served: "--source dev/a --source-ip 192.0.2.1",
			added:  addedDeny(`{from: [{source: {namespaces: [web]}}]}`),
		},
		{
			rule:   "selector-behind-waypoint",
			hint:   "add a DENY policy with targetRefs to the Service, or an ALLOW policy if none applies there yet. Keep a selector policy",
			kept:   policy("p", pods+"rules: [{from: [{source: {namespaces: [shop, dev]}}]}]") + policy("dev", service+fromDev),
			served: "--source dev/a",
			added:  addedDeny(`{from: [{source: {notNamespaces: [shop, dev]}}]}`),
		},
		{
			rule:   "namespace-wide-not-at-waypoint",
			hint:   "add a DENY policy with targetRefs, or an ALLOW policy if none applies there yet",
			kept:   policy("p", "rules: [{from: [{source: {namespaces: [shop, dev]}}]}]") + policy("dev", service+fromDev),
			served: "--source dev/a",
			added:  addedDeny(`{from: [{source: {notNamespaces: [shop, dev]}}]}`),
		},
		{
			rule:   "sees-waypoint-identity",
			hint:   "Copy the rule to a DENY policy that targets the Service",
			kept:   policy("p", pods+"action: DENY, rules: [{from: [{source: {namespaces: [web]}}]}]") + policy("dev", service+fromDev),
			served: "--source dev/a",
			added:  addedDeny(`{from: [{source: {namespaces: [web]}}]}`),
		},
		{
			rule:    "l7-at-ztunnel",
			release: "1.31.4",
			hint:    "Copy the rule to a DENY policy with targetRefs to the Service",
			removed: policy("p", pods+"action: DENY, rules: [{to: [{operation: {methods: [POST]}}]}, {from: [{source: {namespaces: [dev]}}]}]"),
			added:   policy("p", pods+"action: DENY, "+fromDev) + addedDeny(`{to: [{operation: {methods: [POST]}}]}`),
		},
		{
			rule:    "l7-at-ztunnel",
			release: "1.31.4",
			hint:    "Keep the conditions that name a waypoint in a policy for the pods, and leave them out of the one with targetRefs",
			removed: policy("p", pods+"action: DENY, rules: [{from: [{source: {notPrincipals: ["+waypoint+"]}}], to: [{operation: {methods: [POST]}}]}]"),
			added:   policy("p", pods+"action: DENY, rules: [{from: [{source: {notPrincipals: ["+waypoint+"]}}]}]"),
		},
		{
			rule:  "action-at-ztunnel",
			hint:  "Copy the policy to one with targetRefs to the Service",
			kept:  policy("p", pods+"action: CUSTOM, provider: {name: opa}, rules: [{to: [{operation: {methods: [POST]}}]}]"),
			added: policy("added", service+"action: CUSTOM, provider: {name: opa}, rules: [{to: [{operation: {methods: [POST]}}]}]"),
		},
		{
			rule:  "around-waypoint",
			hint:  "If no ALLOW policy applies to these pods, add one",
			added: policy("added", pods+"rules: [{from: [{source: {principals: ["+waypoint+"]}}]}]"),
		},
		{
			rule: "around-waypoint",
			hint: "principals: [cluster.local/ns/shop/sa/second, " + waypoint + "]",
			kept: gatewayYAML("second", "istio-waypoint", "") +
				objectYAML("v1", "Service", "basket", "istio.io/use-waypoint: second", "selector: {app: cart}, ports: [{name: http, port: 80}]"),
			added:  policy("added", pods+"rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/second, "+waypoint+"]}}]}]"),
			served: "--for Service/shop/basket",
		},
		{
			rule:    "around-waypoint",
			hint:    "Otherwise, narrow the rules that admit any client",
			removed: policy("p", pods+`rules: [{to: [{operation: {ports: ["80"]}}]}]`),
			added:   policy("p", pods+`rules: [{from: [{source: {principals: [`+waypoint+`]}}], to: [{operation: {ports: ["80"]}}]}]`),
		},
	} {
		t.Run(c.rule, func(t *testing.T) {
			before, after := filepath.Join(t.TempDir(), "mesh.yaml"), filepath.Join(t.TempDir(), "mesh.yaml")
			testutil.WriteFile(t, before, hintMesh+c.kept+c.removed)
			testutil.WriteFile(t, after, hintMesh+c.kept+c.added)

			requireHintInRelease(t, c.release, before, c.rule, c.hint)

			out, code := runForStdout(t, "diff", before, after, "--istio="+c.release)
			if code != 1 || !strings.Contains(out, "proved") {
				t.Fatalf("diff exited with %d, want 1 and a proved change:\n%s", code, out)
			}
			for line := range strings.Lines(out) {
				if strings.Contains(line, " -> ") && !strings.HasPrefix(strings.TrimSpace(line), "ALLOWED -> ") {
					t.Errorf("the edit changes more than allowed requests: %s", line)
				}
			}

			check := []string{"check", "-f", after, "--for", "Service/shop/cart", "--source", "web/front", "--path", "/cart/1"}
			if out, code := runForStdout(t, append(check, strings.Fields(c.served)...)...); code != exitOK {
				t.Errorf("after the edit, check exits with %d for an intended request:\n%s", code, out)
			}
		})
	}
}

// TestHintsAboutWaypointsDoNotWidenAccess follows the hints that give a Service a
// waypoint or replace a selector. In each case, a POST from the namespace web is
// denied. The edit alone allows it, and the edit with the hint's caution does not.
func TestHintsAboutWaypointsDoNotWidenAccess(t *testing.T) {
	t.Parallel()
	const (
		service = `targetRefs: [{kind: Service, group: "", name: cart}], `
		gateway = `targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}], `
		pods    = `selector: {matchLabels: {app: cart}}, `

		denyDelete = `action: DENY, rules: [{to: [{operation: {methods: [DELETE], ports: ["80"]}}]}]`
		denyPost   = `action: DENY, rules: [{from: [{source: {namespaces: [web]}}], to: [{operation: {methods: [POST], ports: ["80"]}}]}]`
		allowGet   = `rules: [{to: [{operation: {methods: [GET]}}]}]`
		fromShop   = `rules: [{from: [{source: {namespaces: [shop]}}]}]`

		copyFirst     = "first copy their policies' rules about clients"
		useDeny       = "Beside another ALLOW policy, write them as DENY rules"
		waypointFirst = "A waypoint must exist first"
	)
	enrolled, _, _ := strings.Cut(hintMesh, "---\napiVersion: security.istio.io")
	unlabeled := strings.Replace(enrolled, "use-waypoint: waypoint", "use-waypoint: none", 1)
	misspelled := strings.Replace(enrolled, "use-waypoint: waypoint", "use-waypoint: waypont", 1)
	forWorkloads := strings.Replace(enrolled, "name: waypoint, ", "name: waypoint, labels: {istio.io/waypoint-for: workload}, ", 1)
	own := hintPolicy("own", pods+fromShop)
	copied := hintPolicy("copied", service+fromShop)
	noDelete := own + hintPolicy("p", service+denyDelete)
	noDeleteAtGateway := own + hintPolicy("p", gateway+denyDelete)
	onlyPost := own + hintPolicy("p", service+`rules: [{to: [{operation: {methods: [POST]}}]}]`)

	for _, c := range []struct {
		rule, caution string
		before        string
		// careless ignores the caution, and careful follows it.
		careless, careful string
	}{
		{
			rule:     "target-without-waypoint",
			caution:  copyFirst,
			before:   unlabeled + noDelete,
			careless: enrolled + noDelete,
			careful:  enrolled + noDelete + copied,
		},
		{
			rule:     "target-without-waypoint",
			caution:  useDeny,
			before:   unlabeled + onlyPost,
			careless: enrolled + onlyPost + copied,
			careful:  enrolled + onlyPost + hintPolicy("copied", service+"action: DENY, rules: [{from: [{source: {notNamespaces: [shop]}}]}]"),
		},
		{
			rule:     "waypoint-unused",
			caution:  copyFirst,
			before:   unlabeled + noDeleteAtGateway,
			careless: enrolled + noDeleteAtGateway,
			careful:  enrolled + noDeleteAtGateway + copied,
		},
		{
			rule:     "waypoint-missing",
			caution:  copyFirst,
			before:   misspelled + noDelete,
			careless: enrolled + noDelete,
			careful:  enrolled + noDelete + copied,
		},
		{
			rule:     "waypoint-for",
			caution:  copyFirst,
			before:   forWorkloads + noDelete,
			careless: enrolled + noDelete,
			careful:  enrolled + noDelete + copied,
		},
		{
			rule:     "deny-l7-at-ztunnel",
			caution:  waypointFirst,
			before:   unlabeled + hintPolicy("p", pods+denyPost),
			careless: unlabeled + hintPolicy("p", service+denyPost),
			careful:  enrolled + hintPolicy("p", service+denyPost),
		},
		{
			rule:     "l7-at-ztunnel",
			caution:  waypointFirst,
			before:   unlabeled + hintPolicy("p", pods+allowGet),
			careless: unlabeled + hintPolicy("p", service+allowGet),
			careful:  enrolled + hintPolicy("p", service+allowGet),
		},
		{
			rule:     "deny-l7-at-ztunnel",
			caution:  copyFirst,
			before:   unlabeled + own + hintPolicy("p", pods+denyDelete),
			careless: enrolled + noDelete,
			careful:  enrolled + noDelete + copied,
		},
	} {
		t.Run(c.rule, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "mesh.yaml")
			check := func(name, mesh, client, want string) {
				t.Helper()
				testutil.WriteFile(t, file, mesh)
				out, _ := runForStdout(t, "check", "-f", file, "--for", "Service/shop/cart", "--method", "POST",
					"--path", "/", "--source", "cluster.local/ns/"+client)
				// Files cannot prove that a Gateway is missing.
				if !strings.HasPrefix(out, want) && !strings.Contains(out, "does not exist: "+want) {
					t.Errorf("%s: the decision for %s is not %s:\n%s", name, client, want, out)
				}
			}
			check("before the edit", c.before, "web/sa/front", "DENY")
			requireHint(t, file, c.rule, c.caution)
			check("without the caution", c.careless, "web/sa/front", "ALLOW")
			check("with the caution", c.careful, "web/sa/front", "DENY")
			if strings.Contains(c.before, own) {
				check("with the caution", c.careful, "shop/sa/admin", "ALLOW")
			}
		})
	}
}

func TestLintSaysHowToAcceptWarning(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "mesh.yaml")
	warned := hintPolicy("p", `targetRefs: [{kind: Service, group: "", name: cart}], rules: [{to: [{operation: {notMethods: [DELETE]}}]}]`)
	accepted := strings.Replace(warned, "name: p,", "name: p, annotations: {"+lint.DisableAnnotation+": only-exceptions},", 1)
	// The exit code is also the number of lines that name the annotation.
	for want, policy := range []string{accepted, warned} {
		testutil.WriteFile(t, file, policy)
		out, code := runForStdout(t, "lint", file)
		if n := strings.Count(out, lint.DisableAnnotation); code != want || n != want {
			t.Errorf("lint exited with %d and named the annotation %d times, want %d for both:\n%s", code, n, want, out)
		}
	}
}
