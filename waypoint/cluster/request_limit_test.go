package cluster

import (
	"errors"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestMaxRequestsAppliesToIdleConnections(t *testing.T) {
	addr, _ := startHTTP1Backend(t)
	_, c := newSingleCluster(t, &compiled.Cluster{
		Endpoints:       []*compiled.Endpoint{newTestEndpoint(addr, 1, 0, 0)},
		CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 2, MaxPending: 2, MaxRequests: 1},
	})
	h := c.Hosts()[0]
	// The two pool keys leave an idle connection beside the busy one.
	other := &PoolKey{ServerName: "other"}
	testutil.NoError(t, sendGet(h))
	busy, err := h.AcquireStream(t.Context(), message.HTTP11, other)
	testutil.NoError(t, err)
	defer busy.Release()

	if _, ok := h.TryAcquireStream(message.HTTP11, nil); ok {
		t.Fatal("TryAcquireStream() exceeded max_requests")
	}
	if _, err := h.AcquireStream(t.Context(), message.HTTP11, nil); !errors.Is(err, ErrOverflow) {
		t.Errorf("AcquireStream() = %v, want ErrOverflow", err)
	}
}
