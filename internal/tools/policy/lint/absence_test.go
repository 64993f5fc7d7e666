package lint_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// TestOnlyFindingsAboutAbsencesAreNotes covers the lint rules that can rest either
// on an absence or on something that the input has.
func TestOnlyFindingsAboutAbsencesAreNotes(t *testing.T) {
	const (
		policy = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: p, namespace: shop}, " +
			"spec: {targetRefs: [{kind: Service, name: cart}]}}"
		pod = "{apiVersion: v1, kind: Pod, metadata: {name: cart, namespace: shop, labels: {app: cart}}, spec: {}}"
	)
	namespace := func(labels string) string {
		return "{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {" + labels + "}}}"
	}
	service := func(labels string) string {
		return "{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop, labels: {" + labels + "}}, " +
			"spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}}"
	}
	gateway := func(class string) string {
		return "{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: g, namespace: shop}, " +
			"spec: {gatewayClassName: " + class + "}}"
	}
	ambient := namespace("istio.io/dataplane-mode: ambient")
	for name, c := range map[string]struct {
		objects []string
		rule    string
		want    lint.Severity
	}{
		"no label":       {[]string{ambient, service(""), gateway("istio-waypoint")}, "target-without-waypoint", lint.Info},
		"sidecars":       {[]string{namespace("istio-injection: enabled"), service("")}, "target-without-waypoint", lint.Error},
		"no Gateway":     {[]string{ambient, service("istio.io/use-waypoint: other"), gateway("istio-waypoint")}, "waypoint-missing", lint.Info},
		"not a waypoint": {[]string{ambient, service("istio.io/use-waypoint: g"), gateway("istio")}, "waypoint-missing", lint.Error},
	} {
		found := lintManifest(t, "in.yaml", "---\n"+strings.Join(append(c.objects, policy, pod), "\n---\n"))
		i := slices.IndexFunc(found, func(f lint.Finding) bool { return f.RuleID == c.rule })
		if i < 0 || found[i].Severity != c.want {
			t.Errorf("%s: findings = %v, want %s with severity %s", name, found, c.rule, c.want)
			continue
		}
		if n := strings.Count(found[i].Hint, "--cluster"); c.want == lint.Info && n != 1 {
			t.Errorf("%s: hint = %q, want it to mention --cluster once", name, found[i].Hint)
		}
	}
}
