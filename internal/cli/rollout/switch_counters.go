package rollout

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/istioname"
	"github.com/gowaypoint/gowaypoint/internal/lazyregexp"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// This file reads comparable counters from Envoy and from gowaypoint.

// A count is a number of requests, and how many of them were unsuccessful.
type count struct{ total, bad float64 }

func (c count) good() float64  { return max(c.total-c.bad, 0) }
func (c count) share() float64 { return c.bad / max(c.total, c.bad, 1) }

func (c *count) add(total, bad float64) {
	c.total += total
	c.bad += bad
}

// A tally is the traffic of one Service.
type tally struct {
	// clients is what the clients received. It is known only if complete is true.
	// For Envoy, that takes Istio's metrics, which a mesh can turn off.
	clients  count
	complete bool
	// endpoints is what the endpoints received. It lacks the proxy's own
	// responses, and takes 4xx for a success.
	endpoints count
	denied    float64
	open      float64 // streams and connections that have not ended
}

// best returns the most complete count of t.
func (t *tally) best() count {
	if t.complete {
		return t.clients
	}
	return t.endpoints
}

// add adds the counters of u, multiplied by sign, to t.
func (t *tally) add(u *tally, sign float64) {
	t.clients.add(sign*u.clients.total, sign*u.clients.bad)
	t.endpoints.add(sign*u.endpoints.total, sign*u.endpoints.bad)
	t.denied += sign * u.denied
	t.complete = t.complete || u.complete
}

// tallies holds a tally for the host of each Service, with tcpSuffix for its
// TCP ports, and for the following pseudo hosts.
type tallies map[string]*tally

const (
	tcpSuffix = " (TCP)"
	// otherHosts has the requests to pod IPs and to unknown hosts.
	otherHosts = "other destinations"
	// unknownHost has the denials that Envoy counts only for the whole waypoint.
	unknownHost = ""
)

func (ts tallies) of(host string) *tally {
	if ts[host] == nil {
		ts[host] = &tally{}
	}
	return ts[host]
}

// sampleTallies is like [sampleReplica], but also fills in the tallies.
func sampleTallies(ctx context.Context, get func(string) ([]byte, error), d time.Duration, envoy bool) (sample, error) {
	var readings []tallies
	var times []time.Time
	s, err := sampleReplica(ctx, get, d, func(get func(string) ([]byte, error), top *admin.TopResponse) error {
		ts, err := readTallies(get, top, envoy)
		readings = append(readings, ts)
		times = append(times, time.Now())
		return err
	})
	if err != nil {
		return nil, err
	}
	for host, t := range readings[1] {
		t.add(readings[0].of(host), -1)
		// The counters of an endpoint disappear with it.
		t.endpoints = count{max(t.endpoints.total, 0), max(t.endpoints.bad, 0)}
	}
	s[0].tallies = readings[1]
	s[0].length = times[1].Sub(times[0])
	return s, nil
}

var rbacDeniedPattern = lazyregexp.New(`(?m)^http\..*\.rbac\.denied: (\d+)`)

// readTallies returns the counters of a replica. For gowaypoint, it fills in top.
func readTallies(get func(string) ([]byte, error), top *admin.TopResponse, envoy bool) (tallies, error) {
	ts := tallies{}
	clusters, err := get("clusters?format=json")
	if err == nil {
		err = ts.addEndpoints(clusters, envoy)
	}
	if err != nil {
		return nil, err
	}
	metrics, err := get("stats/prometheus?filter=istio_requests_total")
	if err != nil {
		return nil, err
	}
	ts.addIstioMetrics(string(metrics), envoy)
	if !envoy {
		err := readTop(get, top)
		ts.addTop(top)
		return ts, err
	}
	// Istio always turns this counter on.
	stats, err := get("stats?filter=" + url.QueryEscape(`rbac\.denied`))
	denied := 0.0
	for _, m := range rbacDeniedPattern().FindAllSubmatch(stats, -1) {
		n, _ := strconv.ParseFloat(string(m[1]), 64) // it has only digits
		denied += n
	}
	for _, t := range ts {
		denied -= t.denied
	}
	ts.of(unknownHost).denied = denied
	return ts, err
}

