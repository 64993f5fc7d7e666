package callout

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/problems"
)

// Services knows which of the services that filters ask give no answer. The zero value is ready; nil knows nothing. All methods may be called from any goroutine.
type Services struct {
	Bell problems.Bell

	failing atomic.Int64 // how many of down
	mu      sync.Mutex
	down    map[service]outage
}

type service struct{ what, cluster string }

type outage struct {
	since, last time.Time
	denied      bool
	err         error
}

// remembered is how long an outage counts after the last question that had no answer: nobody may ask any more.
const remembered = 5 * time.Minute

// Note takes the outcome of a call. what names the service, such as "the rate limit service"; denied tells whether requests are denied as long as it fails.
func (all *Services) Note(what, cluster string, denied bool, err error) {
	if all == nil || err == nil && all.failing.Load() == 0 {
		return
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	defer func() { all.failing.Store(int64(len(all.down))) }()
	key, now := service{what, cluster}, time.Now()
	if err == nil {
		delete(all.down, key)
		return
	}
	o, known := all.down[key]
	if !known || now.Sub(o.last) > remembered {
		o.since = now
	}
	o.last, o.denied, o.err = now, denied, err
	if all.down == nil {
		all.down = map[service]outage{}
	}
	all.down[key] = o
	all.Bell.Ring()
}

// Problems are those that give no answer now.
func (all *Services) Problems() (list []problems.Problem) {
	all.mu.Lock()
	defer all.mu.Unlock()
	defer func() { all.failing.Store(int64(len(all.down))) }()
	for key, o := range all.down {
		if time.Since(o.last) > remembered {
			delete(all.down, key)
			continue
		}
		p := problems.Problem{
			Kind: problems.Service, Reason: key.what + " is unavailable; requests are allowed without calling it", Error: o.err.Error(), Affects: "cluster " + key.cluster,
			Serves: problems.Everything, Since: o.since, LookAt: "Check that the service is running and that the configured port is correct.",
		}
		if o.denied {
			p.Reason, p.Serves = key.what+" is unavailable; requests that depend on it are denied", problems.Nobody
		}
		list = append(list, p)
	}
	return list
}
