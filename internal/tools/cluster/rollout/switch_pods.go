package rollout

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/trafficdiff"
)

// This file watches the pods during a switch: it notices crashes, and gives their traffic
// to package trafficdiff.

// newWatch returns the watch of the traffic of s, which writes its progress to log.
func (s *Switch) newWatch(log io.Writer) *trafficdiff.Watch {
	return &trafficdiff.Watch{
		Waypoint: s.waypoint.String(),
		Log:      log,
		IsRevert: s.toEnvoy,
		IsShared: s.cluster.hostsSharedWith(s.waypoint),
	}
}

// watchTraffic watches the new pods until they have had all of the traffic for
// long enough. It returns an error if the switch must be undone.
func (r *switchRun) watchTraffic(ctx context.Context) (passed, doubts []string, err error) {
	if r.Watch == 0 {
		return nil, []string{"the traffic was not watched, because --verify is 0"}, nil
	}

	fmt.Fprintf(r.Log, "watching the traffic of waypoint %s until the old pods have stopped, and for at least %v more\n",
		r.waypoint, r.Watch)
	summary, err := r.traffic.Run(r.timeout(), func() (trafficdiff.Round, error) {
		w, err := r.workload(ctx)
		if err != nil {
			return trafficdiff.Round{}, err
		}
		round, err := r.sampleNewPods(ctx, w)
		round.IsComplete = !slices.ContainsFunc(w.pods, func(p replicas.Pod) bool { return p.Terminating() })
		return round, err
	})
	if err != nil {
		return nil, nil, err
	}
	r.unchecked = summary.NotChecked
	return summary.Passed, summary.Doubts, r.checkNoCrash(ctx)
}

// sampleNewPods returns a round of the new pods of w, or an error if one has crashed.
func (r *switchRun) sampleNewPods(ctx context.Context, w *waypointWorkload) (trafficdiff.Round, error) {
	if err := r.findCrash(w); err != nil {
		return trafficdiff.Round{}, err
	}

	r.watched = r.newPods(w)
	round := r.sampleRound(ctx, r.toEnvoy)
	round.HasOldPod = slices.ContainsFunc(r.watched, r.isOld)
	if !r.leftEnvoyAt.IsZero() {
		round.Veto = deniedSinceEnvoy(round.Sample, r.waypoint, r.leftEnvoyAt, "")
	}
	return round, nil
}

// sampleRound returns a round of r.watched. envoy is true if those pods run Envoy.
func (r *switchRun) sampleRound(ctx context.Context, envoy bool) trafficdiff.Round {
	s, err := r.sample(ctx, envoy)
	round := trafficdiff.Round{Sample: s}
	if err != nil {
		round.Unread = oneLine(err)
	}
	return round
}

// isOld reports whether p existed before the change.
func (r *switchRun) isOld(p replicas.Pod) bool {
	return slices.ContainsFunc(r.old.pods, func(old replicas.Pod) bool { return old.Name() == p.Name() })
}

// newPods returns the ready pods of w that have the new image.
func (r *switchRun) newPods(w *waypointWorkload) []replicas.Pod {
	done := r.readiness().evaluatePods(w).conditionMet
	return slices.DeleteFunc(slices.Clone(w.pods), func(p replicas.Pod) bool {
		hasOldImage := slices.ContainsFunc(r.old.pods, func(old replicas.Pod) bool { return old.Image() == p.Image() })
		return !p.Ready() || (hasOldImage && !done)
	})
}

// checkNoCrash returns an error if a pod has crashed. Samples do not show that,
// because they leave out the pods that are not ready.
func (r *switchRun) checkNoCrash(ctx context.Context) error {
	w, err := r.workload(ctx)
	if err != nil {
		return err
	}
	return r.findCrash(w)
}

func (r *switchRun) findCrash(w *waypointWorkload) error {
	for _, p := range w.pods {
		switch {
		case !p.Restarted() || p.Terminating():
		case r.isOld(p) && (p.Ready() || len(r.Steps) > 0): // not because of this change
		case p.Ready():
			return fmt.Errorf("pod %s has crashed and restarted\nCheck its log: %s", p.Name(),
				r.kubectl.CommandLine("logs", "-n", r.waypoint.namespace, p.Name(), "--previous"))
		default:
			return fmt.Errorf("pod %s has stopped being ready: %s\n%s", p.Name(), p.NotReadyReason(),
				p.TroubleshootingHint(r.kubectl, r.waypoint.namespace))
		}
	}
	return nil
}
