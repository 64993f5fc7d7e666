package authzcmd

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// policyWithFluxVariable returns a policy for the given Service that contains
// an unresolved Flux variable.
func policyWithFluxVariable(service, action string) string {
	return policyYAML("hosts", strings.Replace(cartTargetRef, "cart", service, 1)+", action: "+action+
		`, rules: [{to: [{operation: {hosts: ["admin.${DOMAIN}"]}}]}]`)
}

const policyAsHelmTemplate = `{{- if .Values.policy.enabled }}
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: {{ .Release.Name }}
  namespace: shop
spec:
  action: {{ .Values.policy.action }}
  rules: [{}]
{{- end }}
`

const cartAccessLog = `{"method":"GET","path":"/","code":200,"cluster":"inbound-vip|80|http|cart.shop.svc.cluster.local",` +
	`"principal":"spiffe://cluster.local/ns/web/sa/front"}` + "\n"

func allowGetPolicy() string {
	return policyYAML("read", cartTargetRef+", rules: [{to: [{operation: {methods: [GET]}}]}]")
}

func TestEverySubcommandReportsSkippedInput(t *testing.T) {
	for name, skipped := range map[string]map[string]string{
		"variable": {"p/hidden.yaml": policyWithFluxVariable("cart", "DENY")},
		"variable in []": {
			"p/hidden.yaml": policyYAML("hosts",
				cartTargetRef+", rules: [{to: [{operation: {hosts: [a.${DOMAIN}]}}]}]"),
		},
		"Helm":  {"p/chart/templates/hidden.yaml": policyAsHelmTemplate},
		"Jinja": {"p/hidden.yaml.j2": policyAsHelmTemplate},
		"Helm values": {"p/hidden.yaml": objectYAML("helm.toolkit.fluxcd.io/v2", "HelmRelease", "app", "",
			"values: {extraObjects: [{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy}]}")},
		"patch of a remote base": {
			"p/app/kustomization.yaml": "resources: [https://git.example/base]\npatches: [{path: hidden.yaml}]\n",
			"p/app/hidden.yaml":        policyYAML("remote", "action: DENY"),
		},
	} {
		files := mergeFiles(skipped, map[string]string{
			"p/read.yaml": allowGetPolicy(), "old/read.yaml": allowGetPolicy(), "access.log": cartAccessLog,
			"cases.yaml": "cases: [{name: a, from: [nobody], to: [GET /], expect: allow}]\n",
		})
		var all []commandCase
		for _, command := range []string{
			"check p", "check p -o json", "explain p", "explain p -o json", "convert p", "convert p -o yaml",
			"lint p", "lint p -o json", "lint p -o sarif", "lint p -o github", "lint p -o gitlab",
			"diff old p", "diff p old", "diff old p -o json", "diff old p -o markdown",
			"test -f p cases.yaml", "replay -f p access.log", "replay -f p access.log -o json",
			"replay -f old --before p access.log", "suggest -f p access.log", "suggest -f p access.log -o json",
		} {
			all = append(all, commandCase{name + "/" + command, files, command, exitError, "hidden.yaml"})
		}
		runCommandCases(t, all)
	}
}

// TestReadyAndMigrateCommandsFailIfManifestsWereSkipped verifies that ready and
// migrate fail instead of printing a partial result, because acting on a
// partial result is unsafe.
func TestReadyAndMigrateCommandsFailIfManifestsWereSkipped(t *testing.T) {
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "p/mesh.yaml", shopNamespaceYAML(sidecarInjectionLabel)+serviceYAML("cart", "")+allowGetPolicy())
	testutil.WriteFile(t, "p/hidden.yaml", policyWithFluxVariable("cart", "DENY"))
	prometheus := httptest.NewServer(http.NotFoundHandler())
	defer prometheus.Close()
	for _, command := range []string{"migrate p -n shop --trust-domain cluster.local", "ready -f p --prometheus " + prometheus.URL} {
		c := Command()
		c.SetArgs(strings.Fields(command))
		c.SetOut(io.Discard)
		c.SetErr(io.Discard)
		if err := c.Execute(); err == nil || !strings.Contains(err.Error(), "p/hidden.yaml") {
			t.Errorf("%s: error = %v, want one that names the skipped file", command, err)
		}
	}
}

func TestJUnitReportsSkippedInput(t *testing.T) {
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "p/read.yaml", allowGetPolicy())
	testutil.WriteFile(t, "p/hidden.yaml", policyWithFluxVariable("cart", "DENY"))
	testutil.WriteFile(t, "cases.yaml", "cases: [{name: a, from: [nobody], to: [GET /], expect: allow}]\n")
	runForStdout(t, "test", "-f", "p", "cases.yaml", "--junit", "report.xml")
	report, err := os.ReadFile("report.xml")
	if err != nil || !strings.Contains(string(report), `<error message="the results depend on p/hidden.yaml`) {
		t.Errorf("report = %s, %v; want an error for the skipped file", report, err)
	}
}

