package callout

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// An OutageTracker records which of the external services that filters call are
// failing. The zero value is ready for use, and a nil tracker records nothing.
// All methods are safe for concurrent use.
type OutageTracker struct {
	Notifier problems.Notifier

	outageCount atomic.Int64 // len(outages), readable without mu
	mu          sync.Mutex
	outages     map[externalServiceKey]externalServiceOutage
}

type externalServiceKey struct{ description, cluster string }

type externalServiceOutage struct {
	startedAt, lastFailure time.Time
	failsClosed            bool
	err                    error
}

// outageExpiry is how long an outage is reported after the last failed call.
// Outages must expire because the service may never be called again.
const outageExpiry = 5 * time.Minute

// RecordCall records the outcome of a call to an external service in the given
// cluster. A non-nil err starts or extends an outage, and a nil err ends it.
// description names the service, for example "the rate limit service". denied
// is true if the calling filter fails closed, so that clients' requests are
// rejected during the outage. A call that fails with [rpc.ErrUnsendable] is not
// recorded, because the service is not at fault.
func (t *OutageTracker) RecordCall(description, cluster string, denied bool, err error) {
	if t == nil || (err == nil && t.outageCount.Load() == 0) || errors.Is(err, rpc.ErrUnsendable) {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	defer func() { t.outageCount.Store(int64(len(t.outages))) }()
	key, now := externalServiceKey{description, cluster}, time.Now()
	if err == nil {
		delete(t.outages, key)
		return
	}
	o, known := t.outages[key]
	if !known || now.Sub(o.lastFailure) > outageExpiry {
		o.startedAt = now
	}
	o.lastFailure = now
	o.failsClosed = denied
	o.err = err
	if status, ok := errors.AsType[*rpc.StatusError](err); ok {
		// The service's message may quote a request. The failure log has it
		// without the request's values.
		o.err = fmt.Errorf("gRPC status %d", status.Code)
	}
	if t.outages == nil {
		t.outages = map[externalServiceKey]externalServiceOutage{}
	}
	t.outages[key] = o
	t.Notifier.Notify()
}

// ForgetUnused ends the outages of the clusters for which isUsed returns false.
func (t *OutageTracker) ForgetUnused(isUsed func(cluster string) bool) {
	t.mu.Lock()
	keys := slices.Collect(maps.Keys(t.outages))
	t.mu.Unlock()
	for _, key := range keys {
		if !isUsed(key.cluster) { // it may be slow, so calls must not wait for it
			t.RecordCall(key.description, key.cluster, false, nil)
			t.Notifier.Notify()
		}
	}
}

// Problems returns one problem for each service that is currently failing.
func (t *OutageTracker) Problems() (list []problems.Problem) {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer func() { t.outageCount.Store(int64(len(t.outages))) }()
	for key, o := range t.outages {
		if time.Since(o.lastFailure) > outageExpiry {
			delete(t.outages, key)
			continue
		}
		p := problems.Problem{
			Kind: problems.ServiceDown,
			Reason: key.description +
				" is unavailable; requests are allowed without calling it",
			Error:         o.err.Error(),
			AffectedScope: "cluster " + key.cluster,
			TrafficImpact: problems.ServesAll,
			Since:         o.startedAt,
			Expires:       o.lastFailure.Add(outageExpiry),
			Hint:          "Check that the service is running and that the configured port is correct.",
		}
		if o.failsClosed {
			p.Reason = key.description + " is unavailable; requests that depend on it are denied"
			p.TrafficImpact = problems.ServesNone
		}
		list = append(list, p)
	}
	return list
}
