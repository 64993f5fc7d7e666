package cluster

import (
	"cmp"
	"math"
	"slices"
	"sync/atomic"
	"time"

	orcav3 "github.com/cncf/xds/go/xds/data/orca/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// reported is what a host's load reports have made of it. Times are Unix nanoseconds, 0 for never.
type hostLoad struct {
	weight        atomic.Uint32
	firstReportAt atomic.Int64 // the first report of those that count together
	lastReportAt  atomic.Int64
}

// NoteLoad reads the load report in the head or the trailers of an answer, and tells whether there was one. It does nothing unless
// the cluster's policy goes by such reports. One that makes no sense is passed over, as in Envoy.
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
		now := time.Now().UnixNano()
		h.load.weight.Store(w)
		h.load.lastReportAt.Store(now)
		h.load.firstReportAt.CompareAndSwap(0, now)
	}
	return true
}

// weightBy is requests per second by how busy the host is; 0 if the report does not say enough.
func weightFromReport(r *orcav3.OrcaLoadReport, cfg *compiled.LoadReportConfig) uint32 {
	rate, utilization := r.GetRpsFractional(), maxLoadMetric(r, cfg.Metrics)
	if utilization <= 0 {
		utilization = r.GetApplicationUtilization()
	}
	if utilization <= 0 {
		utilization = r.GetCpuUtilization()
	}
	utilization += cfg.ErrorPenalty * r.GetEps() / rate
	if !(rate > 0 && utilization > 0) { // not a number, either
		return 0
	}
	return uint32(min(max(rate/utilization, 1), math.MaxUint32))
}

// counts gives the weight, unless the host has reported for too short a time, or not for too long.
func (r *hostLoad) validWeight(now int64, cfg *compiled.LoadReportConfig) (weight uint32, ok bool) {
	since := r.firstReportAt.Load()
	switch {
	case since == 0 || now-since < int64(cfg.Blackout):
		return 0, false
	case now-r.lastReportAt.Load() > int64(cfg.Expiration):
		r.firstReportAt.CompareAndSwap(since, 0) // the next one begins anew
		return 0, false
	}
	return r.weight.Load(), true
}

// turns holds the weights by which the hosts of a set take turns. A pick that finds them too old makes new ones.
type loadWeights struct {
	nextUpdateAt atomic.Int64
	weights      atomic.Pointer[[]uint16] // in the order of the hosts; nil: all are equal
}

// inTurn goes round the hosts. In each round a host takes its turn or lets it pass, so that it takes one in so many as its weight is
// of the highest, evenly spread: the host with the highest takes every one, and no pick looks at more than all hosts. (The
// scheduler of gRPC's weighted_round_robin, gRFC A58.)
func (l *hostSet) pickByLoad(counter *atomic.Uint64, cfg *compiled.LoadReportConfig) *Host {
	now := time.Now().UnixNano()
	if due := l.loadWeights.nextUpdateAt.Load(); now >= due &&
		l.loadWeights.nextUpdateAt.CompareAndSwap(due, now+int64(cfg.Update)) {
		l.loadWeights.weights.Store(computeLoadWeights(l.hosts, now, cfg))
	}
	weights := l.loadWeights.weights.Load()
	for n := uint64(len(l.hosts)); ; {
		turn := counter.Add(1)
		i, round := turn%n, turn/n
		if weights == nil {
			return l.hosts[i]
		}
		// The credit of host i grows by its weight each round; the second term keeps equal hosts from taking the same rounds.
		weight := uint64((*weights)[i])
		if (weight*round+i*math.MaxUint16/2)%math.MaxUint16 >= math.MaxUint16-weight {
			return l.hosts[i]
		}
	}
}

// weigh makes the weights, of which the highest is MaxUint16. Hosts without one of their own get the median, as in Envoy.
func computeLoadWeights(hosts []*Host, now int64, cfg *compiled.LoadReportConfig) *[]uint16 {
	all := make([]uint32, len(hosts)) // 0: none of its own
	known := make([]uint32, 0, len(hosts))
	for i, h := range hosts {
		if w, ok := h.load.validWeight(now, cfg); ok {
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
