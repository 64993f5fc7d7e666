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
type reported struct {
	weight atomic.Uint32
	since  atomic.Int64 // the first report of those that count together
	last   atomic.Int64
}

// NoteLoad reads the load report in the head or the trailers of an answer, and tells whether there was one. It does nothing unless
// the cluster's policy goes by such reports. One that makes no sense is passed over, as in Envoy.
func (h *Host) NoteLoad(f *header.Fields) bool {
	cfg := h.cluster.Config().LB.Loads
	if cfg == nil || f == nil {
		return false
	}
	r, err := readLoad(f)
	if r == nil {
		return false
	}
	if w := weightBy(r, cfg); err == nil && w > 0 {
		now := time.Now().UnixNano()
		h.load.weight.Store(w)
		h.load.last.Store(now)
		h.load.since.CompareAndSwap(0, now)
	}
	return true
}

// weightBy is requests per second by how busy the host is; 0 if the report does not say enough.
func weightBy(r *orcav3.OrcaLoadReport, cfg *compiled.LoadReports) uint32 {
	rate, busy := r.GetRpsFractional(), highest(r, cfg.Metrics)
	if busy <= 0 {
		busy = r.GetApplicationUtilization()
	}
	if busy <= 0 {
		busy = r.GetCpuUtilization()
	}
	busy += cfg.ErrorPenalty * r.GetEps() / rate
	if !(rate > 0 && busy > 0) { // not a number, either
		return 0
	}
	return uint32(min(max(rate/busy, 1), math.MaxUint32))
}

// counts gives the weight, unless the host has reported for too short a time, or not for too long.
func (r *reported) counts(now int64, cfg *compiled.LoadReports) (weight uint32, ok bool) {
	since := r.since.Load()
	switch {
	case since == 0 || now-since < int64(cfg.Blackout):
		return 0, false
	case now-r.last.Load() > int64(cfg.Expiration):
		r.since.CompareAndSwap(since, 0) // the next one begins anew
		return 0, false
	}
	return r.weight.Load(), true
}

// turns holds the weights by which the hosts of a set take turns. A pick that finds them too old makes new ones.
type turns struct {
	due     atomic.Int64
	weights atomic.Pointer[[]uint16] // in the order of the hosts; nil: all are equal
}

// inTurn goes round the hosts. In each round a host takes its turn or lets it pass, so that it takes one in so many as its weight is
// of the highest, evenly spread: the host with the highest takes every one, and no pick looks at more than all hosts. (The
// scheduler of gRPC's weighted_round_robin, gRFC A58.)
func (l *hostSet) inTurn(place *atomic.Uint64, cfg *compiled.LoadReports) *Host {
	now := time.Now().UnixNano()
	if due := l.turns.due.Load(); now >= due && l.turns.due.CompareAndSwap(due, now+int64(cfg.Update)) {
		l.turns.weights.Store(weigh(l.hosts, now, cfg))
	}
	weights := l.turns.weights.Load()
	for n := uint64(len(l.hosts)); ; {
		turn := place.Add(1)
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
func weigh(hosts []*Host, now int64, cfg *compiled.LoadReports) *[]uint16 {
	all := make([]uint32, len(hosts)) // 0: none of its own
	known := make([]uint32, 0, len(hosts))
	for i, h := range hosts {
		if w, ok := h.load.counts(now, cfg); ok {
			all[i] = w
			known = append(known, w)
		}
	}
	if len(known) == 0 {
		return nil
	}
	slices.Sort(known)
	least, median, most := known[0], known[len(known)/2], known[len(known)-1]
	if len(known)%2 == 0 {
		median = uint32((uint64(known[len(known)/2-1]) + uint64(median)) / 2)
	}
	if least == most {
		return nil
	}
	out := make([]uint16, len(hosts))
	for i, w := range all {
		out[i] = uint16(max(uint64(cmp.Or(w, median))*math.MaxUint16/uint64(most), 1))
	}
	return &out
}