func TestIrrelevantSkippedFilesKeepDecision(t *testing.T) {
	withExtraFile := func(text string) map[string]string {
		return mergeFiles(filesFromManifests(allowGetPolicy()), map[string]string{"x.yaml": text})
	}
	runCommandCases(t, []commandCase{
		{
			"another Service", withExtraFile(policyWithFluxVariable("stock", "DENY")), "check . -o json", exitOK,
			`"affectsResult": false`,
		},
		{"another namespace", withExtraFile(strings.Replace(policyAsHelmTemplate, "shop", "web", 1)), "check .", exitOK, "ALLOW"},
		{
			"the root namespace", withExtraFile(strings.Replace(policyAsHelmTemplate, "shop", "istio-system", 1)), "check .",
			exitError, "x.yaml",
		},
		{
			"a DENY cannot allow", withExtraFile(policyWithFluxVariable("cart", "DENY")), "check . --method PUT",
			exitDenied, "DENY",
		},
		{
			"an ALLOW can allow", withExtraFile(policyWithFluxVariable("cart", "ALLOW")), "check . --method PUT",
			exitError, "DEPENDS",
		},
		{
			"a matching DENY stands", withExtraFile(policyWithFluxVariable("cart", "ALLOW") +
				policyYAML("d", cartTargetRef+denyAllSpec)), "check .", exitDenied, "shop/d",
		},
		{
			"excluded", withExtraFile(policyWithFluxVariable("cart", "DENY")), "check . --exclude x.yaml",
			exitOK, "ALLOW",
		},
	})
}

func TestDiffReportsSkippedFiles(t *testing.T) {
	sides := func(common, a, b map[string]string) map[string]string {
		out := map[string]string{}
		for side, own := range map[string]map[string]string{"a/": a, "b/": b} {
			for name, text := range mergeFiles(common, own) {
				out[side+name] = text
			}
		}
		return out
	}
	file := func(name, text string) map[string]string { return map[string]string{name: text} }
	read := file("read.yaml", allowGetPolicy())
	deny, allow := file("x.yaml", policyWithFluxVariable("cart", "DENY")),
		file("x.yaml", policyWithFluxVariable("cart", "ALLOW"))
	chart := mergeFiles(read, file("c/templates/p.yaml", policyAsHelmTemplate))
	values := func(text string) map[string]string { return file("c/values.yaml", text) }
	domain := func(name string) map[string]string {
		return file("vars.yaml", "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: vars}\ndata: {DOMAIN: "+name+"}\n")
	}
	listing := func(files string) map[string]string { return file("kustomization.yaml", "resources: ["+files+"]\n") }
	runCommandCases(t, []commandCase{
		{"changed", sides(read, deny, allow), "diff a b -o markdown", exitError, "b/x.yaml changed"},
		{"the only policy", sides(deny, nil, allow), "diff a b", exitError, "b/x.yaml changed"},
		{"unchanged", sides(mergeFiles(read, deny), nil, nil), "diff a b", exitOK, "!x.yaml"},
		{
			"a change next to it", sides(mergeFiles(read, deny), nil,
				file("d.yaml", policyYAML("d", cartTargetRef+denyAllSpec))), "diff a b", exitDenied,
			"x.yaml is unchanged",
		},
		{
			"a value that it uses", sides(chart, values("policy: {action: DENY}"), values("policy: {action: ALLOW}")),
			"diff a b", exitError, "values.yaml changed",
		},
		{"another value", sides(chart, values("image: v1"), values("image: v2")), "diff a b", exitOK, "!p.yaml"},
		{
			"a variable that it uses", sides(mergeFiles(read, deny), domain("a"), domain("b")), "diff a b", exitError,
			"x.yaml changed",
		},
		{
			"no longer listed",
			sides(mergeFiles(read, file("d.yaml", policyYAML("d", cartTargetRef+denyAllSpec))),
				listing("read.yaml, d.yaml"), listing("read.yaml")),
			"diff a b", exitDenied, "shop/d was removed",
		},
	})
}

func TestCheckWithGatewayMissingFromManifests(t *testing.T) {
	patch := "apiVersion: gateway.networking.k8s.io/v1\nkind: Gateway\nmetadata: {name: edge}\n"
	forEdge := strings.Replace(waypointTargetRef, "waypoint", "edge", 1)
	sameNamespace := policyYAML("same", "rules: [{from: [{source: {namespaces: [shop]}}]}]")
	runCommandCases(t, []commandCase{
		{
			"not in the input", filesFromManifests(allowGetPolicy()), "check . --for Gateway/shop/edge",
			exitError, "!ALLOW",
		},
		{
			"of an unknown class", filesFromManifests(sameNamespace, policyYAML("all", forEdge+", rules: [{}]"),
				policyYAML("d", "action: DENY, rules: [{}]")),
			"check . --for Gateway/shop/edge", exitError, "if the Gateway is an ingress or egress gateway: DENY",
		},
		{"a patch is not a waypoint", filesFromManifests(patch, shopNamespaceYAML(ambientLabel), sameNamespace),
			"check m.yaml --for Service/shop/cart --source cluster.local/ns/shop/sa/x", exitOK, "shop/same"},
	})
}
