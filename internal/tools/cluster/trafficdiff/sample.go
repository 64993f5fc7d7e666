package trafficdiff

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// RecentTime is how long a failure counts as recent.
const RecentTime = time.Minute

// waypointCauses are the failure causes that can depend on which waypoint
// handles a request: on its identity, its network access or its configuration.
// The others come from the client, the routes or the application.
var waypointCauses = []failures.Cause{
	failures.EndpointDenied, failures.EndpointUnreachable, failures.NameNotFound, failures.TLSName,
	failures.TLSCertificate, failures.TLSHandshake, failures.NoService, failures.RefusedConfig, failures.NoDestination,
	failures.TokenKeysMissing, failures.AuthorizationService, failures.RateLimitService, failures.FilterFailed,
}

// HasWaypointCause reports whether the cause of f can depend on which waypoint
// handles a request.
func HasWaypointCause(f *diagnosis.FailureCount) bool {
	return slices.Contains(waypointCauses, f.Cause)
}

// An Interval is the traffic of one replica between two of its snapshots.
type Interval struct {
	First, Last admin.TopResponse

	// Only a [Meter] sets the remaining fields. earlier is the traffic before the
	// interval, since the replica's start or its previous interval.
	Length           time.Duration
	tallies, earlier tallies

	// round is set by a [Watch]. The intervals of a round are concurrent.
	round int
}

// A Sample is the traffic of any number of replicas.
type Sample []Interval

// An AdminGetter requests a path from the admin port of one replica.
type AdminGetter = func(path string) ([]byte, error)

// ReadTop fills in top from a replica that runs gowaypoint.
func ReadTop(get AdminGetter, top *admin.TopResponse) error {
	body, err := get("top")
	if err == nil && json.Unmarshal(body, top) != nil {
		return errors.New("it does not run gowaypoint")
	}
	return err
}

// SampleReplica watches one replica of gowaypoint for the duration d. The result has
// too few counters for a [Watch], which needs a [Meter].
func SampleReplica(ctx context.Context, get AdminGetter, d time.Duration) (Sample, error) {
	in, err := readInterval(ctx, d, func(top *admin.TopResponse) error { return ReadTop(get, top) })
	if err != nil {
		return nil, err
	}
	return Sample{in}, nil
}

// readInterval calls read twice, with a pause of the duration d in between.
func readInterval(ctx context.Context, d time.Duration, read func(*admin.TopResponse) error) (Interval, error) {
	var in Interval
	if err := read(&in.First); err != nil {
		return in, err
	}
	select {
	case <-ctx.Done():
		return in, ctx.Err()
	case <-time.After(d):
	}
	err := read(&in.Last)
	return in, err
}

// MayBeFailing reports whether s ends with a recent failure for which
// [HasWaypointCause] is true. Only a longer sample can tell whether it continues.
func (s Sample) MayBeFailing() bool {
	for i := range s {
		top := &s[i].Last
		for _, f := range top.FailureCounts {
			if HasWaypointCause(&f) && top.TakenAt.Sub(f.LastFailureAt) <= RecentTime {
				return true
			}
		}
	}
	return false
}

// A RouteTotal counts completed requests and TCP sessions.
type RouteTotal struct{ Requests, Denied, Errors int64 }

// Total returns what completed during s on the routes that match.
func (s Sample) Total(match func(*metrics.RouteCounts) bool) (n RouteTotal) {
	add := func(top *admin.TopResponse, sign int64) {
		for _, r := range top.RouteCounts {
			if match(&r) {
				n.Requests += sign * int64(r.Requests)
				n.Denied += sign * int64(r.Denied)
				n.Errors += sign * int64(r.Errors)
			}
		}
	}
	for i := range s {
		add(&s[i].Last, 1)
		add(&s[i].First, -1)
	}
	return n
}

// allowed returns how many completed requests and TCP sessions no policy
// denied, for the Services whose hosts match.
func (s Sample) allowed(match func(host string) bool) uint64 {
	n := s.Total(func(r *metrics.RouteCounts) bool { return match(r.Service) })
	return uint64(max(n.Requests-n.Denied, 0))
}

// failed returns the number of failures that match.
func (s Sample) failed(match func(*diagnosis.FailureCount) bool) (total uint64) {
	count := func(top *admin.TopResponse) (n uint64) {
		for _, f := range top.FailureCounts {
			if match(&f) {
				n += f.Count
			}
		}
		return n
	}
	for i := range s {
		last := count(&s[i].Last)
		total += last - min(count(&s[i].First), last)
	}
	return total
}

// Served returns how many completed requests and TCP sessions, for the Services whose
// hosts match, were neither denied nor failed without a response from the application.
func (s Sample) Served(match func(host string) bool) uint64 {
	allowed := s.allowed(match)
	failed := s.failed(func(f *diagnosis.FailureCount) bool {
		return match(f.Service) && f.Cause != failures.EndpointError
	})
	return allowed - min(failed, allowed)
}

// Share returns the fraction of the allowed requests to f's Service that failed
// with f's cause, on any route and for any reason.
func (s Sample) Share(f *diagnosis.FailureCount) float64 {
	allowed := s.allowed(func(host string) bool { return host == f.Service })
	failed := s.failed(func(g *diagnosis.FailureCount) bool { return g.Service == f.Service && g.Cause == f.Cause })
	return float64(failed) / float64(max(allowed, failed, 1))
}

// Faults returns an example for each Service and each cause that occurred during s,
// and that include accepts. It omits a cause that affects less than a tenth of the
// Service's requests, as when one of its pods stops, unless the pods deny the
// waypoint.
func (s Sample) Faults(include func(*diagnosis.FailureCount) bool) (out []diagnosis.FailureCount) {
	type key struct {
		service string
		cause   failures.Cause
	}
	seen := map[key]bool{}
	for i := range s {
		for _, f := range s[i].Last.FailureCounts {
			k := key{f.Service, f.Cause}
			if seen[k] || !include(&f) {
				continue
			}
			seen[k] = true
			share := s.Share(&f)
			deniesWaypoint := share > 0 && f.Cause == failures.EndpointDenied
			if share >= 0.1 || deniesWaypoint {
				out = append(out, f)
			}
		}
	}
	return out
}

// FailingServices returns the called Services with a request that failed during s.
func (s Sample) FailingServices() (hosts []string) {
	for i := range s {
		for _, r := range s[i].Last.RouteCounts {
			if r.Errors == 0 || slices.Contains(hosts, r.Service) {
				continue
			}
			isSameService := func(q *metrics.RouteCounts) bool { return q.Service == r.Service }
			if s.Total(isSameService).Errors > 0 {
				hosts = append(hosts, r.Service)
			}
		}
	}
	return hosts
}
