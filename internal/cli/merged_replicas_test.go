//go:build unix

package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// startReplicas starts a demo for each of the pods a and b, and returns their
// traffic URLs and a --kubectl flag that forwards to their admin ports. A third
// pod, c, runs a proxy without /recent.
func startReplicas(t *testing.T) (traffic []string, kubectl string) {
	t.Helper()
	envoy := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(envoy.Close)
	adminURLs := map[string]string{"c": envoy.URL}
	for _, pod := range []string{"a", "b"} {
		out := startCommand(t, "demo", "--listen", "127.0.0.1:0")
		traffic = append(traffic, awaitURL(t, out, "  listen   "))
		adminURLs[pod] = awaitURL(t, out, "top --admin ")
	}
	script, pods := "case \"$*\" in\n*--watch*) exec sleep 600 ;;\n", []string{}
	for pod, url := range adminURLs {
		script += fmt.Sprintf("*pod/%s*) echo 'Forwarding from %s -> 15000'; exec sleep 600 ;;\n", pod,
			strings.Trim(strings.TrimPrefix(url, "http:"), "/"))
		pods = append(pods, fmt.Sprintf(`{"metadata": {"name": %q, "uid": %[1]q, "labels": {%q: "waypoint"}},
			"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}],
			"containerStatuses": [{"name": "istio-proxy", "state": {"running": {}}}]}}`, pod, replicas.GatewayLabel))
	}
	script += `*) echo '{"items": [` + strings.Join(pods, ",") + "]}' ;; esac"
	path := filepath.Join(t.TempDir(), "kubectl")
	testutil.WriteFile(t, path, script)
	return traffic, "--kubectl=sh," + path
}

// awaitURL returns the URL that a command prints after label.
func awaitURL(t *testing.T, out *testutil.Buffer, label string) string {
	t.Helper()
	out.WaitFor(t, label)
	_, after, _ := strings.Cut(out.String(), label)
	return strings.Fields(after)[0]
}

func TestRecentRequestsOfReplicasAreMerged(t *testing.T) {
	traffic, kubectl := startReplicas(t)
	for i := range 4 {
		checkHTTPStatus(t, "POST", fmt.Sprintf("%s/order%d", traffic[i%2], i), "403")
		// The proxy records a request after it has responded.
		testutil.Eventually(t, "tap shows the request", func() error {
			out, _ := runCommand(t, "tap", "-n", "shop", "--last", "1", kubectl)
			if !strings.Contains(out, fmt.Sprint("/order", i)) {
				return fmt.Errorf("tap printed %q", out)
			}
			return nil
		})
	}

	out, code := runCommand(t, "tap", "-n", "shop", "--last", "3", kubectl)
	paths := strings.Join(regexp.MustCompile(`/order\d`).FindAllString(out, -1), " ")
	if code != 0 {
		t.Errorf("tap --last 3: exit code = %d, want 0; output:\n%s", code, out)
	}
	if paths != "/order1 /order2 /order3" {
		t.Errorf("tap --last 3: paths = %q, want \"/order1 /order2 /order3\"; output:\n%s", paths, out)
	}
	if !strings.Contains(out, "2 of 3") {
		t.Errorf("tap --last 3: output does not contain %q:\n%s", "2 of 3", out)
	}

	dashboard := awaitURL(t, startCommand(t, "dashboard", "-n", "shop", "--listen", "127.0.0.1:0", kubectl),
		"Dashboard: ")
	body, err := replicas.Fetch(t.Context(), dashboard+"recent")
	testutil.NoError(t, err)
	var recent admin.RecentResponse
	testutil.NoError(t, json.Unmarshal(body, &recent))
	var got []string
	for _, r := range recent.Requests {
		got = append(got, r.Pod+r.Path)
	}
	if want := "b/order3 a/order2 b/order1 a/order0"; strings.Join(got, " ") != want {
		t.Errorf("the dashboard's /recent has %q, want %s", got, want)
	}
}

func TestTapFindsSharedWaypoint(t *testing.T) {
	_, kubectl := startReplicas(t)
	const namespace = `{"kind": "Namespace", "metadata": {"name": "shop", "labels":
		{"istio.io/use-waypoint": "waypoint", "istio.io/use-waypoint-namespace": "infra"}}}`
	path := filepath.Join(t.TempDir(), "kubectl")
	testutil.WriteFile(t, path, fmt.Sprintf(`case "$*" in
*"namespace shop"*) echo '%s' ;;
*infra*) exec sh %s "$@" ;;
*) echo '{"items": []}' ;;
esac`, namespace, strings.TrimPrefix(kubectl, "--kubectl=sh,")))
	out, code := runCommand(t, "tap", "-n", "shop", "--last", "1", "--kubectl=sh,"+path)
	if code != 0 || !strings.Contains(out, "Waypoint waypoint.infra") {
		t.Errorf("tap exited with %d, want 0 and the waypoint of namespace infra; output:\n%s", code, out)
	}
}

func TestTapListsWouldBeDenials(t *testing.T) {
	file := filepath.Join(t.TempDir(), "policy.yaml")
	testutil.WriteFile(t, file, `apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-post, annotations: {istio.io/dry-run: "true"}}
spec:
  targetRefs: [{kind: Service, group: "", name: helloworld}]
  action: DENY
  rules: [{to: [{operation: {methods: [POST]}}]}]
`)
	demo := startCommand(t, "demo", "--listen", "127.0.0.1:0", "-f", file)
	checkHTTPStatus(t, "POST", awaitURL(t, demo, "  listen   ")+"/hello", "200")
	tap := func(flags ...string) string {
		out, _ := runCommand(t, append([]string{"tap", "--admin", awaitURL(t, demo, "top --admin "), "--last", "5"}, flags...)...)
		return out
	}

	const want = `would be denied by a dry run: DENY policy default/no-post rules[0] matched: method is "POST"`
	testutil.Eventually(t, "tap shows the request", func() error {
		if out := tap("--status", "dry-run"); !strings.Contains(out, want) {
			return fmt.Errorf("tap printed %q, want %q", out, want)
		}
		return nil
	})
	if out := tap(); strings.Contains(out, "/hello") || !strings.Contains(out, "use --status dry-run") {
		t.Errorf("without a filter, tap printed %q, want only a note", out)
	}
	if out := tap("--status", "denied,failed"); strings.Contains(out, "dry") {
		t.Errorf("for denials and failures, tap printed %q, want no would-be denial", out)
	}
}

func TestTapListsFailedWouldBeDenialOnce(t *testing.T) {
	const request = `"at": "2026-01-01T00:00:00Z", "id": "1", "method": "POST", "path": "/hello", "status": 500`
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"requests": [{%[1]s, "reason": "it broke"}],
			"dry_run": [{%[1]s, "dry_run": {"reason": "no rule matched"}}]}`, request)
	}))
	defer server.Close()
	out, _ := runCommand(t, "tap", "--admin", server.URL, "--last", "5", "--status", "5xx,dry-run")
	const want = "it broke; would be denied by a dry run: no rule matched"
	if strings.Count(out, "/hello") != 1 || !strings.Contains(out, want) {
		t.Errorf("tap printed %q, want one request with %q", out, want)
	}
}
