package admin

import (
	"net/http"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/problems"
)

// Top is what /top answers: totals, of which `waypoint top` takes two and shows the difference. Envoy has no such page.
type Top struct {
	// Node is the pod's name and namespace, as istiod knows it.
	Node string `json:"node"`
	// At is the time of the answer, Since that since which routes are counted; policies and failures are counted since the start.
	At       time.Time             `json:"at"`
	Since    time.Time             `json:"since"`
	Routes   []metrics.RouteCounts `json:"routes"`
	Policies []TopPolicy           `json:"policies"`
	// Callers are the counts by caller and Service, for the same period as Routes.
	Callers []metrics.CallerCounts `json:"callers,omitempty"`
	// ApplicationResponses count the 404 and 429 responses that came from
	// applications. They are not failures.
	ApplicationResponses []diagnosis.Count `json:"application_responses,omitempty"`
	// Failures are requests and TCP sessions that failed, by cause and by where they were to go, the latest first.
	Failures []diagnosis.Count `json:"failures"`
	// Causes say in a few words what each cause among Failures is.
	Causes map[failures.Cause]string `json:"causes"`
	// Problems are those of the waypoint itself that last, the oldest first.
	Problems []problems.Problem `json:"problems"`
	// State is that of /ready, Waiting what the waypoint is not ready for.
	State   string     `json:"state"`
	Waiting string     `json:"waiting,omitempty"`
	Control TopControl `json:"control"`
	// Replicas is set only in a response that merges several replicas.
	Replicas *Coverage `json:"replicas,omitempty"`
}

// TopControl is the connection to the control plane.
type TopControl struct {
	Connected bool      `json:"connected"`
	Since     time.Time `json:"since"`
	// Error is why it was last without one.
	Error string `json:"error,omitempty"`
}

// TopPolicy is how often a policy has decided; see metrics.Decisions.
type TopPolicy struct {
	Policy      string `json:"policy"`
	Action      string `json:"action"`
	Result      string `json:"result"`
	Enforcement string `json:"enforcement"`
	Decisions   uint64 `json:"decisions"`
}

// topPage answers /top, and so keeps the counting of routes on for another half minute.
func (s *Server) topPage(w http.ResponseWriter, _ *http.Request) {
	t := Top{Node: s.src.Node().GetId(), Policies: []TopPolicy{}, Failures: s.src.Failures().All(), Causes: map[failures.Cause]string{}, State: s.state().String(), Problems: s.src.Problems().Now()}
	for i := range t.Failures {
		t.Causes[t.Failures[i].Cause] = t.Failures[i].Cause.Title()
	}
	if err := s.src.Ready(); err != nil {
		t.Waiting = err.Error()
	}
	now := s.src.XDS().Status()
	t.Control = TopControl{Connected: now.Connected, Since: now.Since}
	if !now.Connected {
		t.Control.Error = now.LastError
	}
	t.Routes, t.Since = s.src.Registry().Routes.Snapshot()
	t.Callers, t.ApplicationResponses = s.src.Registry().Routes.Callers(), s.src.Failures().ApplicationResponses()
	if t.Routes == nil {
		t.Routes = []metrics.RouteCounts{}
	}
	for l, n := range s.src.Registry().Decisions.All {
		t.Policies = append(t.Policies, TopPolicy{l.Policy, l.Action, l.Result(), l.Enforcement(), n})
	}
	t.At = time.Now()
	answerJSON(w, t)
}
