package cluster

import (
	"cmp"
	"math"
	"slices"
	"sync/atomic"

	orcav3 "github.com/cncf/xds/go/xds/data/orca/v3"

	"github.com/gowaypoint/gowaypoint/internal/shared/monotime"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// orcaHostWeight holds the weight derived from a host's ORCA load reports.
// Times are in Unix nanoseconds, and 0 means never.
type orcaHostWeight struct {
	weight           atomic.Uint32
	firstReportNanos atomic.Int64 // start of the current series of reports
	lastReportNanos  atomic.Int64
}

// RecordLoadReport updates the host's weight from the ORCA load report in the
// response headers or trailers f, and reports whether f contained one. It does
// nothing unless the cluster balances by load reports. As in Envoy, an invalid
// report is ignored.
func (h *Host) RecordLoadReport(f *header.Fields) bool {
	cfg := h.cluster.Config().LB.LoadReports
	if cfg == nil || f == nil {
		return false
	}
	r, err := parseLoadReport(f)
	if r == nil {
		return false
	}
	if w := weightFromReport(r, cfg); err == nil && w > 0 {
		now := monotime.Nanos()
		h.loadReportWeight.weight.Store(w)
		h.loadReportWeight.lastReportNanos.Store(now)
		h.loadReportWeight.firstReportNanos.CompareAndSwap(0, now)
	}
	return true
}

// weightFromReport returns a host's weight, which is its requests per second
// divided by its utilization. It returns 0 if the report lacks these values.
func weightFromReport(r *orcav3.OrcaLoadReport, cfg *compiled.LoadReportConfig) uint32 {
	rate, utilization := r.GetRpsFractional(), findLargestORCAMetric(r, cfg.Metrics)
	if utilization <= 0 {
		utilization = r.GetApplicationUtilization()
	}
	if utilization <= 0 {
		utilization = r.GetCpuUtilization()
	}
	utilization += cfg.ErrorPenalty * r.GetEps() / rate
	if !(rate > 0 && utilization > 0) { // also true for NaN
		return 0
	}
	return uint32(min(max(rate/utilization, 1), math.MaxUint32))
}

// getWeightIfValid returns the host's reported weight. It returns false if the
// host is still in its blackout period or its last report has expired.
func (w *orcaHostWeight) getWeightIfValid(now int64, cfg *compiled.LoadReportConfig) (weight uint32, ok bool) {
	since := w.firstReportNanos.Load()
	switch {
	case since == 0 || now-since < int64(cfg.Blackout):
		return 0, false
	case now-w.lastReportNanos.Load() > int64(cfg.Expiration):
		w.firstReportNanos.CompareAndSwap(since, 0) // the next report starts a new blackout
		return 0, false
	}
	return w.weight.Load(), true
}

// loadReportWeightCache caches the load-based weights of the hosts in a
// balancer. The first pick after nextRecomputeNanos recomputes them.
type loadReportWeightCache struct {
	nextRecomputeNanos atomic.Int64
	weights            atomic.Pointer[[]uint16] // in host order; nil if all are equal
}

// pickByLoadReportWeight picks a host by weighted round robin, with weights
// derived from the hosts' ORCA load reports.
//
// The algorithm is that of gRPC's weighted_round_robin (gRFC A58). It cycles
// through the hosts and skips some turns of the hosts with lower weights. For
// example, a host with half the highest weight is skipped every second turn.
// The host with the highest weight is never skipped, so one call examines each
// host at most once.
func (b *balancer) pickByLoadReportWeight(counter *atomic.Uint64, cfg *compiled.LoadReportConfig) *Host {
	now := monotime.Nanos()
	due := b.orcaWeights.nextRecomputeNanos.Load()
	if now >= due && b.orcaWeights.nextRecomputeNanos.CompareAndSwap(due, now+int64(cfg.Update)) {
		b.orcaWeights.weights.Store(computeLoadWeights(b.hosts, now, cfg))
	}
	weights := b.orcaWeights.weights.Load()
	for n := uint64(len(b.hosts)); ; {
		turn := counter.Add(1)
		i, round := turn%n, turn/n
		if weights == nil {
			return b.hosts[i]
		}
		// The credit of host i grows by its weight in each round. The second
		// term keeps hosts with equal weights from being picked in the same
		// rounds.
		weight := uint64((*weights)[i])
		if (weight*round+i*math.MaxUint16/2)%math.MaxUint16 >= math.MaxUint16-weight {
			return b.hosts[i]
		}
	}
}

// computeLoadWeights returns a load balancing weight for each host, based on
// the ORCA load reports that the hosts sent. The weights are scaled so that the
// highest is math.MaxUint16. As in Envoy, a host without a valid load report
// gets the median weight. The result is nil if all weights are equal.
func computeLoadWeights(hosts []*Host, now int64, cfg *compiled.LoadReportConfig) *[]uint16 {
	all := make([]uint32, len(hosts)) // 0 if the host has no valid report
	known := make([]uint32, 0, len(hosts))
	for i, h := range hosts {
		if w, ok := h.loadReportWeight.getWeightIfValid(now, cfg); ok {
			all[i] = w
			known = append(known, w)
		}
	}
	if len(known) == 0 {
		return nil
	}
	slices.Sort(known)
	minWeight, median, maxWeight := known[0], known[len(known)/2], known[len(known)-1]
	if len(known)%2 == 0 {
		median = uint32((uint64(known[len(known)/2-1]) + uint64(median)) / 2)
	}
	if minWeight == maxWeight {
		return nil
	}
	out := make([]uint16, len(hosts))
	for i, w := range all {
		out[i] = uint16(max(uint64(cmp.Or(w, median))*math.MaxUint16/uint64(maxWeight), 1))
	}
	return &out
}
