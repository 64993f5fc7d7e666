package httpservice

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	logspb "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	"google.golang.org/grpc"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestGRPCReconnectBackoffIsCapped verifies that the client redials about every
// two seconds, however long the collector has been down.
func TestGRPCReconnectBackoffIsCapped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tries []time.Time
		g, err := NewGRPC("logs", func(context.Context) (net.Conn, error) {
			tries = append(tries, time.Now())
			return nil, errors.New("it is away")
		})
		testutil.NoError(t, err)
		const downtime = 10 * time.Minute
		ctx, cancel := context.WithTimeout(t.Context(), downtime)
		defer cancel()
		if _, err := logspb.NewLogsServiceClient(g).Export(ctx, nil, grpc.WaitForReady(true)); err == nil {
			t.Fatal("Export() to a closed port succeeded, want an error")
		}
		if err := g.Close(); err != nil {
			t.Error(err)
		}
		synctest.Wait()
		for i := 1; i < len(tries); i++ {
			if d := tries[i].Sub(tries[i-1]); d > LongestRetry*5/4 {
				t.Errorf("waited %v between attempts %d and %d, want at most %v", d, i-1, i, LongestRetry*5/4)
			}
		}
		if len(tries) < int(downtime/LongestRetry)/2 {
			t.Errorf("got %d connection attempts in %v, want at least %v",
				len(tries), downtime, int(downtime/LongestRetry)/2)
		}
	})
}
