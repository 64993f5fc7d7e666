//go:build unix

package kubectl

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// installFakeKubectl puts a shell script named kubectl first in PATH.
func installFakeKubectl(t *testing.T, script string) {
	t.Helper()
	dir := t.TempDir()
	testutil.NoError(t, os.WriteFile(filepath.Join(dir, "kubectl"), []byte("#!/bin/sh\n"+script+"\n"), 0o700))
	t.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))
}

func TestRunPassesArgumentsAndInput(t *testing.T) {
	installFakeKubectl(t, `printf '[%s]' "$@"; cat; echo 'Warning: deprecated' >&2`)
	out, err := Command{"kubectl", "--context", "my lab"}.Run(t.Context(), "input", "apply", "$HOME; *")
	if want := "[--context][my lab][apply][$HOME; *]input"; err != nil || string(out) != want {
		t.Errorf("Run = %q, %v; want %q", out, err, want)
	}
}

// TestInvocationsDoNotShareArguments verifies that a Command with spare
// capacity is safe for concurrent use.
func TestInvocationsDoNotShareArguments(t *testing.T) {
	c := slices.Grow(Command{"kubectl"}, 4)
	first := c.withArgs([]string{"get"})
	c.withArgs([]string{"delete"})
	if first[1] != "get" {
		t.Errorf("arguments of the first invocation = %q, want them unchanged", first)
	}
}

func TestRunWaitsForSignalThatEndedKubectl(t *testing.T) {
	installFakeKubectl(t, `kill -TERM $$`)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if _, err := DefaultCommand.Run(ctx, "", "get"); err == nil || ctx.Err() == nil {
		t.Errorf("Run returned %v with the context's error %v, want both to be set", err, ctx.Err())
	}
}

func TestGetDecodesJSON(t *testing.T) {
	installFakeKubectl(t, `printf '{"items": ["%s"]}' "$*"`)
	var list struct{ Items []string }
	testutil.NoError(t, DefaultCommand.Get(t.Context(), &list, "pods", "-A"))
	if want := []string{"get -o json pods -A"}; !slices.Equal(list.Items, want) {
		t.Errorf("items = %q, want %q", list.Items, want)
	}
}

func TestRunReportsKubectlErrors(t *testing.T) {
	const command = "kubectl get 'a b': "
	const forbidden = `User "u" cannot list resource "pods" in API group ""`
	const escaped = `User \"u\" cannot create resource \"pods/portforward\"`
	for name, c := range map[string]struct {
		stderr, want string
		forbidden    bool
	}{
		"message":    {"no such pod", command + "no such pod", false},
		"log lines":  {"E0102 03:04:05.678 9 memcache.go:265] retry\nrefused", command + "refused", false},
		"no message": {"", command + "exit status 3", false},
		"forbidden":  {forbidden, "missing permission to list pods: " + command + forbidden, true},
		"escaped":    {escaped, "missing permission to create pods/portforward: " + command + escaped, true},
	} {
		t.Run(name, func(t *testing.T) {
			installFakeKubectl(t, `printf '%s\n' '`+c.stderr+`' >&2; exit 3`)
			_, err := DefaultCommand.Run(t.Context(), "", "get", "a b")
			if err == nil {
				t.Fatalf("Run() succeeded, want the error %q", c.want)
			}
			if err.Error() != c.want {
				t.Errorf("Run() error = %q, want %q", err, c.want)
			}
			if got := IsForbidden(err); got != c.forbidden {
				t.Errorf("IsForbidden() = %v, want %v", got, c.forbidden)
			}
			if _, ok := errors.AsType[*exec.ExitError](err); ok {
				t.Error("the error exposes kubectl's exit code")
			}
		})
	}
}

// TestRunExplainsServerThatIsNoCluster covers a user without a context, whose
// kubectl reaches the demo on port 8080.
func TestRunExplainsServerThatIsNoCluster(t *testing.T) {
	const notJSON = "invalid character 'H' looking for beginning of value"
	const plugin = "error: getting credentials: decoding stdout: " + notJSON
	const denied = "Error from server (Forbidden): RBAC: access denied"
	const advice = "the response is not from a Kubernetes API server: select a cluster with --context or --kubeconfig " +
		"(without a context, kubectl connects to localhost:8080)"
	for stderr, want := range map[string]string{
		"E0102 03:04:05.678 9 memcache.go:265] " + notJSON + "\nerror: " + notJSON: advice,
		denied: denied + "; " + advice,
		plugin: plugin,
	} {
		installFakeKubectl(t, `echo "`+stderr+`" >&2; exit 1`)
		_, err := DefaultCommand.Run(t.Context(), "", "get", "pods")
		if want = "kubectl get pods: " + want; err == nil || err.Error() != want {
			t.Errorf("Run() error = %q, want %q", err, want)
		}
	}
}