// addEndpoints adds the response of /clusters, which no mesh setting turns off.
func (ts tallies) addEndpoints(body []byte, envoy bool) error {
	var dump struct {
		Clusters []struct {
			Name  string
			Hosts []struct {
				Stats []struct {
					Name  string
					Value float64 `json:",string"`
				}
			} `json:"host_statuses"`
		} `json:"cluster_statuses"`
	}
	if err := json.Unmarshal(body, &dump); err != nil {
		return fmt.Errorf("unexpected response to /clusters: %w", err)
	}
	for _, c := range dump.Clusters {
		name, _ := istioname.ParseCluster(c.Name)
		if name.Direction != istioname.InboundVIP {
			continue
		}
		stats := map[string]float64{}
		for _, h := range c.Hosts {
			for _, s := range h.Stats {
				stats[s.Name] += s.Value
			}
		}
		if !envoy {
			stats["rq_error"] += stats["rq_timeout"] // Envoy's includes them
			stats["cx_connect_fail"] = 0             // Envoy's omits pods behind ztunnel; see addTop
		}
		if name.Protocol == "tcp" {
			t := ts.of(name.Host + tcpSuffix)
			t.endpoints.add(stats["cx_total"], stats["cx_connect_fail"])
			t.open += stats["cx_active"]
		} else {
			t := ts.of(name.Host)
			t.endpoints.add(stats["rq_success"]+stats["rq_error"], stats["rq_error"])
			t.open += stats["rq_active"]
		}
	}
	return nil
}

var (
	requestSeriesPattern = lazyregexp.New(`(?m)^istio_requests_total(\{.*\}) (\S+)`)
	requestLabelPattern  = lazyregexp.New(
		`[{,](destination_service|response_code|grpc_response_status|response_flags)="([^"]*)"`)
	// abortedPattern matches the flags of a request that fails with status 200.
	abortedPattern = lazyregexp.New(`\b(FI|UC|UPE)\b`)
)

// addIstioMetrics adds the series of istio_requests_total in text to the tallies
// of the known Services.
func (ts tallies) addIstioMetrics(text string, envoy bool) {
	// The label of a request without a route is its Host header.
	hosts := map[string]string{}
	for _, host := range slices.Backward(slices.Sorted(maps.Keys(ts))) {
		for i, c := range host + "." {
			if c == '.' && !strings.HasSuffix(host, tcpSuffix) {
				hosts[host[:i]] = host
			}
		}
	}
	for _, series := range requestSeriesPattern().FindAllStringSubmatch(text, -1) {
		labels := map[string]string{}
		for _, label := range requestLabelPattern().FindAllStringSubmatch(series[1], -1) {
			labels[label[1]] = label[2]
		}
		n, _ := strconv.ParseFloat(series[2], 64)
		status, err := strconv.Atoi(labels["response_code"])
		if err != nil {
			continue // a Telemetry resource has removed the label
		}
		name, _, _ := strings.Cut(labels["destination_service"], ":")
		t := ts.of(cmp.Or(hosts[name], otherHosts))
		t.complete = true
		ts.of(otherHosts).complete = true
		t.clients.total += n
		aborted := status == 200 && abortedPattern().MatchString(labels["response_flags"])
		if status == 0 || status >= 400 || aborted || cmp.Or(labels["grpc_response_status"], "0") != "0" {
			t.clients.bad += n
		}
		if envoy && status == 403 {
			t.denied += n
		}
	}
}

// addTop adds gowaypoint's own counters, which stand in for missing Istio metrics.
func (ts tallies) addTop(top *admin.TopResponse) {
	find := func(host string, tcp bool) *tally {
		if tcp {
			host += tcpSuffix
		}
		return cmp.Or(ts[host], ts.of(otherHosts))
	}
	for _, r := range top.RouteCounts {
		t := find(cmp.Or(r.Backend, r.Service), r.Route == "tcp")
		t.denied += float64(r.Denied)
		if !t.complete {
			t.clients.add(float64(r.Requests), float64(r.Errors+r.Denied))
		}
	}
	for _, f := range top.AppClientErrors {
		if t := find(cmp.Or(f.Backend, f.Service), false); !t.complete {
			t.clients.bad += float64(f.Count)
		}
	}
	for _, f := range top.FailureCounts {
		if f.MethodAndPath == "" && f.Cause >= failures.TLSName && f.Cause <= failures.TLSHandshake {
			find(f.Service, true).endpoints.bad += float64(f.Count)
		}
	}
	for _, t := range ts {
		t.complete = true
	}
}
