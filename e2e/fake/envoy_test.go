//go:build envoy

package fake

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// fixtureFilterEnvVar is the environment variable that selects the fixtures to
// run against Envoy, as a regular expression. If it is empty, all fixtures run.
const fixtureFilterEnvVar = "ON_ENVOY"

// TestFixturesOnEnvoy runs the fixtures against a real Envoy, so that their
// expectations are known to match Envoy's behavior. A fixture declares any
// intentional difference; see fixture.go. Each fixture runs in a process with a
// dedicated network namespace, in which the pods have their real addresses.
// That process also checks preflight; see runFixtureWithPreflight.
func TestFixturesOnEnvoy(t *testing.T) {
	if isTestingRealEnvoy() {
		t.Fatal("this test sets up Envoy mode itself; run it without that mode")
	}
	if _, err := envoy.Binary(t.Context()); err != nil { // download while the network is available
		t.Fatal(err)
	}
	slots := make(chan bool, runtime.NumCPU())
	names := selectedFixtures(t)
	if filter := os.Getenv(fixtureFilterEnvVar); filter != "" && len(names) == 0 {
		t.Fatalf("no fixture that can run on Envoy matches %q", filter)
	}
	for _, name := range names {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			slots <- true
			defer func() { <-slots }()
			cmd := fixtureOnEnvoyCommand(t, name)
			out, err := cmd.CombinedOutput()
			if err != nil || !bytes.Contains(out, []byte("--- PASS: TestFixtures/"+name+" ")) {
				t.Errorf("fixture %v did not pass on Envoy: %v\n%s", name, err, out)
			}
		})
	}
}

// fixtureOnEnvoyCommand returns a command that runs this test binary on one
// fixture against Envoy, in a new network namespace.
func fixtureOnEnvoyCommand(t *testing.T, name string) *exec.Cmd {
	return commandOnEnvoy(t, "-test.run=^TestFixtures$/^"+regexp.QuoteMeta(name)+"$", "-test.v")
}

// commandOnEnvoy is like fixtureOnEnvoyCommand for any test.
func commandOnEnvoy(t *testing.T, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
	// By default, Envoy uses a coarse clock, and its timers can fire a few
	// milliseconds before the minimum duration that a fixture expects.
	cmd.Env = append(os.Environ(), envoyRunEnvVar+"=1", "EVENT_PRECISE_TIMER=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	if os.Geteuid() != 0 { // become root in a user namespace
		cmd.SysProcAttr.Cloneflags |= unix.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Geteuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getegid(), Size: 1}}
	}
	return cmd
}

// selectedFixtures returns the names of the fixtures that match
// fixtureFilterEnvVar, and that Envoy can run or that are in dumpOnly.
func selectedFixtures(t *testing.T) (names []string) {
	files, err := filepath.Glob("testdata/*.txt")
	testutil.NoError(t, err)
	for _, f := range files {
		name := strings.TrimSuffix(filepath.Base(f), ".txt")
		fixture, err := readFixture(f)
		if err != nil || (fixture.skipEnvoyReason != "" && !slices.Contains(dumpOnly, name)) {
			continue // TestFixtures reports parse errors
		}
		names = append(names, name)
		if dependsOnDefaultRoute(f) {
			names = append(names, name+releasedRouteSuffix)
		}
	}
	which, err := regexp.Compile(os.Getenv(fixtureFilterEnvVar))
	testutil.NoError(t, err)
	return slices.DeleteFunc(names, func(n string) bool { return !which.MatchString(n) })
}
