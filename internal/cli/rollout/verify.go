package rollout

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/cli/replicas"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// DefaultVerifyTime is how long a command watches the traffic that it has
// moved. It is short because requests may be failing meanwhile.
const DefaultVerifyTime = 3 * time.Second

// settleTime is the pause before the traffic is watched. Unless both waypoints
// are configured during a move, its first requests can fail harmlessly.
const settleTime = time.Second

// recentTime is how long a failure counts as current.
const recentTime = time.Minute

// waypointCauses are the failure causes that can depend on which waypoint
// handles a request: on its identity, its network access or its configuration.
// The others come from the client, the routes or the application.
var waypointCauses = []failures.Cause{
	failures.EndpointDenied, failures.EndpointUnreachable, failures.NameNotFound, failures.TLSName,
	failures.TLSCertificate, failures.TLSHandshake, failures.NoService, failures.RefusedConfig, failures.NoDestination,
	failures.TokenKeysMissing, failures.AuthorizationService, failures.RateLimitService, failures.FilterFailed,
}

// A sample is the traffic of one replica between two of its snapshots.
type sample struct {
	first, last admin.TopResponse
	// requests includes TCP connections, which the snapshots lack.
	requests float64
}

func takeSample(ctx context.Context, get func(string) ([]byte, error), d time.Duration) (*sample, error) {
	s := &sample{}
	for i, top := range []*admin.TopResponse{&s.first, &s.last} {
		if err := sleep(ctx, time.Duration(i)*d); err != nil {
			return nil, err
		}
		body, err := get("top")
		if err != nil {
			return nil, err
		}
		if json.Unmarshal(body, top) != nil {
			return nil, errors.New("it does not run gowaypoint")
		}
		count, err := countRequests(get)
		if err != nil {
			return nil, err
		}
		s.requests = count - s.requests
	}
	return s, nil
}

// failed returns the failures during s that have one of waypointCauses. It
// omits a cause that affects less than a tenth of a Service's requests, as when
// one of its pods stops, unless the pods deny the waypoint.
func (s *sample) failed() (out []diagnosis.FailureCount) {
	requests := map[string]uint64{}
	for _, r := range s.last.RouteCounts {
		requests[r.Service] += r.Requests
	}
	for _, r := range s.first.RouteCounts {
		requests[r.Service] -= min(r.Requests, requests[r.Service])
	}
	earlier := map[string]uint64{}
	for _, f := range s.first.FailureCounts {
		earlier[f.FailureGroupID] = f.Count
	}
	for _, f := range s.last.FailureCounts {
		f.Count -= min(earlier[f.FailureGroupID], f.Count)
		if f.Count > 0 && slices.Contains(waypointCauses, f.Cause) &&
			(f.Cause == failures.EndpointDenied || 10*f.Count >= requests[f.Service]) {
			out = append(out, f)
		}
	}
	return out
}

// sampleWaypoint watches all ready replicas of w for the duration d. It returns
// the samples that it could take, and an error if that is not all of them.
func sampleWaypoint(ctx context.Context, k kubectl.Command, w waypointRef, d time.Duration) ([]*sample, error) {
	workload, err := readWaypointWorkload(ctx, k, w)
	if err != nil {
		return nil, err
	}
	pods := slices.DeleteFunc(workload.pods, func(p replicas.Pod) bool { return !p.Ready() })
	if len(pods) == 0 {
		return nil, errors.New("no pod is ready")
	}
	samples, errs := make([]*sample, len(pods)), make([]error, len(pods))
	forEach(len(pods), func(i int) {
		errs[i] = replicas.ReadAdmin(ctx, k, w.namespace, pods[i].Name(), adminTimeout,
			func(get func(string) ([]byte, error)) (err error) {
				samples[i], err = takeSample(ctx, get, d)
				return err
			})
	})
	return slices.DeleteFunc(samples, func(s *sample) bool { return s == nil }), cmp.Or(errs...)
}

// Run executes steps, which act on the named waypoint. If they send it traffic,
// Run then watches that traffic for the duration watch and returns what it saw.
// If requests fail because of the move, Run restores the labels and returns an
// error.
func (sn *Snapshot) Run(
	ctx context.Context, k kubectl.Command, waypoint string, steps []KubectlStep, watch time.Duration,
	out, log io.Writer,
) (verdict string, err error) {
	err = RunKubectlSteps(ctx, k, steps, out, log)
	w := waypointRef{sn.namespaceName(), waypoint}
	m := sn.findMove(w, steps)
	if err == nil && len(m.undo) > 0 {
		verdict, err = m.verify(ctx, k, w, watch, log)
	}
	if ctx.Err() != nil {
		return "", errors.New("interrupted, possibly between two steps: run the command again to finish the change")
	}
	return verdict, err
}

