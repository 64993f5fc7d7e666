package rollout

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/cli/replicas"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// recentTime is how long a failure counts as recent.
const recentTime = time.Minute

// waypointCauses are the failure causes that can depend on which waypoint
// handles a request: on its identity, its network access or its configuration.
// The others come from the client, the routes or the application.
var waypointCauses = []failures.Cause{
	failures.EndpointDenied, failures.EndpointUnreachable, failures.NameNotFound, failures.TLSName,
	failures.TLSCertificate, failures.TLSHandshake, failures.NoService, failures.RefusedConfig, failures.NoDestination,
	failures.TokenKeysMissing, failures.AuthorizationService, failures.RateLimitService, failures.FilterFailed,
}

// proxyCauses are the failure causes that any waypoint has, but that a client which
// talks to the application directly does not meet. An example is HTTP/1.0.
var proxyCauses = []failures.Cause{
	failures.BadRequest, failures.ServerFirst, failures.UpgradeRefused, failures.BadAnswer, failures.WrongProtocol,
}

func hasWaypointCause(f *diagnosis.FailureCount) bool {
	return slices.Contains(waypointCauses, f.Cause)
}

// An interval is the traffic of one replica between two of its snapshots.
type interval struct {
	first, last admin.TopResponse

	// Only a switch sets these. earlier is the traffic before the interval, since
	// the replica's start or its previous interval. The intervals of a round are
	// concurrent.
	tallies, earlier tallies
	length           time.Duration
	round            int
}

// A sample is the traffic of any number of replicas.
type sample []interval

// An adminGetter requests a path from the admin port of one replica.
type adminGetter = func(path string) ([]byte, error)

// A counterReader fills in top from the admin endpoints that get requests.
type counterReader func(get adminGetter, top *admin.TopResponse) error

// readTop is the [counterReader] for gowaypoint.
func readTop(get adminGetter, top *admin.TopResponse) error {
	body, err := get("top")
	if err == nil && json.Unmarshal(body, top) != nil {
		return errors.New("it does not run gowaypoint")
	}
	return err
}

// sampleReplica watches one replica for the duration d.
func sampleReplica(
	ctx context.Context, get adminGetter, d time.Duration, read counterReader,
) (sample, error) {
	var in interval
	if err := read(get, &in.first); err != nil {
		return nil, err
	}
	if err := sleep(ctx, d); err != nil {
		return nil, err
	}
	if err := read(get, &in.last); err != nil {
		return nil, err
	}
	return sample{in}, nil
}

// sampleWaypoint watches all ready replicas of w for the duration d. If it
// cannot read some of them, it returns the traffic of the others and an error.
func sampleWaypoint(ctx context.Context, k kubectl.Command, w waypointRef, d time.Duration) (sample, error) {
	workload, err := readWaypointWorkload(ctx, k, w)
	if err != nil {
		return nil, err
	}
	watch := func(_ string, get adminGetter) (sample, error) {
		return sampleReplica(ctx, get, d, readTop)
	}
	return samplePods(ctx, k, w.namespace, workload.pods, watch)
}

// samplePods calls watch for each of the pods that is ready.
func samplePods(
	ctx context.Context, k kubectl.Command, namespace string, pods []replicas.Pod,
	watch func(pod string, get adminGetter) (sample, error),
) (sample, error) {
	pods = slices.DeleteFunc(slices.Clone(pods), func(p replicas.Pod) bool { return !p.Ready() })
	if len(pods) == 0 {
		return nil, errors.New("no pod is ready")
	}
	samples := make([]sample, len(pods))
	errs := make([]error, len(pods))
	forEach(len(pods), func(i int) {
		errs[i] = replicas.ReadAdmin(ctx, k, namespace, pods[i].Name(), adminTimeout,
			func(get adminGetter) (err error) {
				samples[i], err = watch(pods[i].Name(), get)
				return err
			})
	})
	return slices.Concat(samples...), cmp.Or(errs...)
}

