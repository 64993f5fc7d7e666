// Package ci tests the scripts in .ci, in a repository whose make only records
// its arguments.
package ci

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// fakeMake fails for the targets in FAIL, kills its caller for the target in KILL,
// and appends to the file in EDIT.
const fakeMake = `#!/bin/bash
echo "$*" >>"$HOME/calls"
echo "$CI" >"$HOME/ci"
[ -z "$EDIT" ] || echo edited >>"$EDIT"
[ "$1" != "$KILL" ] || kill -KILL $PPID
for word; do [[ " $FAIL " != *" $word "* ]] || exit 2; done
`

// A repository is a git repository with one commit, which has the scripts.
type repository struct {
	t         *testing.T
	dir, home string
}

func newRepository(t *testing.T) *repository {
	r := &repository{t: t, dir: t.TempDir(), home: t.TempDir()}
	testutil.NoError(t, os.WriteFile(filepath.Join(r.home, "make"), []byte(fakeMake), 0o700))
	scripts := testutil.Must(filepath.Abs("../../.ci"))
	r.mustRun("git init -q && mkdir .ci && find '" + scripts + "' -maxdepth 1 -type f -exec cp {} .ci ';'")
	r.commit("waypoint/server.go")
	return r
}

// run runs a shell command, and returns its output and exit code.
func (r *repository) run(command string) (string, int) {
	r.t.Helper()
	cmd := exec.CommandContext(r.t.Context(), "bash", "-c", command)
	cmd.Dir = r.dir
	cmd.Env = []string{"HOME=" + r.home, "PATH=" + r.home + ":" + os.Getenv("PATH"), "BASE=HEAD~"}
	out, err := cmd.CombinedOutput()
	if _, exited := errors.AsType[*exec.ExitError](err); !exited {
		testutil.NoError(r.t, err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

func (r *repository) mustRun(command string) string {
	r.t.Helper()
	out, code := r.run(command)
	if code != 0 {
		r.t.Fatalf("%s exited with %d:\n%s", command, code, out)
	}
	return out
}

// commit commits a change to file.
func (r *repository) commit(file string) {
	r.t.Helper()
	r.mustRun("mkdir -p " + filepath.Dir(file) + " && echo net.Listen >>" + file +
		" && git add -A && git -c user.name=test -c user.email=test@example.com commit -qm change")
}

// calls returns the arguments of each call of make since the last time.
func (r *repository) calls() []string {
	r.t.Helper()
	out := r.mustRun("touch ~/calls && cat ~/calls && rm ~/calls")
	return strings.FieldsFunc(out, func(c rune) bool { return c == '\n' })
}

func TestChangedFilesSelectSteps(t *testing.T) {
	const (
		all          = "test lint luajit e2e alone race lab release fuzz gateway-api"
		proxySuites  = "bench faults parity protocol browser telemetry"
		policySuites = "policy samples"
	)
	for _, c := range []struct{ file, steps, without string }{
		{"docs/README.md", "test lint e2e race lab", proxySuites + " " + policySuites},
		{"README.md", "test lint e2e race lab release", "bench faults parity protocol telemetry policy samples"},
		{"docs/guides/alerts.md", "test lint e2e race lab", "bench faults parity protocol browser policy samples"},
		{"docs/guides/least-privilege.md", "test lint e2e race lab", proxySuites + " samples"},
		{"internal/cli/authzcmd/a.go", "test lint e2e race lab fuzz", proxySuites},
		{"authz/x/manifest/a.go", "test lint e2e race lab fuzz", "bench faults parity protocol telemetry"},
		{"authz/istio/a.go", "test lint e2e alone race lab fuzz", ""},
		{"e2e/lab/ztun/a.go", "test lint e2e alone race lab gateway-api", policySuites},
		{"waypoint/cluster/a.go", "test lint e2e alone race lab fuzz", policySuites},
		{"waypoint/filters/lua/a.go", "test lint luajit e2e alone race lab fuzz", policySuites},
		{"waypoint/filters/rbac/a.go", "test lint e2e alone race lab fuzz", ""},
		{"waypoint/route/a.go", "test lint e2e alone race lab fuzz gateway-api", policySuites},
		{"authz/eval.go", "test lint e2e alone race lab fuzz", ""},
		{"charts/waypoint/alerts.yaml", "test lint e2e alone race lab release", ""},
		{"a/new/directory.go", "test lint e2e alone race lab fuzz", ""},
		{"go.mod", all, ""},
	} {
		t.Run(c.file, func(t *testing.T) {
			t.Parallel()
			r := newRepository(t)
			r.commit(c.file)
			if got := strings.Join(strings.Fields(r.mustRun(".ci/run --list")), " "); got != c.steps {
				t.Errorf("the steps are %q, want %q", got, c.steps)
			}
			if got := strings.Join(strings.Fields(r.mustRun("ALL=1 .ci/run --list")), " "); got != all {
				t.Errorf("with ALL=1, the steps are %q, want %q", got, all)
			}
			r.mustRun(".ci/run e2e")
			want := "e2e WITHOUT=" + c.without + " ON_ENVOY="
			if calls := r.calls(); len(calls) != 2 || !strings.HasPrefix(calls[1], want) {
				t.Errorf("the calls of make are %q, want install-deps and %q", calls, want)
			}
		})
	}
}

func TestGitErrorSelectsEveryStep(t *testing.T) {
	r := newRepository(t)
	want := r.mustRun("ALL=1 .ci/run --list")
	if got := r.mustRun("GIT_DIR=missing .ci/run --list 2>/dev/null"); got != want {
		t.Errorf("the steps are %q, want %q", got, want)
	}
}

func TestOnlyCodeChangesSelectTheRaceDetector(t *testing.T) {
	r := newRepository(t)
	r.commit("xdsclient/client.go")
	for line, want := range map[string]bool{
		"// A comment.":       false,
		"\t// A comment.":     false,
		"\tn++ // A comment.": true,
		"//go:build linux":    true,
		"/* A comment. */ n":  true,
	} {
		out := r.mustRun("git checkout -q . && echo '" + line + "' >>xdsclient/client.go && BASE=HEAD .ci/concurrent")
		if got := strings.Contains(out, "./xdsclient"); got != want {
			t.Errorf("after adding %q: selected = %v, want %v", line, got, want)
		}
	}
}

func TestRunReportsEveryFailingStep(t *testing.T) {
	r := newRepository(t)
	out, code := r.run("ALL=1 FAIL='test race fuzz' .ci/run")
	if code != 1 {
		t.Errorf("exit code = %d, want 1", code)
	}
	var failed, passed []string
	for line := range strings.Lines(out) {
		if f := strings.Fields(line); len(f) == 4 && f[0] == "FAILED" {
			failed = append(failed, f[3])
		} else if len(f) == 4 && f[0] == "passed" {
			passed = append(passed, f[3])
		}
	}
	if want := []string{"test", "race", "fuzz"}; !slices.Equal(failed, want) {
		t.Errorf("the failed steps are %q, want %q:\n%s", failed, want, out)
	}
	if len(passed) != 8 {
		t.Errorf("the passed steps are %q, want the other 8", passed)
	}
	if out, code := r.run(".ci/run tset"); code != 2 {
		t.Errorf("an unknown step exited with %d, want 2:\n%s", code, out)
	}
}

func TestRunFailsIfABackgroundStepIsKilled(t *testing.T) {
	out, code := newRepository(t).run("KILL=release .ci/run test release")
	if code != 1 || !strings.Contains(out, "it was stopped") {
		t.Errorf("exit code = %d, want 1 and a stopped step:\n%s", code, out)
	}
}

func TestFuzzingContinuesAfterAFailure(t *testing.T) {
	r := newRepository(t)
	const fakeGo = "#!/bin/bash\n[[ $* != *FuzzBad* ]]\n"
	testutil.NoError(t, os.WriteFile(filepath.Join(r.home, "go"), []byte(fakeGo), 0o700))
	r.mustRun("mkdir e2e && cp '" + testutil.Must(filepath.Abs("../fuzz.sh")) + "' e2e")
	r.mustRun(`printf 'func Fuzz%s(f *testing.F)\n' Bad Good >waypoint/fuzz_test.go`)
	out, code := r.run("TARGETS=. e2e/fuzz.sh")
	if want := "fuzz/FuzzGood\nFAILED: waypoint FuzzBad\n"; code != 1 || !strings.HasSuffix(out, want) {
		t.Errorf("exit code = %d, want 1 and output that ends with %q:\n%s", code, want, out)
	}
}

func TestLongChecksResume(t *testing.T) {
	r := newRepository(t)
	const parts = 14
	for _, c := range []struct {
		name, command string
		code, calls   int
	}{
		{"two parts fail", "FAIL='meshes soak' .ci/long", 1, parts},
		{"only those run again", "FAIL=soak .ci/long", 1, 2},
		{"the last one passes", ".ci/long", 0, 1},
		{"nothing is left", ".ci/long", 0, 0},
		{"a report changes", "echo figures >BENCHMARKS.md && .ci/long", 0, 0},
		{"a part draws the chart", "mkdir -p docs/images && EDIT=docs/images/benchmark.svg .ci/long bench", 0, 1},
		{"the other parts still count", ".ci/long", 0, 0},
		{"a named part runs, and fails", "FAIL=soak .ci/long soak", 1, 1},
		{"it is pending again", ".ci/long --list | grep -c pending | grep -x 1 && .ci/long", 0, 1},
		{"an uncommitted edit", "echo edit >>waypoint/server.go && .ci/long", 0, parts},
		{"the edit is undone", "git checkout -q waypoint && .ci/long", 0, 0},
		{"a new file", "touch waypoint/new.go && .ci/long", 0, parts},
		{"an edit during a part", "EDIT=waypoint/new.go .ci/long soak", 1, 1},
	} {
		out, code := r.run(c.command)
		if calls := r.calls(); code != c.code || len(calls) != c.calls {
			t.Fatalf("%s: exit code %d after the calls %q, want %d after %d calls:\n%s",
				c.name, code, calls, c.code, c.calls, out)
		}
	}
}

func TestLongChecksDoNotSkipTests(t *testing.T) {
	r := newRepository(t)
	if got := r.mustRun(".ci/long soak >/dev/null && cat ~/ci"); got != "true\n" {
		t.Errorf("make ran with CI=%q, want true", got)
	}
}
