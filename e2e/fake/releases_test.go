//go:build envoy && releases

package fake

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/conformance"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// releases lists the older Istio releases that have a file of requirements in
// e2e/policy/istiod.
var releases = []string{"1.31"}

// buildRelease returns the path of an xDS server of the release. The first
// build takes some minutes.
func buildRelease(t *testing.T, release string) string {
	t.Helper()
	// go build does not link again if the program is up to date.
	program := filepath.Join(testutil.Must(os.UserCacheDir()), "gowaypoint", "xdsserver-"+release)
	build := exec.CommandContext(t.Context(), "../policy/istiod/build.sh", release, "./policy/istiod/xdsserver/cmd", program)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("building Istio %s: %v\n%s", release, err, out)
	}
	return program
}

// TestFixturesOnReleases runs the fixtures with the istiod of each release.
// testdata/releases/RELEASE.txt lists those that fail, and the test confirms the
// cause that is given for each:
//
//	istiod  the release rejects the fixture's manifests, or crashes on them
//	envoy   with the same xDS, Envoy fails every request line that gowaypoint fails, in some run
//	random  Envoy fails too, but whether a line fails depends on a random endpoint
//	log     all responses are as expected, and only a log or the census differs
func TestFixturesOnReleases(t *testing.T) {
	_, err := envoy.Binary(t.Context())
	testutil.NoError(t, err)
	for _, release := range releases {
		t.Run(release, func(t *testing.T) {
			t.Setenv(releaseEnvVar, buildRelease(t, release))
			expected := readExpectedFailures(t, "testdata/releases/"+release+".txt")
			total, failed := runFixtures(t, ".")
			for name := range failed {
				if expected[name] == "" { // a loaded machine can fail a fixture with time limits
					t.Logf("running %s again, because it failed:\n%s", name, failed[name])
					if _, again := runFixtures(t, "^"+regexp.QuoteMeta(name)+"$"); len(again) == 0 {
						delete(failed, name)
					}
				}
			}
			for name, cause := range expected {
				if failed[name] == "" && cause != "random" {
					t.Errorf("%s is listed as an expected failure, but did not fail", name)
				}
			}
			causes := map[string]int{}
			for name, cause := range findCauses(t, failed) {
				if want := expected[name]; cause != want && (cause != "envoy" || want != "random") {
					t.Errorf("%s failed with the cause %q, want %q:\n%s", name, cause, want, failed[name])
				}
				causes[cause]++
			}
			t.Logf("Istio %s: %d of %d fixtures pass; failures by cause: %v", release, total-len(failed), total, causes)
		})
	}
}

// readExpectedFailures returns the cause of each failure in a file whose lines
// have a fixture's name, a cause and an explanation.
func readExpectedFailures(t *testing.T, path string) map[string]string {
	causes := map[string]string{}
	for line := range strings.Lines(string(testutil.Must(os.ReadFile(path)))) {
		words := strings.Fields(line)
		switch {
		case len(words) == 0 || words[0] == "#":
		case len(words) < 3:
			t.Fatalf("%s: %q must have a name, a cause and an explanation", path, line)
		default:
			causes[words[0]] = words[1]
		}
	}
	return causes
}

var (
	// logHeader precedes the output of a fixture, and result follows all output.
	logHeader = regexp.MustCompile(`^=== (?:RUN|CONT|NAME|PAUSE) +TestFixtures/(\S+)`)
	result    = regexp.MustCompile(`^ +--- (PASS|FAIL): TestFixtures/(\S+)`)
	// failedLine matches the failure of a request line, and captures its number
	// and whether only the access log was wrong.
	failedLine = regexp.MustCompile(`testdata/[^/\s]+\.txt:(\d+): .*\n\s*(access log: )?`)
)

// runFixtures runs the fixtures that match pattern in a child process. It
// returns their number, and the output of those that failed by name.
func runFixtures(t *testing.T, pattern string) (total int, failed map[string]string) {
	out, err := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestFixtures$/"+pattern, "-test.v",
		"-test.parallel=6").CombinedOutput()
	logs, current := map[string]string{}, ""
	failed = map[string]string{}
	for line := range strings.Lines(string(out)) {
		if m := logHeader.FindStringSubmatch(line); m != nil {
			current = m[1]
		} else if m := result.FindStringSubmatch(line); m != nil {
			total++
			if m[1] == "FAIL" {
				failed[m[2]] = logs[m[2]]
			}
		} else {
			logs[current] += line
		}
	}
	if total == 0 || (err != nil && len(failed) == 0) {
		t.Fatalf("running the fixtures: %v\n%s", err, out[max(0, len(out)-10000):])
	}
	return total, failed
}

