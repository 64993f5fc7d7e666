package istiod

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestNewestIsTheTestedRelease verifies that the commands default to the release with which
// the tests compare them.
func TestNewestIsTheTestedRelease(t *testing.T) {
	want := "\tistio.io/istio v" + istio.Newest.String() + "\n"
	if !strings.Contains(testutil.ReadFile(t, "../../go.mod"), want) {
		t.Errorf("e2e/go.mod does not require %q; update newestKnownVersion in authz/istio", want)
	}
}