func TestMissingKubectlGivesInstallHint(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	_, runErr := DefaultCommand.Run(t.Context(), "", "version")
	for _, err := range []error{runErr, DefaultCommand.Stream(t.Context(), func(string) {}, "version")} {
		if !errors.Is(err, exec.ErrNotFound) || !strings.Contains(err.Error(), "install kubectl") {
			t.Errorf("error = %v, want advice to install kubectl", err)
		}
	}
}

// TestStreamDeliversLines verifies that Stream delivers a line that exceeds the
// default limit of bufio.Scanner, and that a clean exit is an error.
func TestStreamDeliversLines(t *testing.T) {
	long := strings.Repeat("x", 70<<10)
	installFakeKubectl(t, "echo first; echo "+long+"; printf last")
	var lines []string
	err := DefaultCommand.Stream(t.Context(), func(line string) { lines = append(lines, line) }, "logs")
	if !slices.Equal(lines, []string{"first", long, "last"}) {
		t.Errorf("lines = %.10q, want first, the long line and last", lines)
	}
	if want := "kubectl logs exited"; err == nil || err.Error() != want {
		t.Errorf("error = %v, want %s", err, want)
	}
}

func TestStreamRejectsOverlongLine(t *testing.T) {
	installFakeKubectl(t, "exec cat /dev/zero")
	err := DefaultCommand.Stream(t.Context(), func(string) { t.Error("got a partial line") }, "logs")
	if want := "kubectl logs printed a line longer than 4 MiB"; err == nil || err.Error() != want {
		t.Errorf("error = %v, want %s", err, want)
	}
}

func TestCancelKillsStream(t *testing.T) {
	installFakeKubectl(t, "echo started; exec sleep 60")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := DefaultCommand.Stream(ctx, func(string) { cancel() }, "logs")
	if err == nil || !strings.Contains(err.Error(), "killed") {
		t.Errorf("error = %v, want a killed process", err)
	}
}

func TestForwardPortReturnsLocalAddress(t *testing.T) {
	installFakeKubectl(t, `[ "$*" = "port-forward -n shop --address 127.0.0.1 pod/a :15000" ] || exit 1
echo "Some other output"
echo "Forwarding from 127.0.0.1:40123 -> 15000"
exec sleep 60`)
	tunnel, err := DefaultCommand.ForwardPort(t.Context(), "shop", "pod/a", 15000)
	testutil.NoError(t, err)
	if want := "127.0.0.1:40123"; tunnel.Address != want {
		t.Errorf("address = %q, want %q", tunnel.Address, want)
	}
	tunnel.Close()
	select {
	case <-tunnel.Done():
	default:
		t.Error("Close returned before kubectl exited")
	}
}

func TestForwardReportsFailure(t *testing.T) {
	installFakeKubectl(t, "echo 'pod is not running' >&2; exit 1")
	_, err := DefaultCommand.ForwardPort(t.Context(), "shop", "pod/a", 15000)
	if err == nil || !strings.HasSuffix(err.Error(), ": pod is not running") {
		t.Errorf("error = %v, want kubectl's message", err)
	}
}

func TestKubercIsOff(t *testing.T) {
	installFakeKubectl(t, `echo "$KUBERC"`)
	t.Setenv("KUBERC", "/home/me/kuberc")
	if out, err := DefaultCommand.Run(t.Context(), "", "delete"); string(out) != "off\n" {
		t.Errorf("KUBERC = %q (error %v), want off", out, err)
	}
}

func TestLogIn(t *testing.T) {
	for _, c := range []struct {
		name, plugin, request, shown string
		fails                        bool
	}{
		{name: "no plugin", request: "echo unexpected >&2"},
		{name: "prompt", plugin: "login", request: "echo enter ABCD >&2", shown: "enter ABCD\n"},
		{name: "cluster is down", plugin: "login", request: "echo refused >&2; exit 1", shown: "refused\n"},
		{name: "login fails", plugin: "login", request: "echo getting credentials >&2; exit 1", shown: "getting credentials\n", fails: true},
	} {
		installFakeKubectl(t, `if [ "$1" = config ]; then printf %s "`+c.plugin+`"; else `+c.request+`; fi`)
		var stderr strings.Builder
		err := DefaultCommand.LogIn(t.Context(), &stderr)
		if (err != nil) != c.fails || stderr.String() != c.shown {
			t.Errorf("%s: LogIn printed %q and returned %v, want %q and an error = %v", c.name, stderr.String(), err, c.shown, c.fails)
		}
	}
}

func TestRunLeavesStandardInputToCredentialPlugin(t *testing.T) {
	installFakeKubectl(t, `[ "$3" != - ] || { echo "exec plugin cannot support interactive mode" >&2; exit 1; }; cat "$3"`)
	if out, err := DefaultCommand.Run(t.Context(), "manifest", "apply", "-f", "-"); string(out) != "manifest" {
		t.Errorf("Run = %q, %v; want the manifest", out, err)
	}
}
