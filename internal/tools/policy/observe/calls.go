package observe

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"

	"github.com/gowaypoint/gowaypoint/authz/x/dryrun"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// A call holds what Istio's standard metrics show of one client and destination.
type call struct {
	traffic.ClientDestinationPair
	// present has the steps in which a series exists, and active those in which
	// it grew. refused has those in which a proxy, not an application, denied it.
	present, active, refused stepSet
	count                    float64
	// The outcomes that were recorded. A session that is unconnected ended at the
	// waypoint, which does not say whether a policy was the reason.
	allowed, denied, unconnected, opened bool
	// lacksIdentity is true if the client has an identity that a label omits.
	lacksIdentity bool
	// backends holds the NAMESPACE/NAME of each workload that a waypoint called.
	backends map[string]bool
}

// succeeded reports whether any of the calls passed the policies.
func (c *call) succeeded() bool { return c.allowed || (c.opened && !c.denied) }

// grew is the least increase of a counter that means a call.
const grew = 1e-6

// grpcPermissionDenied is the gRPC status that corresponds to 403.
const grpcPermissionDenied = "7"

func pairOf(s *model.SampleStream, protocol string) traffic.ClientDestinationPair {
	e := traffic.ClientDestinationPair{
		MetricReporter: labelValue(s, "reporter"),
		Protocol:       protocol,
		ClientIdentity: istioname.TrimScheme(labelValue(s, "source_principal")),
		Namespace:      labelValue(s, "destination_service_namespace"),
		Service:        labelValue(s, "destination_service"),
	}
	if name := labelValue(s, "source_workload"); e.ClientIdentity == "" && name != "" {
		e.SourceWorkload = labelValue(s, "source_workload_namespace") + "/" + name
	}
	if e.MetricReporter == traffic.ReporterDestination || e.Service == "" {
		e.Namespace = labelValue(s, "destination_workload_namespace")
		e.Workload = labelValue(s, "destination_workload")
	}
	if e.MetricReporter != traffic.ReporterDestination {
		e.Waypoint, _ = podOf(s)
	}
	if port, err := strconv.ParseUint(labelValue(s, "destination_port"), 10, 16); err == nil {
		e.Port = uint16(port)
	}
	return e
}

func (h *CallHistory) callOf(e traffic.ClientDestinationPair) *call {
	if h.calls[e] == nil {
		h.calls[e] = &call{ClientDestinationPair: e, backends: map[string]bool{}}
	}
	return h.calls[e]
}

func (h *CallHistory) addCall(metric string, s *model.SampleStream) {
	protocol := "tcp"
	if metric == requestsMetric {
		protocol = "http"
	}
	e := pairOf(s, protocol)
	atWaypoint := e.MetricReporter == traffic.ReporterWaypoint
	code, flags := labelValue(s, "response_code"), labelValue(s, "response_flags")
	// A denied gRPC call has the response code 200.
	forbidden := code == "403" || labelValue(s, "grpc_response_status") == grpcPermissionDenied
	// Without a destination, only a success or a redirect can stop working.
	failed := forbidden || code == "0" || code >= "400" || (code == "" && flags > "-")
	if atWaypoint && e.Service+e.Workload == "" && failed {
		return
	}
	// A session to a pod's address that ended at the waypoint names neither.
	if atWaypoint && protocol == "tcp" && s.Metric["destination_service"] == "unknown" &&
		s.Metric["destination_workload"] == "unknown" {
		return
	}
	c := h.callOf(e)
	c.present = h.mark(c.present, s, 0)
	c.active = h.mark(c.active, s, grew)
	if metric != tcpClosedMetric {
		c.count += sum(s)
	}
	// Every client of a waypoint has an identity.
	c.lacksIdentity = c.lacksIdentity || (e.ClientIdentity == "" &&
		(atWaypoint || s.Metric["source_principal"] == "" || labelValue(s, "connection_security_policy") == "mutual_tls"))
	// Endpoints outside of the cluster have no workload even if they were called.
	noEndpoint := atWaypoint && s.Metric["destination_workload"] == "unknown" && strings.Contains(e.Service, ".svc.")
	switch {
	case forbidden || flags == "DENY":
		c.denied = true
		if noEndpoint || flags == "DENY" {
			c.refused = h.mark(c.refused, s, grew)
		}
	case noEndpoint && protocol == "tcp" && flags == "-":
		c.denied = true
		c.unconnected = true
	case metric == tcpOpenedMetric:
		c.opened = true
	default:
		c.allowed = true
		if w := labelValue(s, "destination_workload"); atWaypoint && w != "" && flags == "-" {
			c.backends[labelValue(s, "destination_workload_namespace")+"/"+w] = true
		}
	}
}

// addOpenConnections records that more connections were opened than denied.
func (h *CallHistory) addOpenConnections(s *model.SampleStream) {
	if c := h.calls[pairOf(s, "tcp")]; c != nil {
		c.allowed = true
	}
}

