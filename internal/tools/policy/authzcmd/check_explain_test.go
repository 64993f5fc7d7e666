package authzcmd

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/meshgen"
)

// TestCheckAndExplainAgree verifies, for random requests in random and often
// incomplete meshes, that check and explain report the same decision, policy,
// reason and exit code. It also verifies that the decision follows from those
// of the proxies on the path: a request is never allowed if one of them denies
// it.
func TestCheckAndExplainAgree(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	decisions := map[string]int{}
	meshes := sampleSize(120, 600)
	for seed := range uint64(meshes) {
		file := filepath.Join(dir, "mesh.yaml")
		text, q := meshgen.RandomMesh(seed)
		testutil.WriteFile(t, file, text)
		args := checkArgsForQuery(file, q)
		check, checked := runCommandAndDecodeCheckResult(t, append([]string{"authz", "check", "-o", "json"}, args...))
		explain, explained := runCommandAndDecodeCheckResult(t, append([]string{"authz", "explain", "-o", "json"}, args...))
		if checked != explained || check.Decision != explain.Decision || check.Reason != explain.Reason {
			t.Fatalf("seed %d: check = %d, %s: %s, want the result of explain, %d, %s: %s\nwaypoint authz check %q\n%s",
				seed, checked, check.Decision, check.Reason, explained, explain.Decision, explain.Reason, args, text)
		} else if fmt.Sprint(check.DecidingPolicy) != fmt.Sprint(explain.DecidingPolicy) {
			t.Fatalf("seed %d: deciding policy of check = %v, want that of explain, %v\nwaypoint authz check %q\n%s", seed, check.DecidingPolicy, explain.DecidingPolicy, args, text)
		}
		want, ok := map[string]int{"ALLOW": 0, "DENY": 1, "DEPENDS": 2, "": 2}[check.Decision]
		if !ok || checked != want {
			t.Fatalf("seed %d: exit code for decision %q = %d, want %v\n%s", seed, check.Decision, checked, want, text)
		}
		if got := decisionFromProxies(explain); got != "" && got != explain.Decision {
			t.Fatalf("seed %d: decision = %s, want the proxies' decision %s\nwaypoint authz explain %q\n%s",
				seed, explain.Decision, got, args, text)
		}
		decisions[check.Decision]++
	}
	for _, decision := range []string{"ALLOW", "DENY", "DEPENDS"} {
		if want := meshes / 60; decisions[decision] < want {
			t.Errorf("decisions in %d meshes = %v, want at least %d of each", meshes, decisions, want)
		}
	}
}

// decisionFromProxies derives the overall decision from the per-proxy results
// in r. It returns "" if r lists no proxies.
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
	if r.PossibleDecisions == nil {
		return pathOutcome(r.ResultsPerProxy)
	}
	out := pathOutcome(r.PossibleDecisions[0].ResultAtEachProxy)
	for i := range r.PossibleDecisions {
		if pathOutcome(r.PossibleDecisions[i].ResultAtEachProxy) != out {
			return undeterminedDecisionLabel
		}
	}
	return out
}

// runCommandAndDecodeCheckResult runs a command and returns its decoded JSON
// output and its exit code. If the command fails with an input error, the
// result is the zero value.
func runCommandAndDecodeCheckResult(t *testing.T, args []string) (*checkResult, int) {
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
		t.Fatalf("decoding the output of %q: %v\n%s", args, err, out.Bytes())
	}
	return r, code
}

// checkArgsForQuery returns the arguments for check or explain that evaluate q
// against file.
func checkArgsForQuery(file string, q meshgen.RequestWithDestination) []string {
	args := append([]string{"-f", file}, q.CheckCommandArgs()...)
	if q.TargetResource != "" {
		args = append(args, "--for", q.TargetResource)
	}
	return args
}

func TestOnlyPortIsNotedOnRequest(t *testing.T) {
	mesh := tempFile(t, "m.yaml", meshWithWaypoint(waypointWithImage(""), policyYAML("p", cartTargetRef+", rules: [{}]")))
	for command, want := range map[string]bool{"check": false, "check -v": true, "explain": true} {
		args := append(strings.Fields(command), mesh, "--source", "web/front")
		out, _ := runForStdout(t, args...)
		out += runForStderr(args...)
		if got := strings.Contains(out, "the only port"); got != want {
			t.Errorf("%s: has the note = %t, want %t:\n%s", command, got, want, out)
		}
	}
}
