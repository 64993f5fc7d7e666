package demo

import (
	"bytes"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// TestDocumentedMistakeInRoute follows the manual's example of a typo in a route. A
// test in e2e/fake checks the example's message.
func TestDocumentedMistakeInRoute(t *testing.T) {
	page := testutil.ReadFile(t, repoRoot+"docs/concepts/unsupported-configuration.md")
	_, valid, _ := strings.Cut(page, "```yaml\n")
	valid, _, _ = strings.Cut(valid, "```")
	invalid := strings.Replace(valid, `"20"`, `"50%"`, 1)
	allow := func(methods string) string {
		return `---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: methods, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  rules: [{to: [{operation: {methods: [` + methods + `]}}]}]
`
	}
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{"shop.yaml": valid + allow("GET, PUT")})
	// Unlike the demo's reload, publish does not roll back an invalid edit.
	publish := func(text string) {
		t.Helper()
		file := filepath.Join(t.TempDir(), "shop.yaml")
		testutil.WriteFile(t, file, text)
		options := d.opts
		options.ManifestPaths = []string{file}
		files, _, err := readManifests(options)
		testutil.NoError(t, err)
		mesh, err := manifests.Load(files)
		testutil.NoError(t, err)
		testutil.NoError(t, d.publishMesh(mesh))
	}
	await := func(method, path string, wantStatus int, wantBody string) {
		t.Helper()
		testutil.Eventually(t, "the response to "+method+" "+path, func() error {
			status, body := sendRequest(t, d, method, path, map[string]string{"x-demo-to": "cart.shop"})
			if status != wantStatus || !strings.Contains(body, wantBody) {
				return fmt.Errorf("got %d %q, want %d and %q", status, body, wantStatus, wantBody)
			}
			return nil
		})
	}

	publish(invalid + allow("GET, POST"))
	await("POST", "/other", http.StatusOK, "")
	await("GET", "/sale", http.StatusOK, "X-Discount: 20")
	await("PUT", "/sale", http.StatusForbidden, "")
	await("POST", "/sale", http.StatusForbidden, "")

	publish(strings.Replace(valid, `"20"`, `"50%%"`, 1) + allow("GET, POST"))
	await("POST", "/sale", http.StatusOK, "X-Discount: 50%\n")

	// Like a new pod, the proxy has no earlier version of a port that it has not seen.
	publish(strings.ReplaceAll(invalid, "port: 80", "port: 81") + allow("GET"))
	await("GET", "/sale", http.StatusInternalServerError, "")
	await("GET", "/other", http.StatusOK, "")
}
