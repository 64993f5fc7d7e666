package callout

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/problems"
)

// Services knows which of the services that filters ask give no answer. The zero value is ready; nil knows nothing. All methods may be called from any goroutine.
type OutageTracker struct {
	Notifier problems.Notifier

	outageCount atomic.Int64 // how many of down
	mu          sync.Mutex
	outages     map[serviceKey]outage
}

type serviceKey struct{ description, cluster string }

type outage struct {
	since, lastFailure time.Time
	deniesRequests     bool
	err                error
}

// remembered is how long an outage counts after the last question that had no answer: nobody may ask any more.
const outageExpiry = 5 * time.Minute

// Note takes the outcome of a call. what names the service, such as "the rate limit service"; denied tells whether requests are denied as long as it fails.
func (t *OutageTracker) RecordCall(description, cluster string, denied bool, err error) {
	if t == nil || err == nil && t.outageCount.Load() == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	defer func() { t.outageCount.Store(int64(len(t.outages))) }()
	key, now := serviceKey{description, cluster}, time.Now()
	if err == nil {
		delete(t.outages, key)
		return
	}
	o, known := t.outages[key]
	if !known || now.Sub(o.lastFailure) > outageExpiry {
		o.since = now
	}
	o.lastFailure, o.deniesRequests, o.err = now, denied, err
	if t.outages == nil {
		t.outages = map[serviceKey]outage{}
	}
	t.outages[key] = o
	t.Notifier.Notify()
}

// Problems are those that give no answer now.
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
			Kind: problems.ServiceDown, Reason: key.description +
				" is unavailable; requests are allowed without calling it", Error: o.err.Error(),
			Affects: "cluster " + key.cluster,
			Serves:  problems.ServesAll, Since: o.since,
			Hint: "Check that the service is running and that the configured port is correct.",
		}
		if o.deniesRequests {
			p.Reason, p.Serves = key.description+" is unavailable; requests that depend on it are denied",
				problems.ServesNone
		}
		list = append(list, p)
	}
	return list
}
