package rollout

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/trafficdiff"
)

// This file reaches the pods whose traffic package trafficdiff samples.

// sampleWaypoint watches all ready replicas of w for the duration d. If it
// cannot read some of them, it returns the traffic of the others and an error.
func sampleWaypoint(
	ctx context.Context, k kubectl.Command, w waypointRef, d time.Duration,
) (trafficdiff.Sample, error) {
	workload, err := readWaypointWorkload(ctx, k, w)
	if err != nil {
		return nil, err
	}
	watch := func(_ string, get trafficdiff.AdminGetter) (trafficdiff.Sample, error) {
		return trafficdiff.SampleReplica(ctx, get, d)
	}
	return samplePods(ctx, k, w.namespace, workload.pods, watch)
}

// samplePods calls watch for each of the pods that is ready.
func samplePods(
	ctx context.Context, k kubectl.Command, namespace string, pods []replicas.Pod,
	watch func(pod string, get trafficdiff.AdminGetter) (trafficdiff.Sample, error),
) (trafficdiff.Sample, error) {
	pods = slices.DeleteFunc(slices.Clone(pods), func(p replicas.Pod) bool { return !p.Ready() })
	if len(pods) == 0 {
		return nil, errors.New("no pod is ready")
	}
	samples := make([]trafficdiff.Sample, len(pods))
	errs := make([]error, len(pods))
	forEach(len(pods), func(i int) {
		errs[i] = replicas.ReadAdmin(ctx, k, namespace, pods[i].Name(), adminTimeout,
			func(get trafficdiff.AdminGetter) (err error) {
				samples[i], err = watch(pods[i].Name(), get)
				return err
			})
	})
	return slices.Concat(samples...), cmp.Or(errs...)
}
