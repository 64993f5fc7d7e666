package rbac

import (
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/gowaypoint/gowaypoint/authz/x/dryrun"
	"github.com/gowaypoint/gowaypoint/telemetry"
)

// maxDryRunSeries limits the series that name a client. It equals the limit of
// Istio's standard metrics, which have more labels.
const maxDryRunSeries = 10_000

// DryRuns counts what enforcing the dry-run policies would change, for "waypoint
// authz ready". It is a Prometheus collector, and is safe for concurrent use.
type DryRuns struct {
	lookupPeer func(netip.Addr) *telemetry.Peer
	eachFilter func(func(any))

	mu       sync.RWMutex
	counters map[dryRunCall]*atomic.Uint64
	overflow atomic.Uint64

	callsDesc, policiesDesc, overflowDesc *prometheus.Desc
}

// A dryRunTarget is one version of the policies of a Service or, if service is
// empty, of pod addresses.
type dryRunTarget struct{ service, protocol, version string }

// A dryRunCall holds the labels of one series.
type dryRunCall struct {
	dryRunTarget
	namespace, workload    string // only for a pod address
	client                 string
	allowed, dryRunAllowed bool
}

// NewDryRuns returns a DryRuns without any calls. The function lookupPeer returns
// the workload at an address, or nil. The function eachFilter passes the filters
// of the active configuration to its argument.
func NewDryRuns(lookupPeer func(netip.Addr) *telemetry.Peer, eachFilter func(func(any))) *DryRuns {
	target := []string{"destination_service", "request_protocol", "policy_version"}
	call := []string{
		"destination_workload_namespace", "destination_workload", "source_principal", "result", "dry_run_result",
	}
	return &DryRuns{
		lookupPeer: lookupPeer,
		eachFilter: eachFilter,
		counters:   map[dryRunCall]*atomic.Uint64{},
		callsDesc: prometheus.NewDesc(dryrun.CallsMetric,
			"Requests and TCP sessions by their result, and by their result if dry-run policies were enforced.",
			append(call, target...), nil),
		policiesDesc: prometheus.NewDesc(dryrun.PoliciesMetric,
			"The version of the policies of each destination that has a dry-run policy.", target, nil),
		overflowDesc: prometheus.NewDesc("waypoint_authz_dry_run_overflow_total",
			"Dry-run calls that were counted without their client because the series limit was reached.", nil, nil),
	}
}

func (d *DryRuns) counter(call dryRunCall) *atomic.Uint64 {
	d.mu.RLock()
	n := d.counters[call]
	d.mu.RUnlock()
	if n != nil {
		return n
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.counters[call] == nil && len(d.counters) >= maxDryRunSeries {
		d.overflow.Add(1)
		call.client = dryrun.Overflow
		call.namespace = ""
		call.workload = ""
	}
	if d.counters[call] == nil {
		d.counters[call] = new(atomic.Uint64)
	}
	return d.counters[call]
}

// Describe implements [prometheus.Collector].
func (d *DryRuns) Describe(ch chan<- *prometheus.Desc) {
	ch <- d.callsDesc
	ch <- d.policiesDesc
	ch <- d.overflowDesc
}

// Collect implements [prometheus.Collector]. It reports the series of replaced
// policies for the last time.
func (d *DryRuns) Collect(ch chan<- prometheus.Metric) {
	active := map[dryRunTarget]bool{}
	d.eachFilter(func(f any) {
		if p, ok := f.(*probe); ok {
			active[p.target] = true
		}
	})
	send := func(desc *prometheus.Desc, kind prometheus.ValueType, n uint64, labels ...string) {
		m, err := prometheus.NewConstMetric(desc, kind, float64(n), labels...)
		if err != nil { // a label is not UTF-8
			m = prometheus.NewInvalidMetric(desc, err)
		}
		ch <- m
	}
	for t := range active {
		send(d.policiesDesc, prometheus.GaugeValue, 1, t.service, t.protocol, t.version)
	}
	for c, n := range d.snapshot(active) {
		send(d.callsDesc, prometheus.CounterValue, n, c.namespace, c.workload, c.client,
			result(c.allowed), result(c.dryRunAllowed), c.service, c.protocol, c.version)
	}
	send(d.overflowDesc, prometheus.CounterValue, d.overflow.Load())
}

// snapshot returns all counts, and removes those whose target is not active.
func (d *DryRuns) snapshot(active map[dryRunTarget]bool) map[dryRunCall]uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	counts := make(map[dryRunCall]uint64, len(d.counters))
	for c, n := range d.counters {
		counts[c] = n.Load()
		if !active[c.dryRunTarget] {
			delete(d.counters, c)
		}
	}
	return counts
}

func result(allowed bool) string { return (&telemetry.Verdict{Allowed: allowed}).Result() }
