package replicas

import (
	"maps"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// totalsAcrossReplicas accumulates the increases of all replicas' counters. A
// sum of their current values would decrease whenever a replica exits.
type totalsAcrossReplicas struct {
	// hasBaselineSample is set after the first sample of the initial replicas.
	// The route counts in that sample date from another client's session and
	// serve only as a baseline.
	hasBaselineSample bool
	sum               *admin.TopResponse
	// connections has the latest TCP totals of each replica, even of one that does
	// not respond. exited has the sum for the replicas that are gone.
	connections map[*replica][]metrics.ConnectionCounts
	exited      *admin.TopResponse
}

func newCounterTotals() *totalsAcrossReplicas {
	sum := &admin.TopResponse{CountingSince: time.Now(), FailureCauseDescriptions: map[failures.Cause]string{}}
	return &totalsAcrossReplicas{
		sum:         sum,
		connections: map[*replica][]metrics.ConnectionCounts{},
		exited:      &admin.TopResponse{},
	}
}

// addIncreaseBetweenSamples adds to the totals the amount by which one
// replica's counters grew between an earlier and a later /top response.
func (t *totalsAcrossReplicas) addIncreaseBetweenSamples(before, now *admin.TopResponse) {
	increase := now.Minus(before)
	if !t.hasBaselineSample {
		increase.RouteCounts = nil
		increase.CallerCounts = nil
		increase.Connections = nil
	}
	increase.Connections = withoutOpen(increase.Connections)
	t.sum = t.sum.Plus(increase)
	maps.Copy(t.sum.FailureCauseDescriptions, now.FailureCauseDescriptions)
}

// snapshot returns a copy of the totals.
func (t *totalsAcrossReplicas) snapshot() *admin.TopResponse {
	out := t.sum.Plus(&admin.TopResponse{})
	out.FailureCauseDescriptions = maps.Clone(out.FailureCauseDescriptions)
	out.ConnectionTotals = t.connectionTotals()
	return out
}

// connectionTotals returns the TCP traffic of all replicas since they started.
func (t *totalsAcrossReplicas) connectionTotals() []metrics.ConnectionCounts {
	running := &admin.TopResponse{}
	for r, connections := range t.connections {
		if r.removed {
			t.exited = t.exited.Plus(&admin.TopResponse{Connections: connections})
			delete(t.connections, r)
		} else {
			running.Connections = append(running.Connections, connections...)
		}
	}
	return t.exited.Plus(running).Connections
}

// withoutOpen returns a copy of connections without the number of open ones, which
// does not accumulate. See openConnections.
func withoutOpen(connections []metrics.ConnectionCounts) []metrics.ConnectionCounts {
	connections = slices.Clone(connections)
	for i := range connections {
		connections[i].Open = 0
	}
	return connections
}

// openConnections returns a response that has only the open connections of sample.
func openConnections(sample *admin.TopResponse) *admin.TopResponse {
	open := &admin.TopResponse{}
	for _, c := range sample.Connections {
		counts := metrics.ConnectionCounts{ConnectionKey: c.ConnectionKey, Open: c.Open}
		open.Connections = append(open.Connections, counts)
	}
	return open
}
