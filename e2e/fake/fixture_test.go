package fake

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	istiolog "istio.io/istio/pkg/log"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) {
	for _, s := range istiolog.Scopes() { // istiod's logs are very verbose
		s.SetOutputLevel(istiolog.NoneLevel)
	}
	if isTestingRealEnvoy() {
		if err := routeMeshIPsToLocalhost(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	}
	code := m.Run()
	_ = os.Remove(AccessLogPath()) // the file may not exist
	os.Exit(code)
}

// TestFixtures runs every fixture in testdata/*.txt.
func TestFixtures(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	testutil.NoError(t, err)
	if len(files) < 40 {
		t.Errorf("found %d fixtures, want at least 40", len(files))
	}
	for _, path := range files {
		t.Run(strings.TrimSuffix(filepath.Base(path), ".txt"), func(t *testing.T) {
			t.Parallel()
			if isTestingRealEnvoy() && os.Getenv(releaseEnvVar) == "" {
				runFixtureWithPreflight(t, path)
			} else {
				RunFixture(t, path)
			}
		})
		if dependsOnDefaultRoute(path) && os.Getenv(releaseEnvVar) == "" {
			t.Run(strings.TrimSuffix(filepath.Base(path), ".txt")+releasedRouteSuffix, func(t *testing.T) {
				t.Parallel()
				runFixture(t, withReleasedRoute(testutil.Must(readFixture(path))))
			})
		}
	}
}
