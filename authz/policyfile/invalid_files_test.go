package policyfile_test

import (
	"strings"
	"testing"
	"testing/fstest"

	"github.com/gowaypoint/gowaypoint/authz/policyfile"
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
	if err := load(deny("/admin")); err != nil {
		t.Fatal(err)
	}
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
	for name, text := range map[string]string{
		"deny.yaml":          header + "metadata: {name: deny}\nspec: {action: DENY, rules: [{}]}\n",
		"kustomization.yaml": "patches:\n- target: {kind: AuthorizationPolicy}\n  patch: x\n",
	} {
		files := fstest.MapFS{"allow.yaml": {Data: []byte(allow)}, name: {Data: []byte(text)}}
		_, err := policyfile.Options{FS: files, For: "Service/shop/cart"}.Load(".")
		if err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("Load() error = %v, want one that names %s", err, name)
		}
	}
}
