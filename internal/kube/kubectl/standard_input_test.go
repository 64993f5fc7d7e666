//go:build unix

package kubectl

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A credential plugin needs a terminal, but must not consume input that is meant for this process.
func TestRunPassesOnStandardInputOnlyIfItIsADevice(t *testing.T) {
	installFakeKubectl(t, `head -c 1`)
	file := filepath.Join(t.TempDir(), "answers")
	testutil.WriteFile(t, file, "yes\n")
	saved := os.Stdin
	defer func() { os.Stdin = saved }()
	for path, want := range map[string]string{"/dev/zero": "\x00", file: ""} {
		f, err := os.Open(path)
		testutil.NoError(t, err)
		os.Stdin = f
		if out, err := DefaultCommand.Run(t.Context(), "", "get"); err != nil || string(out) != want {
			t.Errorf("with %s as input, kubectl read %q (error %v), want %q", path, out, err, want)
		}
		testutil.NoError(t, f.Close())
	}
}

func TestRunRemovesItsInputFile(t *testing.T) {
	installFakeKubectl(t, `[ "$3" != - ] || { echo "exec plugin cannot support interactive mode" >&2; exit 1; }; printf %s "$3"`)
	path, err := DefaultCommand.Run(t.Context(), "manifest", "apply", "-f", "-")
	testutil.NoError(t, err)
	if _, err := os.Stat(string(path)); !os.IsNotExist(err) {
		t.Errorf("Stat(%s) = %v, want that the file does not exist", path, err)
	}
}

// Any other failure may come after kubectl has changed the cluster.
func TestRunDoesNotRepeatOtherFailures(t *testing.T) {
	installFakeKubectl(t, `[ "$3" != - ] || { echo "connection reset" >&2; exit 1; }`)
	if _, err := DefaultCommand.Run(t.Context(), "manifest", "apply", "-f", "-"); err == nil {
		t.Error("Run succeeded, want the error of the first call")
	}
}
