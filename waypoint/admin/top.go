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
type TopSnapshot struct {
	// Node is the pod's name and namespace, as istiod knows it.
	Node string `json:"node"`
	// At is the time of the answer, Since that since which routes are counted; policies and failures are counted since the start.
	At       time.Time             `json:"at"`
	Since    time.Time             `json:"since"`
	Routes   []metrics.RouteCounts `json:"routes"`
	Policies []PolicyDecisionCount `json:"policies"`
	// Callers are the counts by caller and Service, for the same period as Routes.
	Callers []metrics.CallerCounts `json:"callers,omitempty"`
	// ApplicationResponses count the 404 and 429 responses that came from
	// applications. They are not failures.
	ApplicationResponses []diagnosis.FailureCount `json:"application_responses,omitempty"`
	// Failures are requests and TCP sessions that failed, by cause and by where they were to go, the latest first.
	Failures []diagnosis.FailureCount `json:"failures"`
	// Causes say in a few words what each cause among Failures is.
	Causes map[failures.Cause]string `json:"causes"`
	// Problems are those of the waypoint itself that last, the oldest first.
	Problems []problems.Problem `json:"problems"`
	// State is that of /ready, Waiting what the waypoint is not ready for.
	State          string             `json:"state"`
	NotReadyReason string             `json:"waiting,omitempty"`
	ControlPlane   ControlPlaneStatus `json:"control"`
	// Replicas is set only in a response that merges several replicas.
	Replicas *ReplicaCoverage `json:"replicas,omitempty"`
}

// TopControl is the connection to the control plane.
type ControlPlaneStatus struct {
	Connected bool      `json:"connected"`
	Since     time.Time `json:"since"`
	// Error is why it was last without one.
	Error string `json:"error,omitempty"`
}

// TopPolicy is how often a policy has decided; see metrics.Decisions.
type PolicyDecisionCount struct {
	Policy      string `json:"policy"`
	Action      string `json:"action"`
	Result      string `json:"result"`
	Enforcement string `json:"enforcement"`
	Decisions   uint64 `json:"decisions"`
}

// topPage answers /top, and so keeps the counting of routes on for another half minute.
func (s *Server) serveTop(w http.ResponseWriter, _ *http.Request) {
	t := TopSnapshot{
		Node: s.sources.Node().GetId(), Policies: []PolicyDecisionCount{}, Failures: s.sources.Failures().All(),
		Causes: map[failures.Cause]string{}, State: s.state().String(), Problems: s.sources.Problems().Current(),
	}
	for i := range t.Failures {
		t.Causes[t.Failures[i].Cause] = t.Failures[i].Cause.Title()
	}
	if err := s.sources.Ready(); err != nil {
		t.NotReadyReason = err.Error()
	}
	now := s.sources.XDS().Status()
	t.ControlPlane = ControlPlaneStatus{Connected: now.Connected, Since: now.Since}
	if !now.Connected {
		t.ControlPlane.Error = now.LastError
	}
	t.Routes, t.Since = s.sources.Registry().Routes.Snapshot()
	t.Callers, t.ApplicationResponses = s.sources.Registry().Routes.Callers(),
		s.sources.Failures().ApplicationResponses()
	if t.Routes == nil {
		t.Routes = []metrics.RouteCounts{}
	}
	for l, n := range s.sources.Registry().Decisions.All {
		t.Policies = append(t.Policies, PolicyDecisionCount{l.Policy, l.Action, l.Result(), l.Enforcement(), n})
	}
	t.At = time.Now()
	writeJSONValue(w, t)
}
