package replicas

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// MergedTopSnapshot fetches the /top admin endpoint from every replica of the
// waypoint and merges the request statistics into one snapshot. The merged
// counters never decrease between calls, because they still include the
// requests of replicas that have exited. The exception is the would-be denials
// of dry-run ALLOW policies, which are those that the replicas report now.
func (tr *Tracker) MergedTopSnapshot(ctx context.Context) *admin.TopResponse {
	// An unresponsive replica must not shift the interval.
	at := time.Now()
	results := tr.forEachReplica(func(r *replica, tunnel *kubectl.PortForward) error {
		return tr.sampleReplica(ctx, r, tunnel)
	})
	tr.mu.Lock()
	defer tr.mu.Unlock()
	t := tr.counterTotals.snapshot()
	t.NodeID = tr.WaypointName()
	t.TakenAt = at
	t.QueriedReplicas = tr.summarize(results)
	t.Problems = []problems.Problem{}
	t.ControlPlane.Connected = t.QueriedReplicas.IncludedPodCount > 0
	// These counts start over when a policy changes, so they must not accumulate.
	var unmatchedDryRun []diagnosis.DenialCount
	for _, r := range tr.sortedReplicas() {
		if err, tried := results[r]; !tried || err != nil || r.lastTopSnapshot == nil {
			continue
		}
		t = t.Plus(openConnections(r.lastTopSnapshot))
		unmatchedDryRun = append(unmatchedDryRun, r.lastTopSnapshot.UnmatchedDryRun...)
		if !r.terminating {
			mergeHealth(t, r.podName, r.lastTopSnapshot)
			t.Denials = append(t.Denials, r.lastTopSnapshot.Denials...)
		}
	}
	t.SetUnmatchedDryRun(unmatchedDryRun)
	t.Denials = admin.DenialExamples(t.Denials)
	if t.ServerState == "" {
		t.NotReadyReason = "no replica is available"
	}
	return t
}

// mergeHealth adds the state and the problems that the replica in the named pod
// reported to the combined snapshot t. The waypoint is live if any replica is,
// and connected to istiod only if all replicas are.
func mergeHealth(t *admin.TopResponse, pod string, one *admin.TopResponse) {
	if t.ServerState != "LIVE" {
		t.ServerState = one.ServerState
		t.NotReadyReason = one.NotReadyReason
	}
	if t.ControlPlane.Connected {
		t.ControlPlane = one.ControlPlane
		if !one.ControlPlane.Connected {
			t.ControlPlane.Error = "pod " + pod + ": " + cmp.Or(one.ControlPlane.Error, "not connected")
		}
	}
	for _, p := range one.Problems {
		if !slices.ContainsFunc(t.Problems, func(q problems.Problem) bool {
			return p.Kind == q.Kind && p.Reason == q.Reason && p.AffectedScope == q.AffectedScope
		}) {
			t.Problems = append(t.Problems, p)
		}
	}
}

// sampleReplica reads a replica's /top and adds the increase to the totals.
func (tr *Tracker) sampleReplica(ctx context.Context, r *replica, tunnel *kubectl.PortForward) error {
	r.sampleMu.Lock()
	defer r.sampleMu.Unlock()
	body, err := Fetch(ctx, "http://"+tunnel.Address+"/top")
	now := &admin.TopResponse{}
	if err == nil {
		err = json.Unmarshal(body, now)
	}
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if err != nil {
		if r.portForward != nil && ctx.Err() == nil {
			r.lastTopSnapshot = nil // discard the baseline; see keepConnected
		}
		return err
	}
	if r.lastTopSnapshot != nil {
		tr.counterTotals.addIncreaseBetweenSamples(r.lastTopSnapshot, now)
	}
	r.lastTopSnapshot = now
	if !r.removed { // otherwise its totals may already count as those of an exited replica
		tr.counterTotals.connections[r] = withoutOpen(now.Connections)
	}
	return nil
}
