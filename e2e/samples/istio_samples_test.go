package samples

import (
	"bufio"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// samplesDir returns the samples directory of the istio.io/istio module.
func samplesDir(t *testing.T) string {
	t.Helper()
	testutil.NoError(t, exec.CommandContext(t.Context(), "go", "mod", "download", "istio.io/istio").Run())
	out, err := exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}", "istio.io/istio").Output()
	testutil.NoError(t, err)
	return filepath.Join(strings.TrimSpace(string(out)), "samples")
}

// startDemo runs the demo until the test ends, and returns the URL for
// requests.
func startDemo(t *testing.T, files ...string) string {
	t.Helper()
	binary := os.Getenv("WAYPOINT_BINARY")
	if binary == "" {
		t.Fatal("WAYPOINT_BINARY is not set; run make e2e")
	}
	cmd := exec.Command(binary, append([]string{"demo", "--listen", "127.0.0.1:0"}, files...)...)
	cmd.Env = append(os.Environ(), "TMPDIR="+t.TempDir())
	stdout, err := cmd.StdoutPipe()
	testutil.NoError(t, err)
	cmd.Stderr = cmd.Stdout
	testutil.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
	})
	var output strings.Builder
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		if fields := strings.Fields(lines.Text()); len(fields) == 2 && fields[0] == "listen" {
			return fields[1]
		}
		fmt.Fprintln(&output, lines.Text())
	}
	t.Fatalf("the demo did not start:\n%s", &output)
	return ""
}

func TestEverySampleStartsTheDemo(t *testing.T) {
	dir, count := samplesDir(t), 0
	for _, app := range []string{"bookinfo", "helloworld", "httpbin"} {
		testutil.NoError(t, fs.WalkDir(os.DirFS(dir), app, func(name string, _ fs.DirEntry, err error) error {
			if err == nil && filepath.Ext(name) == ".yaml" {
				count++
				t.Run(name, func(t *testing.T) { startDemo(t, filepath.Join(dir, name)) })
			}
			return err
		}))
	}
	if count < 50 {
		t.Errorf("found %d samples in %s, want at least 50", count, dir)
	}
}

// TestBookinfoPoliciesAreEnforced applies policies like those of Istio's
// ambient getting-started guide to Bookinfo: an L4 policy with a selector, and
// an L7 policy for the waypoint.
func TestBookinfoPoliciesAreEnforced(t *testing.T) {
	const (
		header = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n"
		l4     = header + `metadata: {name: l4}
spec:
  selector: {matchLabels: {app: productpage}}
  rules: [{from: [{source: {principals: [cluster.local/ns/default/sa/%s]}}]}]
`
		l7 = header + `metadata: {name: l7}
spec:
  targetRefs: [{kind: Service, group: "", name: productpage}]
  rules: [{from: [{source: {principals: [cluster.local/ns/default/sa/curl]}}], to: [{operation: {methods: [GET]}}]}]
`
	)
	bookinfo := filepath.Join(samplesDir(t), "bookinfo")
	for name, c := range map[string]struct {
		policies string
		want     map[string]int // by method and client
	}{
		"waypoint not allowed": {fmt.Sprintf(l4, "bookinfo-gateway-istio"), map[string]int{"GET curl": 503}},
		"waypoint allowed": {
			fmt.Sprintf(l4, "waypoint") + "---\n" + l7,
			map[string]int{"GET curl": 200, "DELETE curl": 403, "GET bookinfo-reviews": 403},
		},
	} {
		t.Run(name, func(t *testing.T) {
			policies := filepath.Join(t.TempDir(), "policies.yaml")
			testutil.WriteFile(t, policies, c.policies)
			startDemo(t, policies)
			url := startDemo(t, "-f", bookinfo+"/platform/kube/bookinfo.yaml",
				bookinfo+"/gateway-api/bookinfo-gateway.yaml", policies)
			for call, want := range c.want {
				method, client, _ := strings.Cut(call, " ")
				request := testutil.Must(http.NewRequestWithContext(t.Context(), method,
					url+"/productpage", http.NoBody))
				request.Header = http.Header{"X-Demo-As": {client}, "X-Demo-To": {"productpage"}}
				response, err := http.DefaultClient.Do(request)
				testutil.NoError(t, err)
				_ = response.Body.Close()
				if response.StatusCode != want {
					t.Errorf("%s: status %d, want %d", call, response.StatusCode, want)
				}
			}
		})
	}
}