// mayBeFailing reports whether top has a recent failure with one of
// waypointCauses. Only a sample can tell whether it continues.
func mayBeFailing(top *admin.TopResponse) bool {
	return slices.ContainsFunc(top.FailureCounts, func(f diagnosis.FailureCount) bool {
		return hasWaypointCause(&f) && top.TakenAt.Sub(f.LastFailureAt) <= recentTime
	})
}

// A routeTotal counts completed requests and TCP sessions.
type routeTotal struct{ requests, denied, errors int64 }

// total returns what completed during s on the routes that match.
func (s sample) total(match func(*metrics.RouteCounts) bool) (n routeTotal) {
	add := func(top *admin.TopResponse, sign int64) {
		for _, r := range top.RouteCounts {
			if match(&r) {
				n.requests += sign * int64(r.Requests)
				n.denied += sign * int64(r.Denied)
				n.errors += sign * int64(r.Errors)
			}
		}
	}
	for i := range s {
		add(&s[i].last, 1)
		add(&s[i].first, -1)
	}
	return n
}

// allowed returns how many completed requests and TCP sessions no policy
// denied, for the Services whose hosts match.
func (s sample) allowed(match func(host string) bool) uint64 {
	n := s.total(func(r *metrics.RouteCounts) bool { return match(r.Service) })
	return uint64(max(n.requests-n.denied, 0))
}

// failed returns the number of failures that match.
func (s sample) failed(match func(*diagnosis.FailureCount) bool) (total uint64) {
	count := func(top *admin.TopResponse) (n uint64) {
		for _, f := range top.FailureCounts {
			if match(&f) {
				n += f.Count
			}
		}
		return n
	}
	for i := range s {
		last := count(&s[i].last)
		total += last - min(count(&s[i].first), last)
	}
	return total
}

// served is like allowed, but leaves out the requests that failed without a
// response from the application.
func (s sample) served(match func(host string) bool) uint64 {
	allowed := s.allowed(match)
	failed := s.failed(func(f *diagnosis.FailureCount) bool {
		return match(f.Service) && f.Cause != failures.EndpointError
	})
	return allowed - min(failed, allowed)
}

// share returns the fraction of the allowed requests to f's Service that failed
// with f's cause, on any route and for any reason.
func (s sample) share(f *diagnosis.FailureCount) float64 {
	allowed := s.allowed(func(host string) bool { return host == f.Service })
	failed := s.failed(func(g *diagnosis.FailureCount) bool { return g.Service == f.Service && g.Cause == f.Cause })
	return float64(failed) / float64(max(allowed, failed, 1))
}

// faults returns an example for each Service and each cause that occurred during s,
// and that include accepts. It omits a cause that affects less than a tenth of the
// Service's requests, as when one of its pods stops, unless the pods deny the
// waypoint.
func (s sample) faults(include func(*diagnosis.FailureCount) bool) (out []diagnosis.FailureCount) {
	type key struct {
		service string
		cause   failures.Cause
	}
	seen := map[key]bool{}
	for i := range s {
		for _, f := range s[i].last.FailureCounts {
			k := key{f.Service, f.Cause}
			if seen[k] || !include(&f) {
				continue
			}
			seen[k] = true
			share := s.share(&f)
			deniesWaypoint := share > 0 && f.Cause == failures.EndpointDenied
			if share >= 0.1 || deniesWaypoint {
				out = append(out, f)
			}
		}
	}
	return out
}

// failingServices returns the called Services with a request that failed during s.
func (s sample) failingServices() (hosts []string) {
	for i := range s {
		for _, r := range s[i].last.RouteCounts {
			if r.Errors > 0 && s.total(func(q *metrics.RouteCounts) bool { return q.Service == r.Service }).errors > 0 {
				addOnce(&hosts, "%s", r.Service)
			}
		}
	}
	return hosts
}
