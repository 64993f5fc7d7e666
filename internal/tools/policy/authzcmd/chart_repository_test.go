package authzcmd

import (
	"io"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// These tests cover repositories whose workloads are in Helm charts, so that the
// input shows little more than policies.

func chartFiles(dir, template string) map[string]string {
	return map[string]string{
		dir + "/Chart.yaml":       "apiVersion: v2\nname: c\nversion: 1.0.0\n",
		dir + "/templates/t.yaml": template,
	}
}

func TestPeerAuthenticationWithoutWorkloads(t *testing.T) {
	mtls := func(name, spec string) map[string]string {
		return oneFile("mtls.yaml", objectYAML("security.istio.io/v1", "PeerAuthentication", name, "", spec))
	}
	const strict = "mtls: {mode: STRICT}"
	const closed = "ALLOWED -> DENIED"
	chart := chartFiles("chart", deploymentTemplate)
	withStrict := mergeFiles(chart, mtls("p", strict))
	withNamespace := mergeFiles(chart, oneFile("ns.yaml", shopNamespaceYAML(sidecarInjectionLabel)))
	runCommandCases(t, []commandCase{
		{"added", commit(chart, mtls("p", strict)), "diff a b", exitDenied, closed},
		{"added with a workload", commit(chart, mergeFiles(mtls("p", strict), oneFile("d.yaml", cartDeploymentYAML("")))),
			"diff a b", exitDenied, closed},
		{"added for the mesh", commit(chart, mtls("istio-system/p", strict)), "diff a b", exitDenied, closed},
		{"added with a selector", commit(withNamespace, mtls("p", cartSelector+", "+strict)), "diff a b", exitDenied, closed},
		{"port opened", commit(mergeFiles(chart, mtls("p", cartSelector+", "+strict)),
			mtls("p", cartSelector+", "+strict+", portLevelMtls: {8080: {mode: PERMISSIVE}}")), "diff a b", exitDenied,
			"DENIED -> DEPENDS"},
		{"removed", commit(withStrict, oneFile("mtls.yaml", "")), "diff a b", exitDenied, "DENIED -> ALLOWED"},
		{"renamed", commit(withStrict, mtls("q", strict)), "diff a b", exitOK, "no changes"},
		{"unchanged", commit(withStrict, oneFile("README.md", "text")), "diff a b", exitOK, "no changes"},
		{"lint", withStrict, "lint .", exitOK, ""},
	})
}

func TestConfigMapDoesNotSetVariablesOfOtherPrograms(t *testing.T) {
	repository := mergeFiles(chartFiles("chart", deploymentTemplate), map[string]string{
		"m.yaml":            sidecarMesh(),
		"chart/values.yaml": "app: {account: '${NAME}'}",
		"up.sh":             "kubectl label ns ${NAME} istio-injection=enabled\n",
	})
	settings := oneFile("c.yaml", "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: c}\ndata: {NAME: x}\n")
	release := mergeFiles(repository, oneFile("release.yaml", helmRelease("1.0.0", "labels: {istio.io/use-waypoint: '${NAME}'}")))
	runCommandCases(t, []commandCase{
		{"chart and script", commit(repository, settings), "diff a b", exitOK, "no changes"},
		{"HelmRelease", commit(release, settings), "diff a b", exitError, "release.yaml changed"},
	})
}

func TestValuesFileNamesItsOwnChart(t *testing.T) {
	const labeled = deploymentTemplate + "    metadata:\n      labels:\n        istio.io/dataplane-mode: ambient\n"
	charts := mergeFiles(mergeFiles(chartFiles("one", labeled), chartFiles("two", deploymentTemplate)),
		oneFile("m.yaml", sidecarMesh()))
	const values, diff = "app: {account: b}", "diff a b"
	runCommandCases(t, []commandCase{
		{"below a chart", commit(charts, oneFile("one/env/dev.yaml", values)), diff, exitError, "-f VALUES b/one"},
		{"elsewhere", commit(charts, oneFile("env/dev.yaml", values)), diff, exitError, "-f VALUES b/one"},
		{"below another chart", commit(charts, oneFile("two/values.yaml", "color: red")), diff + " -v", exitOK, "b/two/values.yaml"},
	})
}

func TestNextStepForSeveralCharts(t *testing.T) {
	files := mergeFiles(mergeFiles(chartFiles("one", policyAsHelmTemplate), chartFiles("two", policyAsHelmTemplate)),
		oneFile("other.yaml", serviceYAML("web/unrelated", "")))
	rendered := mergeFiles(files, oneFile("out.yaml", sidecarMesh()+policyYAML("deny", cartSelector+denyAdminSpec)))
	runCommandCases(t, []commandCase{
		{"the Service may be in a chart", files, "check ." + checkAdmin, exitError, "DEPENDS"},
		{"after the step", rendered, "check . --exclude templates" + checkAdmin, exitDenied, "shop/deny"},
	})

	t.Chdir(t.TempDir())
	for name, text := range files {
		testutil.WriteFile(t, name, text)
	}
	var out strings.Builder
	c := Command()
	c.SetArgs(strings.Fields("check ." + checkAdmin))
	c.SetOut(&out)
	c.SetErr(&out)
	if err := c.Execute(); err == nil {
		t.Error("check succeeded, want an indefinite result")
	}
	for _, want := range []string{"-f VALUES one", "-f VALUES two"} {
		if strings.Count(out.String(), want) != 1 {
			t.Errorf("check printed the following, want %q once:\n%s", want, &out)
		}
	}
}

func TestNextStepForServiceInChart(t *testing.T) {
	files := filesFromManifests(
		objectYAML("apps/v1", "Deployment", "debug", "", "template: {metadata: {labels: {app: debug}}}"),
		policyYAML("cart", cartSelector+onlyFront),
		policyYAML("board", "selector: {matchLabels: {app: board}}, rules: [{}]"))
	const check = "check . --source other/x --for "
	runCommandCases(t, []commandCase{
		{"Service", files, check + "Service/shop/cart -o json", exitError, "pass --for Pod/shop/app=cart"},
		{"after the step", files, check + "Pod/shop/app=cart", exitDenied, "shop/cart"},
	})
}

func TestMissingServiceNamesItsChart(t *testing.T) {
	const service = "apiVersion: v1\nkind: Service\nmetadata:\n  name: {{ .Values.name }}\n"
	other := filesFromManifests(serviceYAML("unrelated", ""))
	one := mergeFiles(other, chartFiles("one", service))
	for _, c := range []struct {
		name       string
		files      map[string]string
		wantSuffix string
	}{
		{"one chart", one, "name that namespace with -n"},
		{"no Service in the chart", mergeFiles(other, chartFiles("one", deploymentTemplate)), "unrelated?"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			for name, text := range c.files {
				testutil.WriteFile(t, name, text)
			}
			cmd := Command()
			cmd.SetArgs(strings.Fields("check ." + checkAdmin))
			cmd.SetOut(io.Discard)
			cmd.SetErr(io.Discard)
			if err := cmd.Execute(); err == nil || !strings.HasSuffix(err.Error(), c.wantSuffix) {
				t.Errorf("check returned %v, want an error that ends with %q", err, c.wantSuffix)
			}
		})
	}
}

func TestCheckShowsOnlyStepsThatItNeeds(t *testing.T) {
	const elsewhere = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n" +
		"metadata:\n  name: {{ .Values.name }}\n  namespace: web\nspec: {}\n"
	one := mergeFiles(filesFromManifests(sidecarMesh()), chartFiles("one", policyAsHelmTemplate))
	two := mergeFiles(one, chartFiles("two", elsewhere))
	const check = "check . -o json" + checkAdmin
	runCommandCases(t, []commandCase{
		{"needed", two, check, exitError, "one/templates/t.yaml is a Helm template"},
		{"not needed", two, check, exitError, "!two/templates/t.yaml is a Helm template"},
	})
}
