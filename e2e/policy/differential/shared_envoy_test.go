//go:build envoy

package differential

import (
	"context"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/reference"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// startSharedEnvoy starts the Envoy that all tests share, on the first call.
// The tests must use it sequentially.
var startSharedEnvoy = sync.OnceValues(func() (*reference.Envoy, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	return reference.Start(ctx)
})

func sharedEnvoy(t *testing.T) *reference.Envoy {
	t.Helper()
	e, err := startSharedEnvoy()
	testutil.NoError(t, err)
	runningEnvoy = e
	return e
}

var runningEnvoy *reference.Envoy

func TestMain(m *testing.M) {
	code := m.Run()
	if runningEnvoy != nil {
		runningEnvoy.Stop()
	}
	os.Exit(code)
}
