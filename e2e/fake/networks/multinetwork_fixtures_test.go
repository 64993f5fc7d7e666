package networks

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"istio.io/istio/pilot/pkg/features"
	istiolog "istio.io/istio/pkg/log"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/e2e/fake/networks/on"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) {
	for _, s := range istiolog.Scopes() { // istiod's logs are verbose
		s.SetOutputLevel(istiolog.NoneLevel)
	}
	code := m.Run()
	_ = os.Remove(fake.AccessLogPath()) // the file may not exist
	os.Exit(code)
}

// TestFixtures runs the multi-network test scenarios in testdata/*.txt.
func TestFixtures(t *testing.T) {
	if on.ErrEnablingMultiNetwork != nil || !features.EnableAmbientMultiNetwork {
		t.Fatalf("istiod was initialized without multi-network support: %v", on.ErrEnablingMultiNetwork)
	}
	files := testutil.Glob(t, "testdata/*.txt")
	for _, path := range files {
		t.Run(strings.TrimSuffix(filepath.Base(path), ".txt"), func(t *testing.T) {
			t.Parallel()
			fake.RunFixture(t, path)
		})
	}
}
