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

// envChosen names the fixtures that a real Envoy carries out, as a regular expression; empty: all.
const fixtureFilterEnvVar = "ON_ENVOY"

// TestFixturesOnEnvoy has a real Envoy carry out fixtures, so that no expectation is a guess. Where it answers otherwise on purpose, the fixture says so: see fixture.go.
// Each runs in a process with a network of its own, in which pods have their addresses.
func TestFixturesOnEnvoy(t *testing.T) {
	if isEnvoyRun() {
		t.Fatal("this test starts itself")
	}
	if _, err := envoy.Binary(t.Context()); err != nil { // before there is no network
		t.Fatal(err)
	}
	slots := make(chan bool, runtime.NumCPU())
	for _, name := range selectedFixtures(t) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			slots <- true
			defer func() { <-slots }()
			cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestFixtures$/^"+regexp.QuoteMeta(name)+"$",
				"-test.v") //nolint:gosec // this very program
			cmd.Env = append(os.Environ(), envoyRunEnvVar+"=1")
			cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
			if os.Geteuid() != 0 { // root of a namespace of one's own may do the same
				cmd.SysProcAttr.Cloneflags |= unix.CLONE_NEWUSER
				cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Geteuid(), Size: 1}}
				cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getegid(), Size: 1}}
			}
			out, err := cmd.CombinedOutput()
			if err != nil || !bytes.Contains(out, []byte("--- PASS: TestFixtures/"+name+" ")) {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
}

// onTurn are the fixtures that were asked for.
func selectedFixtures(t *testing.T) (names []string) {
	files, err := filepath.Glob("testdata/*.txt")
	testutil.NoError(t, err)
	for _, f := range files {
		fixture, err := readFixture(f)
		if err != nil || fixture.skipEnvoyReason != "" {
			continue // TestFixtures says what is wrong
		}
		names = append(names, strings.TrimSuffix(filepath.Base(f), ".txt"))
	}
	which, err := regexp.Compile(os.Getenv(fixtureFilterEnvVar))
	testutil.NoError(t, err)
	return slices.DeleteFunc(names, func(n string) bool { return !which.MatchString(n) })
}
