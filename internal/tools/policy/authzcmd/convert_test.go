package authzcmd

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/x/decompile"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// mustRunAuthz runs "waypoint authz" with args and returns its standard output.
// It fails the test if the command fails.
func mustRunAuthz(t *testing.T, stdin []byte, args ...string) []byte {
	t.Helper()
	root := &cobra.Command{Use: "waypoint", SilenceUsage: true, SilenceErrors: true}
	root.AddCommand(Command())
	var out, notes bytes.Buffer
	root.SetIn(bytes.NewReader(stdin))
	root.SetOut(&out)
	root.SetErr(&notes)
	root.SetArgs(append([]string{"authz"}, args...))
	if err := root.Execute(); err != nil {
		t.Fatalf("authz %v failed: %v\n%s", args, err, notes.Bytes())
	}
	return out.Bytes()
}

// TestConvertRoundTripsIstiodConfig converts a waypoint's listeners to policies
// and then to filters, and verifies that another round trip yields the same
// filters. The listeners are real istiod output from the test data of another
// package.
func TestConvertRoundTripsIstiodConfig(t *testing.T) {
	const file = "../../../../waypoint/config/testdata/lds.json"
	set, err := manifest.Load([]string{file}, manifest.Options{})
	testutil.NoError(t, err)
	policies := 0
	for i := range set.FilterChains {
		for _, p := range decompile.RecoverPolicies(rbacFilters(&set.FilterChains[i])) {
			policies++
			if p.FailureReason != "" {
				t.Errorf("%s: %s: failed to recover policy %s/%s: %s",
					file, &set.FilterChains[i], p.Namespace, p.Name, p.FailureReason)
			}
		}
	}
	if policies == 0 {
		t.Errorf("%s has no policies, want at least one", file)
	}
	firstPolicies := mustRunAuthz(t, nil, "convert", "-f", file)
	filters := mustRunAuthz(t, firstPolicies, "convert", "-f", "-")
	recoveredYAML := mustRunAuthz(t, filters, "convert", "-f", "-")
	if again := mustRunAuthz(t, recoveredYAML, "convert", "-f", "-"); !bytes.Equal(again, filters) {
		t.Errorf("%s: filters after a round trip:\n%s\nwant\n%s", file, again, filters)
	}
}

func parseManifests(t *testing.T, text string) *manifest.Set {
	t.Helper()
	set, err := manifest.Read([]manifest.SourceFile{{Name: "policy.yaml", Data: []byte(text)}}, manifest.Options{})
	testutil.NoError(t, err)
	return set
}

// TestConvertRecoversSidecarPolicies verifies that "authz convert" turns a
// sidecar's Envoy filters back into policies with a pod selector. If the same
// command generated the filters, the selector must have the original labels. A
// real config_dump does not record labels, so its selector must be a
// placeholder.
func TestConvertRecoversSidecarPolicies(t *testing.T) {
	file := filepath.Join(t.TempDir(), "mesh.yaml")
	err := os.WriteFile(file, []byte(`apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {istio-injection: enabled}}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read, namespace: shop}
spec:
  selector: {matchLabels: {app: cart}}
  rules: [{to: [{operation: {methods: [GET]}}]}]
`), 0o600)
	testutil.NoError(t, err)
	filters := mustRunAuthz(t, nil, "convert", "-f", file)
	recoveredYAML := string(mustRunAuthz(t, filters, "convert", "-f", "-"))
	if !strings.Contains(recoveredYAML,
		"selector:\n    matchLabels:\n      app: cart\n") || strings.Contains(recoveredYAML, "targetRefs") {
		t.Errorf("convert printed:\n%s\nwant a selector for app: cart and no targetRefs", recoveredYAML)
	}
	dump := `[{"name": "virtualInbound", "filter_chains": ` +
		strings.ReplaceAll(string(filters), "Pod/shop/app=cart", "0.0.0.0_80") + `}]`
	if recoveredYAML := string(mustRunAuthz(t, []byte(dump), "convert", "-f", "-")); !strings.Contains(recoveredYAML,
		"<label of the pods>") {
		t.Errorf("convert printed:\n%s\nwant the placeholder <label of the pods>", recoveredYAML)
	}
}
