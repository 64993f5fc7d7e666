package authzcmd

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/internal/testutil/meshgen"
)

// Check and explain say the same of every request in every mesh, however much of it the input has: the same verdict by the same policy, for the same
// reason, with the same exit code. And the verdict is that of the proxies on the way: nobody is allowed whom one of them refuses.
func TestCheckAndExplainAgree(t *testing.T) {
	dir := t.TempDir()
	decisions := map[string]int{}
	for seed := range uint64(600) {
		file := filepath.Join(dir, "mesh.yaml")
		text, q := meshgen.RandomMesh(seed)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		args := checkFlags(file, q)
		check, checked := runForResult(t, append([]string{"authz", "check", "-o", "json"}, args...))
		explain, explained := runForResult(t, append([]string{"authz", "explain", "-o", "json"}, args...))
		if checked != explained || check.Decision != explain.Decision || check.Reason != explain.Reason ||
			fmt.Sprint(check.Policy) != fmt.Sprint(explain.Policy) {
			t.Fatalf("seed %d: check says %d, %s: %s; explain %d, %s: %s\nwaypoint authz check %q\n%s", seed, checked,
				check.Decision, check.Reason, explained, explain.Decision, explain.Reason, args, text)
		}
		if want, ok := map[string]int{"ALLOW": 0, "DENY": 1, "DEPENDS": 2, "": 2}[check.Decision]; !ok ||
			checked != want {
			t.Fatalf("seed %d: %q with exit code %d\n%s", seed, check.Decision, checked, text)
		}
		if got := decisionFromProxies(explain); got != "" && got != explain.Decision {
			t.Fatalf("seed %d: the proxies say %s, and the verdict is %s\nwaypoint authz explain %q\n%s", seed, got,
				explain.Decision, args, text)
		}
		decisions[check.Decision]++
	}
	for _, decision := range []string{"ALLOW", "DENY", "DEPENDS"} {
		if decisions[decision] < 10 {
			t.Errorf("of 600 meshes %v: the test says little", decisions)
		}
	}
}

// summed makes the verdict of what all proxies say; "" if explain names none.
func decisionFromProxies(r *checkResult) string {
	pathOutcome := func(proxies []proxyResult) string {
		switch {
		case proxies == nil:
			return ""
		case slices.ContainsFunc(proxies, func(p proxyResult) bool { return p.Decision == "DENY" }):
			return "DENY"
		}
		return "ALLOW"
	}
	if r.Possibilities == nil {
		return pathOutcome(r.Proxies)
	}
	out := pathOutcome(r.Possibilities[0].Proxies)
	for i := range r.Possibilities {
		if pathOutcome(r.Possibilities[i].Proxies) != out {
			return decisionDepends
		}
	}
	return out
}

// answer runs a command. The zero result stands for an error of the input.
func runForResult(t *testing.T, args []string) (*checkResult, int) {
	t.Helper()
	var out bytes.Buffer
	root := &cobra.Command{Use: "waypoint", SilenceUsage: true, SilenceErrors: true}
	root.AddCommand(Command())
	root.SetArgs(args)
	root.SetOut(&out)
	root.SetErr(&bytes.Buffer{})
	code := 0
	if err := root.Execute(); err != nil {
		code = exitError
		var exitErr exitStatus
		if !errors.As(err, &exitErr) {
			return &checkResult{}, code
		}
		code = exitErr.ExitCode()
	}
	r := &checkResult{}
	if err := json.Unmarshal(out.Bytes(), r); err != nil {
		t.Fatalf("%q: %v\n%s", args, err, out.Bytes())
	}
	return r, code
}

// flagsOf are those of check and explain.
func checkFlags(file string, q meshgen.TargetedQuery) []string {
	args := append([]string{"-f", file}, q.Args()...)
	if q.For != "" {
		args = append(args, "--for", q.For)
	}
	return args
}