// findCauses returns the cause of each failure, given the outputs by name. The
// cause is "gowaypoint" if no other explains it.
func findCauses(t *testing.T, failed map[string]string) map[string]string {
	names := slices.Sorted(maps.Keys(failed))
	causes := make([]string, len(names))
	var all sync.WaitGroup
	slots := make(chan bool, 4) // most of the time is spent waiting for an outcome
	for i, name := range names {
		all.Go(func() {
			slots <- true
			defer func() { <-slots }()
			causes[i] = findCause(t, name, failed[name])
		})
	}
	all.Wait()
	byName := map[string]string{}
	for i, name := range names {
		byName[name] = causes[i]
	}
	return byName
}

func findCause(t *testing.T, name, output string) string {
	ours := failedLines(output)
	switch {
	case strings.Contains(output, istiodFailure):
		return "istiod"
	case len(ours) == 0 && logMismatch.MatchString(output):
		return "log"
	}
	// Any line can depend on a random endpoint, and then passes in some of Envoy's runs.
	const maxRuns = 8
	onlyOurs := slices.Clone(ours)
	for run := 0; run < maxRuns && len(onlyOurs) > 0; run++ {
		out, _ := fixtureOnEnvoyCommand(t, name).CombinedOutput() // it is expected to fail
		envoys := failedLines(string(out))
		onlyOurs = slices.DeleteFunc(onlyOurs, func(line string) bool { return slices.Contains(envoys, line) })
		if len(onlyOurs) == 0 {
			return "envoy"
		}
	}
	t.Logf("%s: gowaypoint fails lines %v, of which Envoy never fails %v", name, ours, onlyOurs)
	if len(onlyOurs) < len(ours) {
		return "random"
	}
	return "gowaypoint"
}

var logMismatch = regexp.MustCompile(`access log|in the proxy's log|was never reported`)

// failedLines returns the numbers of the request lines that got a wrong
// response.
func failedLines(output string) (lines []string) {
	for _, m := range failedLine.FindAllStringSubmatch(output, -1) {
		if m[2] == "" {
			lines = append(lines, m[1])
		}
	}
	return lines
}

// TestStoreXDS stores the xDS for TestStoredXDSIsSupported.
func TestStoreXDS(t *testing.T) {
	for _, release := range releases {
		t.Run(release, func(t *testing.T) {
			t.Setenv(releaseEnvVar, buildRelease(t, release))
			m := Start(t, Options{Manifests: string(testutil.Must(os.ReadFile("testdata/releases/mesh.yaml")))})
			stored, client := storedXDS{}, m.Waypoint.XDSClient()
			for _, url := range []string{xdsclient.TypeListener, xdsclient.TypeCluster, xdsclient.TypeEndpoint} {
				stored[url] = map[string][]byte{}
				for _, entry := range client.Snapshot(url).Entries {
					if r, ok := client.Get(url, entry.Name); ok {
						stored[url][entry.Name] = r.Bytes()
					}
				}
			}
			var file bytes.Buffer
			z := gzip.NewWriter(&file)
			testutil.NoError(t, json.NewEncoder(z).Encode(stored))
			testutil.NoError(t, z.Close())
			testutil.NoError(t, os.WriteFile(storedXDSPath(release), file.Bytes(), 0o644))
		})
	}
}

// TestMatrixOnReleases verifies that each release accepts the matrix, and that its
// rules raise no false alarm.
func TestMatrixOnReleases(t *testing.T) {
	binary := testutil.Must(proxyproc.WaypointBinary(t.Context(), t.TempDir()))
	for _, release := range releases {
		t.Run(release, func(t *testing.T) {
			t.Setenv(releaseEnvVar, buildRelease(t, release))
			t.Run("namespace", checkCorrectNamespace)
			var report conformance.Report
			testutil.NoError(t, json.Unmarshal([]byte(runMatrix(t, binary, release)), &report))
			t.Logf("%d ports, %d requests", len(report.Rules), len(report.Results))
			if len(report.Rules) == 0 || conformance.Count(report.Results, conformance.OutcomeAsExpected) == 0 {
				t.Error("nothing was checked")
			}
			for _, r := range report.Rules {
				if r.Status != conformance.RulesProved {
					t.Errorf("got %+v, want a proof", r)
				}
			}
			for _, r := range report.Results {
				if r.Outcome != conformance.OutcomeAsExpected {
					t.Errorf("%s: %s: %s", r.Service, r.Description, r.Explanation)
				}
			}
		})
	}
}
