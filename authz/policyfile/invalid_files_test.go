package policyfile_test

import (
	"strings"
	"testing"
	"testing/fstest"

	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestTemplatesAndInvalidFilesAreErrors verifies that Load fails on files that
// the command-line tools skip in a repository, such as templates. Skipping such
// a file could allow a request that it would have denied.
func TestTemplatesAndInvalidFilesAreErrors(t *testing.T) {
	policy := func(name, spec string) string {
		return "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: " + name +
			", namespace: shop}\nspec: " + spec + "\n"
	}
	load := func(other string) error {
		files := fstest.MapFS{
			"a.yaml": {Data: []byte("#@ if a comment looks like ytt\n" + policy("a", "{rules: [{}]}"))},
			"b.yaml": {Data: []byte(other)},
		}
		_, err := policyfile.Options{FS: files}.Load(".")
		return err
	}
	deny := func(path string) string {
		return policy("b", "{action: DENY, rules: [{to: [{operation: {paths: ["+path+"]}}]}]}")
	}
	testutil.NoError(t, load(deny("/admin")))
	for name, other := range map[string]string{
		"a variable in a DENY":     deny(`/admin, "${PREFIX}/admin"`),
		"a Helm template of one":   "{{- if .Values.deny }}\n" + deny("/admin") + "{{- end }}\n",
		"a Service with a mistake": "apiVersion: v1\nkind: Service\nmetadata: {name: b}\nspec: {typo: 1}\n",
	} {
		if err := load(other); err == nil || !strings.Contains(err.Error(), "b.yaml") {
			t.Errorf("%s: Load() error = %v, want one that names b.yaml", name, err)
		}
	}
}

// TestPoliciesAreNotDroppedSilently covers input that would otherwise allow what
// one of its policies denies.
func TestPoliciesAreNotDroppedSilently(t *testing.T) {
	const header = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n"
	const allow = header + "metadata: {name: all, namespace: shop}\nspec: {rules: [{}]}\n"
	const deny = header + "metadata: {name: deny, namespace: base}\nspec: {action: DENY, rules: [{}]}\n"
	const inline = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: d}, spec: {}}"
	load := func(name, text string) error {
		files := fstest.MapFS{
			"app/allow.yaml":             {Data: []byte(allow)},
			"app/other.yaml":             {Data: []byte(deny)},
			"app/" + name:                {Data: []byte(text)},
			"policy/kustomization.yaml":  {Data: []byte("resources: [deny.yaml]")},
			"policy/deny.yaml":           {Data: []byte(deny)},
			"service/kustomization.yaml": {Data: []byte("resources: [cart.yaml]")},
			"service/cart.yaml":          {Data: []byte("kind: Service")},
		}
		_, err := policyfile.Options{FS: files, For: "Service/shop/cart"}.Load("app")
		return err
	}
	for _, c := range []struct{ name, text, want string }{
		{"deny.yaml", header + "metadata: {name: deny}\nspec: {action: DENY, rules: [{}]}\n", "no namespace"},
		{"deny.YAML", deny, "lower case"},
		{"array.yaml", "[" + inline + "]", "inside another document"},
		{"lists.yaml", "{apiVersion: v1, kind: List, items: [{apiVersion: v1, kind: List, items: [" + inline + "]}]}", "inside"},
		{"template.yaml", "{apiVersion: template.openshift.io/v1, kind: Template, objects: [" + inline + "]}", "inside"},
		{"kustomization.yaml", "patches:\n- target: {kind: AuthorizationPolicy}\n  patch: x\n", "may patch"},
		{"kustomization.yaml", "patches: [{target: {name: all}, patch: x}]", "may patch"},
		{"kustomization.yml", "replacements: [{targets: [{select: {kind: '.*Policy'}}]}]", "may patch"},
		{"kustomization.yaml", "helmCharts: [{name: policies}]", "may add"},
		{"kustomization.yaml", "resources: [../policy]", "policy/deny.yaml: the file has policies"},
		{"kustomization.yaml", "resources: ['https://example.org/deny.yaml']", "not available"},
		{"Kustomization", "{namespace: shop, resources: [other.yaml]}", "moves AuthorizationPolicy deny"},
	} {
		err := load(c.name, c.text)
		if err == nil {
			t.Errorf("%s: Load() succeeded, want an error with %q", c.text, c.want)
			continue
		}
		for _, want := range []string{c.name, c.want} {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: Load() error = %q, want it to contain %q", c.text, err.Error(), want)
			}
		}
	}
	const harmless = "{namespace: shop, resources: [allow.yaml, ../service], patches: [{target: {kind: Service}, patch: x}]}"
	if err := load("kustomization.yaml", harmless); err != nil {
		t.Errorf("Load() with a kustomization that leaves the policies alone: %v", err)
	}
}