func sum(s *model.SampleStream) (n float64) {
	for _, sample := range s.Values {
		if sample.Value > 0 { // not NaN
			n += float64(sample.Value)
		}
	}
	return n
}

// A measuredKey identifies a client's calls under one version of the policies.
type measuredKey struct {
	traffic.ClientDestinationPair
	version string
}

// A measuredCall holds what a waypoint's dry-run counter shows.
type measuredCall struct {
	measuredKey
	present stepSet
	count   float64
	// allowed is true if a call passed the policies. breaks is true if enforcing
	// would deny such a call, and opens if it would allow a denied one.
	allowed, breaks, opens bool
}

func (h *CallHistory) addMeasuredCall(s *model.SampleStream) {
	key := measuredKey{pairOf(s, labelValue(s, "request_protocol")), labelValue(s, "policy_version")}
	key.MetricReporter = traffic.ReporterWaypoint
	if parts := strings.Split(key.Service, "."); len(parts) > 2 && parts[2] == "svc" {
		key.Namespace = parts[1]
	}
	if h.measured[key] == nil {
		h.measured[key] = &measuredCall{measuredKey: key}
	}
	m := h.measured[key]
	m.present = h.mark(m.present, s, 0)
	m.count += sum(s)
	now, then := labelValue(s, "result") == "allowed", labelValue(s, "dry_run_result") == "allowed"
	m.allowed = m.allowed || now
	m.breaks = m.breaks || (now && !then)
	m.opens = m.opens || (!now && then)
}

// firstSeen returns the end of the first step in s.
func (h *CallHistory) firstSeen(s stepSet) time.Time {
	if t := h.stepEnd(slices.Index(s, true)); t.Before(h.End) {
		return t
	}
	return h.End
}

func (h *CallHistory) summarize(e traffic.ClientDestinationPair, n float64, s stepSet) traffic.Summary {
	return traffic.Summary{
		ClientDestinationPair: e,
		Count:                 int(min(max(math.Round(n), 1), traffic.MaxCallCount)),
		FirstSeen:             h.firstSeen(s),
	}
}

// Calls returns the calls to h.Namespaces, sorted by destination.
func (h *CallHistory) Calls() []traffic.Summary {
	// A waypoint is relevant if it is in one of the namespaces or serves one.
	relevant := map[string]bool{}
	for e := range h.calls {
		relevant[e.Waypoint] = relevant[e.Waypoint] || slices.Contains(h.Namespaces, e.Namespace)
	}
	include := func(e traffic.ClientDestinationPair) bool {
		if e.Namespace != "" {
			return slices.Contains(h.Namespaces, e.Namespace)
		}
		namespace, _, _ := strings.Cut(e.Waypoint, "/")
		return relevant[e.Waypoint] || slices.Contains(h.Namespaces, namespace)
	}
	all := map[traffic.ClientDestinationPair]traffic.Summary{}
	// The dry-run counter has no port, and no namespace for a ServiceEntry.
	sameCalls := map[traffic.ClientDestinationPair][]traffic.ClientDestinationPair{}
	for e, c := range h.calls {
		if include(e) {
			s := h.summarize(e, c.count, c.present)
			s.Denied = !c.succeeded()
			all[e] = s
			sameCalls[withoutDetails(e)] = append(sameCalls[withoutDetails(e)], e)
		}
	}
	for key, m := range h.measured {
		e := key.ClientDestinationPair
		if !include(e) || e.ClientIdentity == dryrun.Overflow || e.Service+e.Workload == "" {
			continue
		}
		if sameCalls[withoutDetails(e)] == nil {
			s := h.summarize(e, m.count, m.present)
			s.Denied = true
			all[e] = s
			sameCalls[withoutDetails(e)] = []traffic.ClientDestinationPair{e}
		}
		for _, same := range sameCalls[withoutDetails(e)] {
			s := all[same]
			s.Called = true
			s.Denied = s.Denied && !m.allowed // the denial was the application's
			all[same] = s
		}
	}
	return slices.SortedFunc(maps.Values(all), func(a, b traffic.Summary) int {
		return comparePairs(a.ClientDestinationPair, b.ClientDestinationPair)
	})
}

func withoutDetails(e traffic.ClientDestinationPair) traffic.ClientDestinationPair {
	e.Port = 0
	if e.Service != "" {
		e.Namespace = ""
	}
	return e
}

func comparePairs(a, b traffic.ClientDestinationPair) int {
	return cmp.Or(
		cmp.Compare(a.Namespace, b.Namespace),
		cmp.Compare(a.Service, b.Service),
		cmp.Compare(b.MetricReporter, a.MetricReporter),
		cmp.Compare(a.Workload, b.Workload),
		cmp.Compare(a.ClientIdentity, b.ClientIdentity),
		cmp.Compare(a.SourceWorkload, b.SourceWorkload),
		cmp.Compare(a.Protocol, b.Protocol),
		cmp.Compare(a.Port, b.Port),
		cmp.Compare(a.Waypoint, b.Waypoint),
	)
}
