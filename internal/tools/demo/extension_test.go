package demo

import (
	"bytes"
	"net/http"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// TestWasmPluginEnablesExtension verifies that a WasmPlugin is enough to enable
// a compiled-in filter. The demo generates the Service that the plugin targets.
func TestWasmPluginEnablesExtension(t *testing.T) {
	o := testOptions(&bytes.Buffer{})
	o.Extensions = []extend.Extension{extend.Filter("tenant", func(c struct{ Header string }) extend.Hooks {
		return extend.Hooks{Request: func(r *extend.Request) *extend.Reply {
			if r.Header(c.Header) == "" {
				return &extend.Reply{Status: http.StatusPaymentRequired, Body: "which tenant? " + r.Client().Identity}
			}
			return nil
		}}
	})}
	d, _ := startWithManifests(t, o, map[string]string{"plugin.yaml": `
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: {name: tenant, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  phase: AUTHN
  url: oci://gowaypoint.invalid/tenant
  pluginConfig: {header: x-tenant}
`})
	for tenant, want := range map[string]int{"": http.StatusPaymentRequired, "a": http.StatusOK} {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet,
			"http://"+d.requestFrontend.addr()+"/", http.NoBody)
		testutil.NoError(t, err)
		r.Header.Set("X-Demo-To", "cart.shop")
		r.Header.Set("X-Tenant", tenant)
		resp, err := http.DefaultClient.Do(r)
		testutil.NoError(t, err)
		_ = resp.Body.Close()
		if resp.StatusCode != want {
			t.Errorf("tenant %q: %d, want %d", tenant, resp.StatusCode, want)
		}
	}
}

// TestRateLimitGuideExampleWorks verifies that the example in the rate limiting
// guide works as written.
func TestRateLimitGuideExampleWorks(t *testing.T) {
	page := testutil.ReadFile(t, repoRoot+"docs/guides/rate-limiting.md")
	_, example, _ := strings.Cut(page, "```yaml\n")
	example, _, _ = strings.Cut(example, "```")
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{"limits.yaml": example})
	checkout := func(user string) (status int, retryAfter string) {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost,
			"http://"+d.requestFrontend.addr()+"/checkout", http.NoBody)
		testutil.NoError(t, err)
		r.Header.Set("X-Demo-To", "cart.shop")
		r.Header.Set("X-User", user)
		resp, err := http.DefaultClient.Do(r)
		testutil.NoError(t, err)
		_ = resp.Body.Close()
		return resp.StatusCode, resp.Header.Get("Retry-After")
	}
	// The burst is 5, but on a slow machine the bucket refills during the loop.
	allowed := 0
	status, retryAfter := checkout("ann")
	for ; status == http.StatusOK && allowed < 20; status, retryAfter = checkout("ann") {
		allowed++
	}
	if allowed < 5 {
		t.Errorf("%d requests were allowed, want at least 5", allowed)
	}
	if status != http.StatusTooManyRequests {
		t.Errorf("status after %d allowed requests = %d, want 429", allowed, status)
	}
	if retryAfter == "" {
		t.Error("the last response has no Retry-After header, want one")
	}
	if status, _ := checkout("bob"); status != http.StatusOK {
		t.Errorf("status for another user = %d, want 200", status)
	}
}

func TestInvalidPluginConfigIsReported(t *testing.T) {
	var out bytes.Buffer
	startWithManifests(t, testOptions(&out), map[string]string{"limits.yaml": `
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: {name: limits, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  url: oci://gowaypoint.invalid/ratelimit
  failStrategy: FAIL_OPEN
  pluginConfig: {limits: [{rate: fast}]}
`})
	if want := `warning: WasmPlugin "shop.limits": pluginConfig: limits[0].rate: invalid value "fast"`; !strings.Contains(out.String(), want) {
		t.Errorf("the demo printed %q, want %q", out.String(), want)
	}
}

func TestInvalidPluginEditDoesNotUndoReload(t *testing.T) {
	const plugin = `
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: {name: limits, namespace: default}
spec:
  targetRefs: [{kind: Service, group: "", name: helloworld}]
  url: oci://gowaypoint.invalid/ratelimit
  pluginConfig: {limits: [{rate: 999/s}]}
`
	const policy = `---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: closed, namespace: default}
spec:
  targetRefs: [{kind: Service, group: "", name: helloworld}]
  action: DENY
  rules: [{to: [{operation: {paths: [/hello]}}]}]
`
	for name, edit := range map[string]*strings.Replacer{
		"fails at once": strings.NewReplacer("999/s", "fast"),
		// Without FAIL_OPEN, a missing module would not keep its previous version.
		"fails later": strings.NewReplacer("oci://gowaypoint.invalid/ratelimit", "file://"+t.TempDir()+"/missing.wasm\n  failStrategy: FAIL_OPEN"),
	} {
		t.Run(name, func(t *testing.T) {
			var out bytes.Buffer
			d, _ := startWithManifests(t, testOptions(&out), map[string]string{"plugin.yaml": plugin})
			own := []manifests.File{{Name: "plugin.yaml", Data: []byte(edit.Replace(plugin) + policy)}}
			files, _ := manifests.AddDefaultManifests(own, mustDefaultManifests(t), manifests.Waypoint{})
			testutil.NoError(t, d.applyManifests(t.Context(), files))
			if status, body := sendRequest(t, d, "GET", "/hello", nil); status != http.StatusForbidden {
				t.Errorf("response under the new policy = %d %s, want 403", status, body)
			}
			const want = "warning: an invalid extension keeps its previous version"
			testutil.WaitFor(t, "the warning", func() bool {
				d.warnAboutPlugins()
				return strings.Contains(out.String(), want)
			})
			d.warnAboutPlugins()
			if n := strings.Count(out.String(), want); n != 1 {
				t.Errorf("the demo printed %d warnings, want 1:\n%s", n, out.String())
			}
		})
	}
}
