package traffic

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// ResolveClient fills in a missing client identity from the Pod in set that has
// the client's address. It reports whether it did so.
func (e *LogEntry) ResolveClient(set *manifest.Set) bool {
	if set == nil || e.Logged&Identity != 0 || e.Logged&SourceIP == 0 {
		return false
	}
	principal := set.PrincipalOfPodWithIP(e.SourceIP)
	if principal != "" {
		e.Logged |= Identity
		e.ClientIdentity = principal
		e.identityNotLogged = false
	}
	return principal != ""
}

// Destination returns the Service or ServiceEntry that the logged request was
// sent to, and reports whether one was found. For a request sent directly to a
// pod's IP address, it returns the first Service in set that selects the pod,
// or else the workload.
// If set is nil, Destination can only derive a Service from the logged host
// name.
func (e *LogEntry) Destination(set *manifest.Set) (istio.Object, bool) {
	o, isService := e.ServiceObject()
	if set == nil || (isService && set.Service(o) != nil) {
		return o, isService
	}
	if serviceEntry, ok := set.ServiceEntryFor(e.ServiceHost, e.destinationNamespace); ok {
		return serviceEntry, true
	}
	if w := e.Workload(set); w != nil && e.ServiceHost == "" {
		return OwnerOf(set, w), true
	}
	return o, isService
}

// OwnerOf returns the first Service that selects w, or else w itself.
func OwnerOf(set *manifest.Set, w *istio.Workload) istio.Object {
	for _, s := range set.ServicesOf(w) {
		if len(s.Selector) > 0 {
			return s.Object
		}
	}
	return istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name}
}

// Workload returns the workload in set that received e, or nil if it is unknown.
func (e *LogEntry) Workload(set *manifest.Set) *istio.Workload {
	name := e.destinationWorkload.Name
	if name == "" {
		return nil
	}
	all := set.Workloads(e.destinationWorkload.Namespace)
	// Metrics name a Deployment and ztunnel's log names a pod, whereas the input
	// may have either.
	for _, matches := range []func(*istio.Workload) bool{
		func(w *istio.Workload) bool { return w.Name == name },
		func(w *istio.Workload) bool { return e.RequestCount == 0 && isPodOf(name, w.Name) },
		func(w *istio.Workload) bool { return set.PodTemplate(w).Kind == "Pod" && isPodOf(w.Name, name) },
	} {
		if i := slices.IndexFunc(all, matches); i >= 0 {
			return all[i]
		}
	}
	return nil
}

// podSuffix matches what a controller appends to its name: an index, or random
// letters without vowels that may follow a hash.
var podSuffix = lazyregexp.New(`^-(\d+|([a-z0-9]+-)?[bcdfghj-np-tv-xz24-9]{5})$`)

func isPodOf(pod, workload string) bool {
	suffix, ok := strings.CutPrefix(pod, workload)
	return ok && podSuffix().MatchString(suffix)
}

// scraperName matches the workloads of common Prometheus-compatible scrapers.
var scraperName = lazyregexp.New(`/.*(prometheus|vmagent|alloy|grafana-agent|otel|opentelemetry)`)

// ScrapePort returns the port that e went to if it is a scrape, and otherwise 0.
// ztunnel's metrics have no port, so a scraper without an identity is assumed to
// use only the port in the pod's prometheus.io/port annotation.
func (e *LogEntry) ScrapePort(set *manifest.Set) uint16 {
	if set == nil || e.ClientIdentity != "" || !e.atDestination || !scraperName().MatchString(e.sourceWorkload) {
		return 0
	}
	w := e.Workload(set)
	if w == nil {
		return 0
	}
	port, err := strconv.ParseUint(set.PodTemplate(w).Annotations["prometheus.io/port"], 10, 16)
	if err != nil {
		return 0
	}
	return cmp.Or(e.dialedPort, uint16(port))
}

// Target returns the Kubernetes object whose policies apply to the logged
// request e. That is normally the Service from [LogEntry.Destination]. If e is
// based on metrics that show that the request bypassed the Service's waypoint,
// Target returns the destination workload instead.
func (e *LogEntry) Target(set *manifest.Set) (istio.Object, bool) {
	o, ok := e.Destination(set)
	if e.destinationWorkload.Name == "" {
		return o, ok
	}
	s := set.Service(o)
	hasWaypoint := s != nil && s.Waypoint != nil
	bypassed := hasWaypoint && !e.atWaypoint && !e.HasClientIdentity(set.WaypointPrincipal(*s.Waypoint))
	if e.ServiceHost == "" || bypassed {
		if w := e.Workload(set); w != nil {
			return istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name}, true
		}
		// Without the pod's labels, the Service in a log line is the better guess.
		if e.RequestCount > 0 {
			return e.destinationWorkload, true
		}
	}
	return o, ok
}

// HasClientIdentity reports whether the client has the given identity.
func (e *LogEntry) HasClientIdentity(principal string) bool {
	return e.Logged&Identity != 0 && istioname.TrimScheme(e.ClientIdentity) == principal
}

// requestCount returns the number of requests that e represents.
func (e *LogEntry) requestCount() int { return max(e.RequestCount, 1) }

// ClientIdentifiedByIPWarning is the warning to show if
// [LogEntry.ResolveClient] supplied an identity.
const ClientIdentifiedByIPWarning = "clients were identified by the IP addresses of Pods in the input; a reused address can result in the wrong identity"
