package kustomize

import (
	"log"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func writeTempFiles(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		name = filepath.Join(dir, name)
		testutil.WriteFile(t, name, text)
	}
	return dir
}

const policyYAML = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read}
spec: {rules: [{to: [{operation: {methods: [GET]}}]}]}
`

func TestBuild(t *testing.T) {
	dir := writeTempFiles(t, map[string]string{
		"base/policy.yaml": policyYAML, "base/kustomization.yaml": "resources: [policy.yaml]",
		"prod/kustomization.yaml": "namespace: shop\nnamePrefix: prod-\nresources: [../base]",
	})
	out, err := Build(filepath.Join(dir, "prod"))
	testutil.NoError(t, err)
	for _, want := range []string{"name: prod-read", "namespace: shop"} {
		if !strings.Contains(string(out), want) {
			t.Errorf("built manifest does not contain %q:\n%s", want, string(out))
		}
	}
}

func TestBuildReturnsPanicAsError(t *testing.T) {
	dir := writeTempFiles(t, map[string]string{
		"policy.yaml":        policyYAML,
		"kustomization.yaml": "resources: [policy.yaml]\nreplacements: [{source: {name: read}, targets: [null]}]",
	})
	if out, err := Build(dir); err == nil {
		t.Errorf("Build() = %q, want an error", out)
	}
}

// TestBuildRejectsRemoteReferences verifies that Build fetches no URL,
// regardless of which field of an included kustomization contains it.
func TestBuildRejectsRemoteReferences(t *testing.T) {
	const address = "https://gowaypoint.invalid/policy.yaml"
	for _, text := range []string{
		"resources: [" + address + "]",
		"patches: [{path: '" + address + "'}]",
		"patchesStrategicMerge: ['" + address + "']",
		"patchesJson6902: [{path: '" + address + "', target: {kind: Service, name: a}}]",
		"replacements: [{path: '" + address + "'}]",
		"configMapGenerator: [{name: a, files: ['key=" + address + "']}]",
		"secretGenerator: [{name: a, envs: ['" + address + "']}]",
		"configMapGenerator: [{name: a, env: '" + address + "'}]",
		"openapi: {path: '" + address + "'}",
	} {
		dir := writeTempFiles(t, map[string]string{
			"base/kustomization.yaml": text, "prod/kustomization.yaml": "resources: [../base]",
		})
		_, err := Build(filepath.Join(dir, "prod"))
		if err == nil || !strings.Contains(err.Error(), address+", which is not available locally") {
			t.Errorf(`Build() of %q: error = %v, want "not available locally"`, text, err)
		}
	}
}

func TestBuildLogsNothing(t *testing.T) {
	dir := writeTempFiles(t, map[string]string{
		"policy.yaml": policyYAML,
		"kustomization.yaml": "resources: [policy.yaml]\n" +
			"vars: [{name: UNUSED, objref: {apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, name: read}}]",
	})
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	if _, err := Build(dir); err != nil || logged.Len() > 0 {
		t.Errorf("Build returned %v and logged %q, want neither", err, &logged)
	}
}
