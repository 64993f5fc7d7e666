//go:build prometheus

package leastprivilege

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	istiolog "istio.io/istio/pkg/log"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) {
	for _, s := range istiolog.Scopes() {
		s.SetOutputLevel(istiolog.NoneLevel)
	}
	code := m.Run()
	_ = os.Remove(fake.AccessLogPath()) // the file may not exist
	os.Exit(code)
}

// A cliTestEnv is a user's working directory together with a Prometheus server.
type cliTestEnv struct {
	t                   *testing.T
	dir, waypointBinary string
	prometheusURL       string
}

func newWorkspace(t *testing.T) *cliTestEnv {
	t.Helper()
	binary, err := proxyproc.WaypointBinary(t.Context(), t.TempDir())
	testutil.NoError(t, err)
	return &cliTestEnv{t: t, dir: t.TempDir(), waypointBinary: binary}
}

func (e *cliTestEnv) writeFile(name, text string) {
	e.t.Helper()
	path := filepath.Join(e.dir, name)
	testutil.NoError(e.t, os.MkdirAll(filepath.Dir(path), 0o750))
	testutil.WriteFile(e.t, path, text)
}

func (e *cliTestEnv) readFile(name string) string {
	e.t.Helper()
	return testutil.ReadFile(e.t, filepath.Join(e.dir, name))
}

// runShellCommand runs a shell command in which "waypoint" is the binary under
// test, and localhost:9090 is the test's server.
func (e *cliTestEnv) runShellCommand(command string) (output string, code int) {
	e.t.Helper()
	command = strings.ReplaceAll(command, "http://localhost:9090", e.prometheusURL)
	cmd := exec.CommandContext(e.t.Context(), "sh", "-c", `waypoint() { "$0" "$@"; }; `+command, e.waypointBinary)
	cmd.Dir = e.dir
	out, err := cmd.CombinedOutput()
	if exit := (*exec.ExitError)(nil); !errors.As(err, &exit) {
		testutil.NoError(e.t, err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

// runAndCheckExitCodeAndOutput runs command and returns an error unless it
// exits with code and its output contains every string in want.
func (e *cliTestEnv) runAndCheckExitCodeAndOutput(command string, code int, want ...string) error {
	e.t.Helper()
	out, got := e.runShellCommand(command)
	for _, text := range want {
		if !strings.Contains(out, text) {
			return fmt.Errorf("%s: missing %q in:\n%s", command, text, out)
		}
	}
	if got != code {
		return fmt.Errorf("%s: exit code %d, want %d:\n%s", command, got, code, out)
	}
	return nil
}

func (e *cliTestEnv) assertExitCodeAndOutput(command string, code int, want ...string) {
	e.t.Helper()
	if err := e.runAndCheckExitCodeAndOutput(command, code, want...); err != nil {
		e.t.Error(err)
	}
}

// startPrometheus starts a Prometheus server that uses the workspace's data
// directory as its database.
func (e *cliTestEnv) startPrometheus(config string, args ...string) {
	t := e.t
	t.Helper()
	e.writeFile("prometheus.yml", config)
	address := portalloc.ClaimLoopbackAddress(t)
	e.prometheusURL = "http://" + address
	args = append(args, "--config.file=prometheus.yml", "--storage.tsdb.path=data", "--storage.tsdb.retention.time=60d",
		"--web.listen-address="+address)
	cmd := exec.CommandContext(t.Context(), "prometheus", args...)
	var log bytes.Buffer
	cmd.Dir = e.dir
	cmd.Stderr = &log
	testutil.NoError(t, cmd.Start())
	t.Cleanup(func() {
		if _ = cmd.Wait(); t.Failed() { // the test's context has killed it
			t.Logf("the end of Prometheus's log:\n%s", log.Bytes()[max(log.Len()-1000, 0):])
		}
	})
	testutil.Eventually(t, "Prometheus to become ready", func() error {
		resp, err := http.Get(e.prometheusURL + "/-/ready")
		if err == nil && resp.Body.Close() == nil && resp.StatusCode != http.StatusOK {
			err = errors.New(resp.Status)
		}
		return err
	})
}

// leastPrivilegeGuideCommands returns the observe, suggest and ready command
// lines as they appear in the least-privilege guide. The directory mesh takes the
// place of the cluster, with which the lab runs them.
func leastPrivilegeGuideCommands(t *testing.T) (observe, suggest, ready string) {
	t.Helper()
	page := testutil.ReadFile(t, "../../../docs/guides/least-privilege.md")
	var commands []string
	for line := range strings.Lines(page) {
		if strings.HasPrefix(line, "waypoint ") {
			commands = append(commands, strings.Replace(strings.TrimSpace(line), "--cluster -n shop", "-f mesh/", 1))
		}
	}
	if len(commands) != 3 {
		t.Fatalf("the guide has %d commands, want 3", len(commands))
	}
	return commands[0], commands[1], commands[2]
}

// namespaceYAML returns the manifests of an ambient namespace and its waypoint.
func namespaceYAML(name string) string {
	return fmt.Sprintf(`apiVersion: v1
kind: Namespace
metadata: {name: %[1]s, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: %[1]s}
spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}
`, name)
}
