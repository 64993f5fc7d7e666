package generated

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	istiolog "istio.io/istio/pkg/log"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/authzcmd"
)

func TestMain(m *testing.M) {
	for _, scope := range istiolog.Scopes() {
		scope.SetOutputLevel(istiolog.NoneLevel)
	}
	// Each istiod creates a lot of garbage. The variable keeps the commands from
	// setting a memory limit of their own.
	debug.SetGCPercent(400)
	if err := os.Setenv("GOGC", "400"); err != nil {
		panic(err)
	}
	os.Exit(m.Run())
}

func setting(name string, otherwise int) int {
	n, _ := strconv.Atoi(os.Getenv(name))
	return cmp.Or(n, otherwise)
}

// meshes returns the number of meshes for a test with the given share. The
// default is the most that CI can check in about a minute.
func meshes(share int) int { return max(setting("MESHES", 72)/share, 1) }

// forEachSeed runs f in a parallel subtest for each seed, and returns when all
// have ended. A test whose meshes cost more passes a share above 1, and gets that
// fraction of them.
func forEachSeed(t *testing.T, share int, f func(t *testing.T, seed uint64)) {
	t.Helper()
	t.Run("seed", func(t *testing.T) {
		first := setting("SEED", 1)
		for i := range meshes(share) {
			t.Run(fmt.Sprint(first+i), func(t *testing.T) {
				t.Parallel()
				f(t, uint64(first+i))
			})
		}
	})
}

// optionsFor gives every fifth mesh an object that the tools do not understand.
func optionsFor(seed uint64) Options { return Options{Unknown: seed%5 == 0} }

// toolOptions also gives every other mesh some rare features, every third a
// combination of objects, and another third an override.
func toolOptions(seed uint64) Options {
	o := optionsFor(seed)
	o.Rare = seed%2 == 0
	o.Combination = seed%3 == 0
	o.Override = seed%3 == 1
	return o
}

// shrinks limits the failures that are minimized, which takes up to a minute.
var shrinks atomic.Int32

// failIf fails the test with a minimal mesh if problem returns a description for
// m. It asks twice, because istiod does not signal when it has settled.
func failIf(t *testing.T, m Mesh, problem func(Mesh) string) {
	t.Helper()
	if problem(m) == "" {
		return
	}
	if int(shrinks.Add(1)) <= setting("SHRINK", 2) {
		m = Shrink(m, func(m Mesh) bool { return problem(m) != "" })
	}
	if text := problem(m); text != "" {
		t.Errorf("%s\nin this mesh:\n%s", text, m.YAML())
	}
}

// runAuthz runs "waypoint authz" and returns its standard output and exit code.
// For an error, it returns the message instead.
func runAuthz(stdin string, args ...string) (string, int) {
	c := authzcmd.Command()
	defer clearFlags(c)
	var out, notes bytes.Buffer
	c.SetArgs(args)
	c.SetIn(strings.NewReader(stdin))
	c.SetOut(&out)
	c.SetErr(&notes)
	c.SilenceUsage = true
	c.SilenceErrors = true
	var exit interface{ ExitCode() int }
	err := c.Execute()
	switch {
	case errors.As(err, &exit):
		return out.String(), exit.ExitCode()
	case err != nil:
		return err.Error(), 2
	}
	return out.String(), 0
}

// linkedRelease returns the flag that names the release of the istiod in these tests.
func linkedRelease() string { return "--istio=" + istio.Newest.String() }

// clearFlags lets the garbage collector free c and its input. Cobra keeps each
// flag that has a completion function forever, which adds up to 5 MB per mesh.
func clearFlags(c *cobra.Command) {
	c.Flags().VisitAll(func(f *pflag.Flag) { f.Value = nil })
	for _, sub := range c.Commands() {
		clearFlags(sub)
	}
}

func writeMesh(t *testing.T, m Mesh) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "mesh.yaml")
	testutil.WriteFile(t, path, m.YAML())
	return path
}

// observe returns the outcomes of each request in m.
func observe(t *testing.T, m Mesh, requests []Request) (all [][]Outcome) {
	t.Helper()
	Run(t, m, func(c *Cluster) {
		for _, r := range requests {
			all = append(all, c.Send(r))
		}
	})
	return all
}
