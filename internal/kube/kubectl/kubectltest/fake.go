// Package kubectltest provides a fake kubectl for tests.
package kubectltest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// Fake returns a kubectl that prints the value of the key that its arguments,
// joined by spaces, end with. It denies any other command for lack of a
// permission.
func Fake(t testing.TB, outputs map[string]string) kubectl.Command {
	t.Helper()
	return Script(t, CaseStatement(outputs))
}

// CaseStatement returns the shell code of [Fake], for use in a larger [Script].
func CaseStatement(outputs map[string]string) string {
	var script strings.Builder
	script.WriteString("case \"$*\" in\n")
	for args, output := range outputs {
		fmt.Fprintf(&script, "*%s) printf %%s %s ;;\n", query.ShellQuote(" "+args), query.ShellQuote(output))
	}
	script.WriteString(`*) echo 'Error from server (Forbidden): cannot get resource "this"' >&2; exit 1 ;; esac`)
	return script.String()
}

// Script returns a kubectl that runs the given shell script.
func Script(t testing.TB, script string) kubectl.Command {
	t.Helper()
	path := filepath.Join(t.TempDir(), "kubectl")
	if err := os.WriteFile(path, []byte(script), 0o600); err != nil {
		t.Fatal(err)
	}
	return kubectl.Command{"sh", path}
}
