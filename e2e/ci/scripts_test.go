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
	cmd.Env = []string{"HOME=" + r.home, "PATH=" + r.home + ":" + os.Getenv("PATH")}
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

// A renamed fixture would otherwise stop running on Envoy unnoticed.
func TestFixturesForEnvoyExist(t *testing.T) {
	r := newRepository(t)
	r.mustRun(".ci/run e2e")
	_, pattern, _ := strings.Cut(r.calls()[1], "ON_ENVOY=")
	for name := range strings.SplitSeq(strings.Trim(pattern, "^()$"), "|") {
		fixture, err := os.ReadFile("../fake/testdata/" + name + ".txt")
		if err != nil || strings.Contains(string(fixture), "\n-- ours") {
			t.Errorf("fixture %q cannot run on Envoy; error: %v", name, err)
		}
	}
}

func TestRunReportsEveryFailingStep(t *testing.T) {
	r := newRepository(t)
	out, code := r.run("FAIL='test race' .ci/run")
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
	if want := []string{"test", "race"}; !slices.Equal(failed, want) {
		t.Errorf("the failed steps are %q, want %q:\n%s", failed, want, out)
	}
	if len(passed) != 5 {
		t.Errorf("the passed steps are %q, want the other 5", passed)
	}
	if out, code := r.run(".ci/run tset"); code != 2 {
		t.Errorf("an unknown step exited with %d, want 2:\n%s", code, out)
	}
}

func TestRunFailsIfABackgroundStepIsKilled(t *testing.T) {
	out, code := newRepository(t).run("KILL=race .ci/run test race")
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
	const parts = 21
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
		{"it runs again", ".ci/long --list | grep -c ^failed | grep -x 1 && .ci/long", 0, 1},
		{"an uncommitted edit", "echo edit >>waypoint/server.go && .ci/long", 0, parts},
		{"the edit is undone", "git checkout -q waypoint && .ci/long", 0, 0},
		{"a new file", "touch waypoint/new.go && .ci/long", 0, parts},
		{"an edit during a part", "rm waypoint/new.go && EDIT=waypoint/new.go .ci/long soak", 1, 1},
	} {
		out, code := r.run(c.command)
		if calls := r.calls(); code != c.code || len(calls) != c.calls {
			t.Fatalf("%s: exit code %d after the calls %q, want %d after %d calls:\n%s",
				c.name, code, calls, c.code, c.calls, out)
		}
	}
}

func TestLongChecksContinueAfterAFix(t *testing.T) {
	r := newRepository(t)
	first := strings.TrimSpace(r.mustRun("git rev-parse --short=9 HEAD"))
	r.mustRun(".ci/long race soak")
	r.commit("waypoint/server.go")
	r.mustRun(".ci/long race && MESHES=1 .ci/long meshes && LAB_GROUPS=proxy .ci/long newest-lab")
	r.commit("waypoint/server.go")

	list := strings.Join(strings.Fields(r.mustRun(`.ci/long --list | sed -E 's/in [0-9]+ s, //'`)), " ")
	for _, want := range []string{"older soak passed on " + first + " later commits: 2", "pending meshes", "pending newest-lab"} {
		if !strings.Contains(list, want) {
			t.Errorf("the list lacks %q:\n%s", want, list)
		}
	}
	r.calls()
	r.mustRun(".ci/long")
	if calls := r.calls(); calls[0] != "test-alone" || strings.Join(calls[len(calls)-2:], " ") != "soak race" {
		t.Errorf("calls = %q, want the pending parts first, and then the oldest", calls)
	}
}

func TestReportsNameTheMeasuredCommit(t *testing.T) {
	r := newRepository(t)
	r.commit("BENCHMARKS.md")
	head := strings.TrimSpace(r.mustRun("git rev-parse --short=9 HEAD"))
	for _, c := range []struct{ edited, want string }{
		{"BENCHMARKS.md", head}, // An earlier part has written its report.
		{"waypoint/server.go", head + "-dirty"},
	} {
		got := strings.TrimSpace(r.mustRun("echo edit >>" + c.edited + " && .ci/long --commit"))
		if got != c.want {
			t.Errorf("after an edit of %s, the commit is %q, want %q", c.edited, got, c.want)
		}
	}
}

func TestLongChecksDoNotSkipTests(t *testing.T) {
	r := newRepository(t)
	if got := r.mustRun(".ci/long soak >/dev/null && cat ~/ci"); got != "true\n" {
		t.Errorf("make ran with CI=%q, want true", got)
	}
}