// A move is the traffic that a plan sends to a waypoint.
type move struct {
	services []string // as NAME.NAMESPACE.svc
	pods     bool
	from     []waypointRef
	undo     []KubectlStep
}

// findMove returns the traffic that steps add to the waypoint w.
func (sn *Snapshot) findMove(w waypointRef, steps []KubectlStep) (m move) {
	before, after := sn.objects(), sn.objects()
	for i := range steps {
		after.apply(&steps[i])
		if undo := steps[i].undo; undo != nil {
			m.pods, m.undo = true, append(m.undo, *undo)
		}
	}
	share := func(s objectSet, key string) int {
		canary, percent := sn.canaryOf(s, key)
		switch {
		case canary == w:
			return percent
		case stringAt(s[key], "metadata", "labels", useWaypointLabel) == w.name:
			return 100 - percent
		}
		return 0
	}
	for i := range sn.Services {
		s := &sn.Services[i]
		key := objectKey(s.Kind, s.Metadata.Namespace, s.Metadata.Name)
		if share(after, key) <= share(before, key) {
			continue
		}
		m.services = append(m.services, s.Metadata.Name+"."+s.Metadata.Namespace+".svc")
		m.undo = append(m.undo, patchStep(s, jsonObject{"metadata": s.waypointMetadata()}))
		if old := sn.fallbackWaypoint(s, w); old != (waypointRef{}) && !slices.Contains(m.from, old) {
			m.from = append(m.from, old)
		}
	}
	return m
}

// includes reports whether a request to the Service with the given host may be
// part of m. The host is empty for a request to a pod or an unknown address.
func (m *move) includes(host string) bool {
	return host == "" || slices.ContainsFunc(m.services, func(s string) bool { return strings.HasPrefix(host, s) })
}

func (m *move) verify(
	ctx context.Context, k kubectl.Command, w waypointRef, watch time.Duration, log io.Writer,
) (string, error) {
	if watch == 0 {
		return "nothing was verified, because --verify is 0", nil
	}
	fmt.Fprintf(log, "watching the traffic of waypoint %s for %v\n", w, watch)
	if err := sleep(ctx, settleTime); err != nil {
		return "", err
	}
	samples, readErr := sampleWaypoint(ctx, k, w, watch)
	var failed []diagnosis.FailureCount
	requests := 0.0
	for _, s := range samples {
		requests += s.requests
		failed = append(failed, s.failed()...)
	}
	failed = slices.DeleteFunc(failed, func(f diagnosis.FailureCount) bool { return !m.includes(f.Service) })
	if failed = m.dropKnownFailures(ctx, k, failed); len(failed) > 0 {
		return "", m.restore(ctx, k, w, &failed[0], log)
	}
	verdict := fmt.Sprintf("verified: waypoint %s handled %.0f requests and connections in %v, and none failed "+
		"because of the move", w, requests, watch)
	switch {
	case readErr != nil:
		return fmt.Sprintf("not verified: cannot read the counters of waypoint %s: %s", w, oneLine(readErr)), nil
	case requests <= 0:
		return fmt.Sprintf("nothing was verified: waypoint %s got no traffic in %v", w, watch), nil
	case m.pods:
		verdict += "; traffic to pod IPs moves as the pods restart, and was not verified"
	}
	return verdict, nil
}

// dropKnownFailures removes the failures that the previous waypoints had too.
func (m *move) dropKnownFailures(
	ctx context.Context, k kubectl.Command, failed []diagnosis.FailureCount,
) []diagnosis.FailureCount {
	for _, old := range m.from {
		if len(failed) == 0 {
			break
		}
		samples, _ := sampleWaypoint(ctx, k, old, 0) // without evidence, the move gets the blame
		for _, s := range samples {
			for _, known := range s.last.FailureCounts {
				failed = slices.DeleteFunc(failed, func(f diagnosis.FailureCount) bool {
					// The old waypoint reports no_service for a Service that has left.
					return f.Cause == known.Cause && f.Service == known.Service && f.Cause != failures.NoService &&
						s.last.TakenAt.Sub(known.LastFailureAt) < recentTime
				})
			}
		}
	}
	return failed
}

// restore undoes m, and returns an error that describes the failure f.
func (m *move) restore(
	ctx context.Context, k kubectl.Command, w waypointRef, f *diagnosis.FailureCount, log io.Writer,
) error {
	failure := fmt.Sprintf("requests fail at waypoint %s with %s: %s\n%s", w, f.Cause, f.Reason, f.TroubleshootingHint)
	// An interruption must not leave the traffic where it fails.
	if err := RunKubectlSteps(context.WithoutCancel(ctx), k, m.undo, log, log); err != nil {
		return fmt.Errorf("%s\nThe labels could not be restored, so run \"waypoint canary 0%%\": %w", failure, err)
	}
	_ = sleep(ctx, propagationDelay)
	return errors.New(failure + "\nThe labels were restored")
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
