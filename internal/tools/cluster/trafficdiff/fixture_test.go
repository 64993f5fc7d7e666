package trafficdiff

import (
	"errors"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

const cartHost = "cart.shop.svc.cluster.local"

// roundLength is the default of --verify, for which the empirical factors were chosen.
const roundLength = 3 * time.Second

// routeTraffic is the traffic of one route during a sample.
type routeTraffic struct {
	service            string
	ok, denied, failed uint64
	cause              failures.Cause
	reason             string
	open               int
	client             string
	grpc, envoy        bool
	status401          bool // for the denied requests, which RBAC does not count then
}

// tallies returns r as a proxy with Istio's metrics counts it.
func (r *routeTraffic) tallies() tallies {
	denied := float64(r.denied)
	t := &tally{
		clients:   count{float64(r.ok + r.denied + r.failed), float64(r.denied + r.failed), denied},
		complete:  true,
		endpoints: count{total: float64(r.ok)},
		denied:    denied,
		open:      float64(r.open),
	}
	if r.cause >= failures.PortClosed && r.cause <= failures.EndpointError {
		t.endpoints.add(count{total: 1, bad: 1}, float64(r.failed))
	}
	if r.status401 {
		t.status401 = denied
		t.denied = 0
	}
	if r.grpc && r.envoy {
		t.clients.add(count{bad: 1, denied: 1}, -denied)
		t.ambiguous.total = denied
	} else if r.envoy {
		t.ambiguous.total = float64(r.ok)
	}
	if r.grpc {
		t.grpc = t.clients
		t.grpc.add(t.ambiguous, -1)
	}
	id := flowID{host: r.service + ".shop.svc.cluster.local"}
	if r.cause == failures.NoRoute {
		id = flowID{kind: toOthers}
	}
	ts := tallies{id: t, {kind: atPolicies}: {endpoints: count{t.endpoints.total + t.denied, t.denied, t.denied}}}
	if r.client != "" {
		ts[id.from(r.client)] = &tally{
			clients:   t.clients,
			complete:  true,
			grpc:      t.grpc,
			ambiguous: t.ambiguous,
			status401: t.status401,
		}
	}
	return ts
}

// withoutIstioMetrics returns s as an Envoy without Istio's metrics counts it.
func withoutIstioMetrics(s Sample) Sample {
	strip := func(full tallies) tallies {
		ts := tallies{}
		for id, t := range full {
			if id.client == "" {
				ts[id] = &tally{endpoints: t.endpoints, open: t.open}
			}
		}
		return ts
	}
	for i := range s {
		s[i] = Interval{tallies: strip(s[i].tallies), earlier: strip(s[i].earlier), Length: s[i].Length}
	}
	return s
}

func newSample(routes []routeTraffic) Sample {
	in := Interval{tallies: tallies{}, Length: roundLength}
	for _, r := range routes {
		host := r.service + ".shop.svc.cluster.local"
		in.tallies.add(r.tallies(), 1)
		in.Last.RouteCounts = append(in.Last.RouteCounts, metrics.RouteCounts{
			RouteKey: metrics.RouteKey{Service: host},
			Requests: r.ok + r.denied + r.failed,
			Errors:   r.failed,
			Denied:   r.denied,
		})
		if r.failed > 0 {
			// As in the proxy, different Services and routes share an ID.
			in.Last.FailureCounts = append(in.Last.FailureCounts, diagnosis.FailureCount{
				LogEntry:       diagnosis.LogEntry{Service: host, Cause: r.cause, Reason: r.reason},
				FailureGroupID: "1",
				Count:          r.failed,
			})
		}
	}
	return Sample{in}
}

// regression returns the first reason to undo the switch.
func (w *Watch) regression(complete bool) error {
	for _, f := range w.findings(complete) {
		if f.result == resultFailed {
			return errors.New(f.text)
		}
	}
	return w.newFailure()
}
