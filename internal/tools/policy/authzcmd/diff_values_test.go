package authzcmd

import (
	"strings"
	"testing"
)

func TestDiffOfValuesFile(t *testing.T) {
	const (
		application = "ingress:\n  host: login.old.example\njob:\n  enabled: true\n  annotations:\n    sidecar.istio.io/inject: \"false\"\n"
		withPolicy  = "ingress:\n  host: login.old.example\nistio:\n  authorizationPolicy:\n    enabled: true\n"
		forChart    = "ingress:\n  host: login.old.example\nmesh:\n  enabled: true\npodLabels:\n  istio.io/rev: stable\n"
		template    = "apiVersion: v1\nkind: Namespace\nmetadata:\n  name: shop\n  labels:\n" +
			"    {{- if .Values.mesh.enabled }}\n    istio.io/dataplane-mode: ambient\n    {{- end }}\n"
	)
	for _, c := range []struct {
		name, values, old, replacement string
		hasChart                       bool
		want                           int
	}{
		{name: "host name", values: application, old: "login.old", replacement: "login.new", want: exitOK},
		{name: "the mention", values: application, old: `"false"`, replacement: `"true"`, want: exitError},
		{name: "a switch beside the mention", values: application, old: "enabled: true", replacement: "enabled: false", want: exitError},
		{name: "a policy's switch", values: withPolicy, old: "enabled: true", replacement: "enabled: false", want: exitError},
		{name: "a local chart's switch", values: forChart, old: "enabled: true", replacement: "enabled: false", hasChart: true, want: exitError},
	} {
		files := func(values string, hasKustomization bool) tree {
			all := tree{"policy.yaml": policyYAML("read", cartTargetRef+", rules: [{}]"), "login/values.yaml": values}
			if hasKustomization {
				all["kustomization.yaml"] = "resources: [policy.yaml]"
			}
			if c.hasChart {
				all["login/Chart.yaml"] = "{apiVersion: v2, name: login, version: 1.0.0}"
				all["login/templates/namespace.yaml"] = template
			}
			return all
		}
		edited := strings.Replace(c.values, c.old, c.replacement, 1)
		for _, hasKustomization := range []bool{false, true} {
			report, code := diffTrees(t, files(c.values, hasKustomization), files(edited, hasKustomization))
			if code != c.want {
				t.Errorf("%s, with a kustomization = %t: exit code = %d, want %d:\n%s", c.name, hasKustomization, code, c.want, report)
			}
		}
	}
}
