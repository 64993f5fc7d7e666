package demo

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// sendRequest sends an HTTP request to the demo's listener and returns the
// response's status and body. It does not follow redirects.
func sendRequest(
	t *testing.T, d *runningDemo, method, path string, header map[string]string,
) (status int, body string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), method, "http://"+d.requestFrontend.addr()+path, http.NoBody)
	testutil.NoError(t, err)
	for name, value := range header {
		r.Header.Set(name, value)
	}
	client := http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	resp, err := client.Do(r)
	testutil.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	b, err := io.ReadAll(resp.Body)
	testutil.NoError(t, err)
	return resp.StatusCode, string(b)
}

func startWithManifests(t *testing.T, o Options, files map[string]string) (d *runningDemo, notes []string) {
	t.Helper()
	dir := t.TempDir()
	o.ManifestPaths = []string{dir}
	for name, text := range files {
		name = filepath.Join(dir, name)
		testutil.WriteFile(t, name, text)
	}
	if len(files) == 0 {
		o.ManifestPaths = nil
	}
	all, notes, err := readManifests(o)
	testutil.NoError(t, err)
	if d, err = startEnvironment(t.Context(), o, all); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(d.Close)
	return d, notes
}

// TestPolicyGeneratesServiceAndClient verifies that a single policy is
// sufficient input, because the demo generates the Service and the client that
// it refers to.
func TestPolicyGeneratesServiceAndClient(t *testing.T) {
	d, notes := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{"security/policy.yaml": `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  rules: [{from: [{source: {principals: [cluster.local/ns/web/sa/front]}}], to: [{operation: {methods: [GET]}}]}]
`})
	for _, want := range []string{"Service shop/cart, port 80", "ServiceAccount web/front"} {
		if !strings.Contains(strings.Join(notes, "\n"), want) {
			t.Errorf("notes = %q, want them to contain %q", notes, want)
		}
	}
	for _, c := range []struct {
		method, as string
		want       int
	}{{"GET", "front", 200}, {"POST", "front", 403}, {"GET", "curl", 403}} {
		if got, body := sendRequest(t, d, c.method, "/", map[string]string{"x-demo-as": c.as}); got != c.want {
			t.Errorf("%s as %s: %d %s, want %d", c.method, c.as, got, body, c.want)
		}
	}
}

// TestClaimsHeaderSignsJWT verifies that the waypoint accepts the tokens that
// the demo signs, regardless of the issuer that the RequestAuthentication
// names.
func TestClaimsHeaderSignsJWT(t *testing.T) {
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{"policy.yaml": `
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: users}
spec:
  targetRefs: [{kind: Service, group: "", name: helloworld}]
  jwtRules: [{issuer: https://accounts.example, jwksUri: https://accounts.example/keys, audiences: [shop]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: admins}
spec:
  targetRefs: [{kind: Service, group: "", name: helloworld}]
  rules: [{when: [{key: "request.auth.claims[role]", values: [admin]}]}]
`})
	for claims, want := range map[string]int{
		`{"role":"admin"}`: 200, `{"role":"guest"}`: 403, `{"role":"admin","aud":"other"}`: 403, "": 403,
	} {
		header := map[string]string{"x-demo-to": "helloworld"}
		if claims != "" {
			header["x-demo-claims"] = claims
		}
		if got, body := sendRequest(t, d, "GET", "/hello", header); got != want {
			t.Errorf("claims %s: response = %d %s, want %d", claims, got, body, want)
		}
	}
}

func TestRequestsReachUserProvidedBackend(t *testing.T) {
	mine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "mine")
	}))
	defer mine.Close()
	o := testOptions(&bytes.Buffer{})
	o.Backends = map[string]string{"helloworld": strings.TrimPrefix(mine.URL, "http://")}
	d, _ := startWithManifests(t, o, map[string]string{"service.yaml": `
apiVersion: v1
kind: Service
metadata: {name: wrong}
spec: {selector: {app: helloworld}, ports: [{name: http, port: 80, targetPort: 81}]}
`})
	status, body := sendRequest(t, d, "GET", "/", map[string]string{"x-demo-to": "helloworld"})
	if status != 200 || body != "mine" {
		t.Errorf("GET / = %d %s, want 200 mine", status, body)
	}
	if status, body := sendRequest(t, d, "GET", "/", map[string]string{"x-demo-to": "wrong"}); status != 503 {
		t.Errorf("a targetPort that no container has: %d %s, want 503 as in a cluster", status, body)
	}
}

