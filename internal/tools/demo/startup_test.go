package demo

import (
	"bytes"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// TestRequestDuringStartupWaits verifies that a request that arrives while the
// demo starts waits for its response and does not disturb later requests.
func TestRequestDuringStartupWaits(t *testing.T) {
	o := testOptions(&bytes.Buffer{})
	o.ListenAddr = testutil.UnusedAddress(t)
	files, _, err := readManifests(Options{})
	testutil.NoError(t, err)
	for range testutil.Scaled(5) {
		responded := make(chan error, 1)
		go func() {
			for end := time.Now().Add(testutil.WaitLimit); ; {
				resp, err := http.Get("http://" + o.ListenAddr + "/hello")
				if err == nil {
					_ = resp.Body.Close()
					if resp.StatusCode != http.StatusOK {
						err = fmt.Errorf("the first answer is %s", resp.Status)
					}
					responded <- err
					return
				}
				if time.Now().After(end) { // until then, retry until the demo listens
					responded <- err
					return
				}
			}
		}()
		d, err := startEnvironment(t.Context(), o, files)
		testutil.NoError(t, err)
		seen := d.requestLog.subscribeToCompletedRequests()
		if err := <-responded; err != nil {
			t.Error(err)
		}
		sendRequest(t, d, "GET", "/hello", nil)
		if explanation := (<-seen).explain(); !strings.Contains(explanation, "allowed: ") {
			t.Errorf(`explanation = %q, want it to contain "allowed: "`, explanation)
		}
		d.Close()
	}
}

// TestBannerExamplesForClusterManifests verifies that the demo accepts
// manifests written for a real cluster, and that the example requests in its
// banner get the advertised responses.
func TestBannerExamplesForClusterManifests(t *testing.T) {
	// The tutorial binds its waypoint with kubectl, so the demo supplies its own.
	started := map[string]string{}
	for _, name := range []string{"shop.yaml", "policy.yaml"} {
		started[name] = testutil.ReadFile(t, repoRoot+"docs/examples/"+name)
	}
	for name, c := range map[string]struct {
		files map[string]string
		want  []string // patterns that the banner must match
	}{
		"the demo's own": {
			nil, []string{
				"allowed +curl http", "denied +curl -X POST http",
				"as another service account +curl -H 'x-demo-as: default/admin'",
			},
		},
		"docs/getting-started/kubernetes.md": {
			started, []string{"service +cart.shop", "allowed +curl http", "denied +curl -X POST"},
		},
		"its Service alone": {
			map[string]string{"shop.yaml": started["shop.yaml"]}, []string{"service +cart.shop"},
		},
		"a policy for a Gateway by its name": {map[string]string{"gateway.yaml": `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: writers, namespace: shop}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: edge}]
  rules: [{from: [{source: {principals: [cluster.local/ns/web/sa/front]}}], to: [{operation: {methods: [PUT], paths: [/orders/*]}}]}]
`}, []string{"waypoint shop/edge is ready", "allowed +curl -X PUT -H 'x-demo-as: web/front'"}},
		"what kubectl get prints": {map[string]string{"all.json": `{"apiVersion": "v1", "kind": "List", "items": [
  {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings", "namespace": "shop"}, "data": {"a": "b"}},
  {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db", "namespace": "shop", "generation": 1}, "spec": {"serviceName": "db", "replicas": 1,
    "selector": {"matchLabels": {"app": "db"}}, "template": {"metadata": {"labels": {"app": "db"}}, "spec": {"initContainers": [], "containers": [{"name": "db", "image": "x"}]}}}, "status": {}},
  {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "db", "namespace": "shop", "labels": {"istio.io/use-waypoint": "waypoint"}},
    "spec": {"type": "NodePort", "clusterIP": "10.96.3.4", "clusterIPs": ["10.96.3.4"], "selector": {"app": "db"}, "ports": [{"name": "http", "port": 80, "nodePort": 30080}, {"name": "dns", "port": 53, "protocol": "UDP"}]}}]}`},
			[]string{"service +db.shop +10.96.3.4 :80 ", "allowed +curl http"}},
		"a mesh with a route": {map[string]string{"route.yaml": `
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: api, namespace: shop}
spec:
  parentRefs: [{group: "", kind: Service, name: cart}]
  rules: [{matches: [{path: {type: PathPrefix, value: /api}}], backendRefs: [{name: cart, port: 80}]}]
`}, []string{"allowed +curl http://[^ ]*/api"}},
	} {
		t.Run(name, func(t *testing.T) {
			d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), c.files)
			var out bytes.Buffer
			d.printBanner(&out)
			for _, want := range c.want {
				if !regexp.MustCompile(want).MatchString(out.String()) {
					t.Errorf("the banner does not match %q", want)
				}
			}
			requests := 0
			for _, m := range regexp.MustCompile(`(?m)^ {11}(\w.*?) +curl (.*)$`).FindAllStringSubmatch(out.String(),
				-1) {
				requests++
				want := http.StatusOK
				if m[1] == "denied" {
					want = http.StatusForbidden
				}
				method, path, header := parseCurlArgs(m[2], d.requestFrontend.addr())
				if got, body := sendRequest(t, d, method, path, header); got != want {
					t.Errorf("curl %s: %d %s, want %d", m[2], got, body, want)
				}
			}
			if requests == 0 || t.Failed() {
				t.Errorf("the banner has %d example requests, want at least one and no failure:\n%s",
					requests, out.String())
			}
		})
	}
}

// parseCurlArgs parses the arguments of a curl command that sends a request to
// address.
func parseCurlArgs(line, address string) (method, path string, header map[string]string) {
	method = http.MethodGet
	header = map[string]string{}
	words := regexp.MustCompile(`'[^']*'|\S+`).FindAllString(line, -1)
	for i := 0; i < len(words); i++ {
		word := strings.Trim(words[i], "'")
		switch word {
		case "-X":
			i++
			method = words[i]
		case "-H":
			i++
			name, value, _ := strings.Cut(strings.Trim(words[i], "'"), ": ")
			header[name] = value
		default:
			path = strings.TrimPrefix(word, "http://"+address)
		}
	}
	return method, path, header
}

// TestDefaultDestinationPrefersUserService verifies that a request that names
// no Service goes to one of the user's Services instead of a built-in one.
func TestDefaultDestinationPrefersUserService(t *testing.T) {
	files, _ := manifests.AddDefaultManifests([]manifests.File{
		{
			Name: "own.yaml",
			Data: []byte(
				"apiVersion: v1\nkind: Service\nmetadata: {name: zoo, namespace: zoo}\nspec: {ports: [{port: 80}]}\n"),
		},
	}, mustDefaultManifests(t), manifests.Waypoint{})
	mesh, err := manifests.Load(files)
	testutil.NoError(t, err)
	if s, _, err := findDestination(mesh, ""); err != nil || s.Name != "zoo" {
		t.Errorf("findDestination() = %v, %v, want Service zoo", s, err)
	}
}

func mustDefaultManifests(t *testing.T) []manifests.File {
	t.Helper()
	files, err := embeddedFiles("default")
	testutil.NoError(t, err)
	return files
}
