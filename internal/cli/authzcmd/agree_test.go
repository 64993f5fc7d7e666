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
	verdicts := map[string]int{}
	for seed := range uint64(600) {
		file := filepath.Join(dir, "mesh.yaml")
		text, q := meshgen.Small(seed)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		args := flagsOf(file, q)
		check, checked := answer(t, append([]string{"authz", "check", "-o", "json"}, args...))
		explain, explained := answer(t, append([]string{"authz", "explain", "-o", "json"}, args...))
		if checked != explained || check.Verdict != explain.Verdict || check.Because != explain.Because || fmt.Sprint(check.Policy) != fmt.Sprint(explain.Policy) {
			t.Fatalf("seed %d: check says %d, %s: %s; explain %d, %s: %s\nwaypoint authz check %q\n%s", seed, checked, check.Verdict, check.Because, explained, explain.Verdict, explain.Because, args, text)
		}
		if want, ok := map[string]int{"ALLOW": 0, "DENY": 1, "DEPENDS": 2, "": 2}[check.Verdict]; !ok || checked != want {
			t.Fatalf("seed %d: %q with exit code %d\n%s", seed, check.Verdict, checked, text)
		}
		if got := summed(explain); got != "" && got != explain.Verdict {
			t.Fatalf("seed %d: the proxies say %s, and the verdict is %s\nwaypoint authz explain %q\n%s", seed, got, explain.Verdict, args, text)
		}
		verdicts[check.Verdict]++
	}
	for _, verdict := range []string{"ALLOW", "DENY", "DEPENDS"} {
		if verdicts[verdict] < 10 {
			t.Errorf("of 600 meshes %v: the test says little", verdicts)
		}
	}
}

// summed makes the verdict of what all proxies say; "" if explain names none.
func summed(r *result) string {
	whole := func(way []passed) string {
		switch {
		case way == nil:
			return ""
		case slices.ContainsFunc(way, func(p passed) bool { return p.Verdict == "DENY" }):
			return "DENY"
		}
		return "ALLOW"
	}
	if r.Possibilities == nil {
		return whole(r.Way)
	}
	out := whole(r.Possibilities[0].Way)
	for i := range r.Possibilities {
		if whole(r.Possibilities[i].Way) != out {
			return depends
		}
	}
	return out
}

// answer runs a command. The zero result stands for an error of the input.
func answer(t *testing.T, args []string) (*result, int) {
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
		var ended exit
		if !errors.As(err, &ended) {
			return &result{}, code
		}
		code = ended.ExitCode()
	}
	r := &result{}
	if err := json.Unmarshal(out.Bytes(), r); err != nil {
		t.Fatalf("%q: %v\n%s", args, err, out.Bytes())
	}
	return r, code
}

// flagsOf are those of check and explain.
func flagsOf(file string, q meshgen.Question) []string {
	args := append([]string{"-f", file}, q.Args()...)
	if q.For != "" {
		args = append(args, "--for", q.For)
	}
	return args
}
