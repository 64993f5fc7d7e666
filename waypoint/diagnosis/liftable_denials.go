package diagnosis

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// maxLiftableGroups is the number of combinations of a Service, a client and settings
// that are counted separately. Further ones share the Service "other", without a client.
const maxLiftableGroups = 1000

// A LiftableCount is the number of a client's requests to a Service that were denied since
// startup, and that the policies would allow with a setting of the proxy. It omits the
// denials that the proxy had no time to explain.
type LiftableCount struct {
	Service string `json:"service"`
	Client  string `json:"client"`
	// Settings is [telemetry.Verdict.LiftedBy].
	Settings string `json:"settings"`
	Denials  uint64 `json:"denials"`
	// Last and Reason describe the latest denial.
	Last   time.Time `json:"last"`
	Reason string    `json:"reason"`
}

// Key returns what c counts.
func (c LiftableCount) Key() [3]string { return [3]string{c.Service, c.Client, c.Settings} }

type liftableDenials struct {
	mu     sync.Mutex
	groups map[[3]string]LiftableCount
}

// observe counts r if a setting would lift its denial.
func (l *liftableDenials) observe(r *telemetry.Record) {
	if !r.Denied() || r.Authz.LiftedBy == "" {
		return
	}
	c := LiftableCount{
		Service:  r.CalledService(),
		Client:   strings.Clone(r.PeerPrincipal),
		Settings: r.Authz.LiftedBy,
		Last:     time.Now(),
		Reason:   r.Authz.Reason(),
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.groups == nil {
		l.groups = map[[3]string]LiftableCount{}
	}
	if _, isKnown := l.groups[c.Key()]; !isKnown && len(l.groups) >= maxLiftableGroups {
		c.Service = "other"
		c.Client = ""
	}
	c.Denials = l.groups[c.Key()].Denials + 1
	l.groups[c.Key()] = c
}

// LiftableDenials returns the counts of the denials that a setting would lift, sorted by
// Service, client and settings. The result is never nil.
func (l *Log) LiftableDenials() []LiftableCount {
	all := []LiftableCount{}
	l.liftable.mu.Lock()
	for _, c := range l.liftable.groups {
		all = append(all, c)
	}
	l.liftable.mu.Unlock()
	slices.SortFunc(all, func(a, b LiftableCount) int {
		first, second := a.Key(), b.Key()
		return slices.Compare(first[:], second[:])
	})
	return all
}