// TestConflictingSubdirectoryIsIgnored verifies that the demo ignores
// subdirectories if their manifests cause an error, because they may be
// unrelated to the demo.
func TestConflictingSubdirectoryIsIgnored(t *testing.T) {
	dir := t.TempDir()
	testutil.NoError(t, WriteDefaultManifests(dir))
	if err := WriteDefaultManifests(dir); err == nil {
		t.Error("WriteDefaultManifests() over existing files succeeded, want an error")
	}
	testutil.NoError(t, os.Mkdir(filepath.Join(dir, "old"), 0o750))
	// Written by WriteDefaultManifests above.
	text, err := os.ReadFile(filepath.Join(dir, "mesh.yaml"))
	testutil.NoError(t, err)
	if err := os.WriteFile(filepath.Join(dir, "old", "mesh.yaml"), bytes.ReplaceAll(text, []byte("5000"), []byte("80")),
		0o600); err != nil {
		t.Fatal(err)
	}
	files, notes, err := readManifests(Options{ManifestPaths: []string{dir}})
	testutil.NoError(t, err)
	if len(files) != 2 {
		t.Errorf("readManifests() returned %d files, want 2", len(files))
	}
	if want := "is defined more than once"; len(notes) == 0 || !strings.Contains(notes[0], want) {
		t.Errorf("notes = %q, want the first to contain %q", notes, want)
	}
}

// TestVirtualServiceRoutesToSubsets verifies that a VirtualService can route to
// the built-in Services, and that its subsets select the right pods.
func TestVirtualServiceRoutesToSubsets(t *testing.T) {
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{"routes.yaml": `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: versions}
spec: {host: helloworld, subsets: [{name: old, labels: {version: v1}}, {name: new, labels: {version: v2}}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: canary}
spec:
  hosts: [helloworld]
  http:
  - {match: [{uri: {prefix: /broken}}], fault: {abort: {httpStatus: 418, percentage: {value: 100}}}, route: [{destination: {host: helloworld}}]}
  - {match: [{uri: {exact: /old}}], redirect: {uri: /hello}}
  - {match: [{uri: {exact: /said}}], directResponse: {status: 200, body: {string: said}}}
  - {match: [{uri: {prefix: /api/}}], rewrite: {uri: /v2/}, route: [{destination: {host: helloworld, subset: new}}]}
  - {match: [{headers: {x-canary: {exact: "yes"}}}], route: [{destination: {host: helloworld.default.svc.cluster.local, subset: new}}]}
  - {route: [{destination: {host: helloworld, subset: old}}]}
`})
	for _, c := range []struct {
		path, canary string
		status       int
		want         string
	}{
		{"/hello", "", 200, "version: v1"}, {"/hello", "yes", 200, "version: v2"}, {"/api/x", "", 200, "GET /v2/x"},
		{"/said", "", 200, "said"},
		{"/broken/x", "", 418, "fault filter abort"}, {"/old", "", 301, ""},
	} {
		for range 3 { // repeat to rule out lucky load balancing
			status, body := sendRequest(t, d, "GET", c.path,
				map[string]string{"x-demo-to": "helloworld", "x-canary": c.canary})
			if status != c.status || !strings.Contains(body, c.want) {
				t.Errorf("%s, canary %q: %d %s; want %d %s", c.path, c.canary, status, body, c.status, c.want)
			}
		}
	}
}

// TestTLSPortIsProxiedAsTCP verifies that the waypoint treats a TLS port as
// opaque TCP and enforces identity-based policies on it.
func TestTLSPortIsProxiedAsTCP(t *testing.T) {
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{"service.yaml": `
apiVersion: v1
kind: Service
metadata: {name: secure}
spec: {selector: {app: helloworld}, ports: [{name: https, port: 443, targetPort: 5000}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: admin-only}
spec:
  targetRefs: [{kind: Service, group: "", name: secure}]
  rules: [{from: [{source: {principals: [cluster.local/ns/default/sa/admin]}}]}]
`})
	status, body := sendRequest(t, d, "GET", "/hello", map[string]string{"x-demo-as": "admin"})
	if status != 200 || !strings.Contains(body, "Hello version") {
		t.Errorf(`GET /hello as admin = %d %s, want 200 with "Hello version"`, status, body)
	}
	// A denied connection yields no response.
	if status, body := sendRequest(t, d, "GET", "/hello", nil); status != 502 {
		t.Errorf("GET /hello = %d %s, want 502", status, body)
	}
}

// TestMultipleManifestPaths verifies that repeated -f flags accumulate, even if
// two files have the same name, and that a file covered by two paths is read
// once.
func TestMultipleManifestPaths(t *testing.T) {
	dirs := []string{t.TempDir(), t.TempDir()}
	for i, name := range []string{"first", "second"} {
		policy := "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: " + name + "}\n" +
			"spec: {targetRefs: [{kind: Service, group: \"\", name: helloworld}], rules: [{}]}\n"
		testutil.WriteFile(t, filepath.Join(dirs[i], "policy.yaml"), policy)
	}
	files, _, err := readManifests(Options{
		ManifestPaths: []string{filepath.Join(dirs[0], "policy.yaml"), dirs[1], dirs[0]},
	})
	testutil.NoError(t, err)
	mesh, err := manifests.Load(files)
	testutil.NoError(t, err)
	var names []string
	for _, p := range mesh.Policies {
		names = append(names, p.Name)
	}
	if got := strings.Join(names, " "); got != "first second" {
		t.Errorf("got policies %q, want first and second", got)
	}
}
