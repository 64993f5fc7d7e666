package trafficdiff

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// This file reads comparable counters from Envoy and from gowaypoint.

// A count is a number of requests. bad of them were unsuccessful, which includes
// those that were denied, with 401, 403 or their gRPC equivalents.
type count struct{ total, bad, denied float64 }

func (c count) good() float64  { return max(c.total-c.bad, 0) }
func (c count) share() float64 { return c.bad / max(c.total, c.bad, 1) }
func (c count) String() string { return fmt.Sprintf("%.1f%% of %.0f", 100*c.share(), c.total) }

// denials returns c with only the denied requests as unsuccessful.
func (c count) denials() count { return count{c.total, c.denied, c.denied} }

// add adds d, multiplied by n, to c. The result is not negative, although a series
// can expire and the counters of an endpoint disappear with it.
func (c *count) add(d count, n float64) {
	*c = count{max(c.total+n*d.total, 0), max(c.bad+n*d.bad, 0), max(c.denied+n*d.denied, 0)}
}

// A tally is the traffic of one Service, or of one of its clients.
type tally struct {
	// clients is what the clients received. It is known only if complete is true.
	// For Envoy, that takes Istio's metrics, which a mesh can turn off.
	clients  count
	complete bool
	// grpc is the part of clients that has a gRPC status. ambiguous is the part
	// that Envoy labels as HTTP with status 200; see [tally.resolve].
	grpc, ambiguous count
	// endpoints is what the endpoints received. It lacks the proxy's own
	// responses, and takes 4xx for a success.
	endpoints count
	denied    float64 // by gowaypoint's policies
	status401 float64 // part of clients.denied
	open      float64 // streams and connections that have not ended
}

// statusMissingIn returns 401 or 403 if t has responses with that status and u has
// none, and otherwise 0. In a sum, 403s would hide that authentication has stopped.
func (t *tally) statusMissingIn(u *tally) int {
	has403 := func(t *tally) bool { return t.clients.denied > t.grpc.denied+t.status401 }
	switch {
	case t.status401 > 0 && u.status401 == 0:
		return 401
	case has403(t) && !has403(u):
		return 403
	}
	return 0
}

// resolve returns t.clients with the meaning that it has in other, the same traffic
// at the other proxy. Envoy labels a gRPC call that a filter refuses like a
// successful HTTP request, and only gowaypoint shows which of them a client sends.
func (t *tally) resolve(other *tally) count {
	c := t.clients
	if other.grpc.total == 0 || other.ambiguous.total > 0 {
		return c
	}
	refused := t.ambiguous.total
	scale := other.clients.total / max(c.total, 1)
	extra := max(other.grpc.bad-t.grpc.bad*scale, 0)
	if plain := other.clients.good() - other.grpc.good(); plain > 0 {
		// The client sends both. Failures that replace successful calls are new.
		if lost := t.grpc.good()*scale - other.grpc.good(); lost > other.grpc.good() {
			extra = max(extra-lost, 0)
		}
		refused *= extra / (extra + plain)
	}
	c.bad += refused
	// They were denials, unless gowaypoint shows another cause, such as a rate limit.
	areFewUnexplained := extra/other.clients.total < refused/c.total/2
	if other.grpc.denied > 0 || t.grpc.bad > refused || areFewUnexplained {
		c.denied += refused
	}
	return c
}

// A flowKind says which requests a flow counts.
type flowKind int

const (
	toService flowKind = iota
	// toOthers has the requests to pod IPs, and those without a route.
	toOthers
	// atPolicies has the policies' denials, which Envoy's own counters have only for
	// the whole waypoint, among the requests that reached an endpoint.
	atPolicies
)

// A flowID identifies a flow.
type flowID struct {
	kind   flowKind
	host   string // of the Service, for the kind toService
	tcp    bool
	client string // as NAMESPACE/ACCOUNT; empty for all clients
}

func (id flowID) String() string {
	name := id.host
	switch id.kind {
	case toOthers:
		name = "other destinations"
	case atPolicies:
		name = "policies of all Services"
	}
	if id.tcp {
		name += " (TCP)"
	}
	if id.client != "" {
		name += " from " + id.client
	}
	return name
}

// isTotal reports whether id has all requests to its destination, and no others.
// Such flows do not overlap.
func (id flowID) isTotal() bool { return id.client == "" && id.kind != atPolicies }

// from returns the flow of one client to the destination of id.
func (id flowID) from(client string) flowID {
	id.client = client
	return id
}

// tallies holds a tally for each flow.
type tallies map[flowID]*tally

// of returns the tally of a flow, and adds it if necessary.
func (ts tallies) of(id flowID) *tally {
	if ts[id] == nil {
		ts[id] = &tally{}
	}
	return ts[id]
}

// get is like [tallies.of], but does not modify ts.
func (ts tallies) get(id flowID) *tally { return cmp.Or(ts[id], &tally{}) }

// add adds the counters of more, multiplied by sign, to ts, and returns ts.
func (ts tallies) add(more tallies, sign float64) tallies {
	for id, u := range more {
		t := ts.of(id)
		t.clients.add(u.clients, sign)
		t.grpc.add(u.grpc, sign)
		t.ambiguous.add(u.ambiguous, sign)
		t.endpoints.add(u.endpoints, sign)
		t.denied = max(t.denied+sign*u.denied, 0)
		t.status401 = max(t.status401+sign*u.status401, 0)
		t.open += max(sign, 0) * u.open
		t.complete = t.complete || u.complete
	}
	return ts
}

// A Meter takes the successive samples of one replica for a [Watch]. It remembers the
// replica's counters, so that it also sees the traffic between two samples. The zero
// value is ready to use.
type Meter struct {
	counted tallies // at the end of the previous sample
}

// Sample watches the replica for the duration d. envoy is true if it runs Envoy.
func (m *Meter) Sample(ctx context.Context, get AdminGetter, d time.Duration, envoy bool) (Sample, error) {
	var first, last tallies
	var start, end time.Time
	in, err := readInterval(ctx, d, func(top *admin.TopResponse) (err error) {
		first = last
		start = end
		last, err = readTallies(get, top, envoy)
		end = time.Now()
		return err
	})
	if err != nil {
		return nil, err
	}

	in.tallies = tallies{}.add(last, 1).add(first, -1)
	in.earlier = first.add(m.counted, -1)
	in.Length = end.Sub(start)
	m.counted = last
	return Sample{in}, nil
}

var rbacDeniedPattern = lazyregexp.New(`(?m)^(http\..*|tcp)\.rbac\.denied: (\d+)`)

// readTallies returns the counters of a replica. For gowaypoint, it fills in top.
func readTallies(get AdminGetter, top *admin.TopResponse, envoy bool) (tallies, error) {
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
		err := ReadTop(get, top)
		ts.addTop(top)
		return ts, err
	}
	// Istio always turns this counter on.
	stats, err := get("stats?filter=" + url.QueryEscape(`rbac\.denied`))
	for _, m := range rbacDeniedPattern().FindAllStringSubmatch(string(stats), -1) {
		n, _ := strconv.ParseFloat(m[2], 64) // it has only digits
		ts.of(flowID{kind: atPolicies, tcp: m[1] == "tcp"}).endpoints.add(count{1, 1, 1}, n)
	}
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
		n := count{total: stats["rq_success"] + stats["rq_error"], bad: stats["rq_error"]}
		open := stats["rq_active"]
		isTCP := name.Protocol == "tcp"
		if isTCP {
			n = count{total: stats["cx_total"], bad: stats["cx_connect_fail"]}
			open = stats["cx_active"]
		}
		ts.add(tallies{
			{host: name.Host, tcp: isTCP}:  {endpoints: n, open: open},
			{kind: atPolicies, tcp: isTCP}: {endpoints: count{total: n.total}},
		}, 1)
	}
	return nil
}

var (
	requestSeriesPattern = lazyregexp.New(`(?m)^istio_requests_total(\{.*\}) (\S+)`)
	requestLabelPattern  = lazyregexp.New(
		`[{,](destination_service|source_principal|response_code|grpc_response_status|response_flags)="([^"]*)"`)
	// abortedPattern matches the flags of a request that fails with status 200.
	abortedPattern = lazyregexp.New(`\b(FI|UC|UPE)\b`)
)

// addIstioMetrics adds the series of istio_requests_total in text to the tallies
// of the known Services and their clients.
func (ts tallies) addIstioMetrics(text string, envoy bool) {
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
		grpcStatus := labels["grpc_response_status"]
		aborted := status == 200 && abortedPattern().MatchString(labels["response_flags"])
		t := &tally{clients: count{total: n}, complete: true}
		switch {
		case status == 401, status == 403, grpcStatus == "7", grpcStatus == "16":
			t.clients = count{n, n, n}
		case status == 0, status >= 400, aborted, cmp.Or(grpcStatus, "0") != "0":
			t.clients.bad = n
		case envoy && status == 200 && grpcStatus == "":
			t.ambiguous = t.clients
		}
		if grpcStatus != "" {
			t.grpc = t.clients
		} else if status == 401 {
			t.status401 = n
		}
		id := flowID{host: labels["destination_service"]}
		if ts[id] == nil {
			id = flowID{kind: toOthers}
		}
		ts.add(tallies{id: t}, 1)
		if p, ok := istioname.ParsePrincipal(labels["source_principal"]); ok {
			ts.add(tallies{id.from(p.Namespace + "/" + p.ServiceAccount): t}, 1)
		}
		ts.of(flowID{kind: toOthers}).complete = true
	}
	// A Service without a series is idle, unless its endpoints get requests. Then a
	// Telemetry resource has turned off its metrics.
	hasMetrics := ts.of(flowID{kind: toOthers}).complete
	for id, t := range ts {
		if hasMetrics && t.endpoints.total == 0 && !id.tcp {
			t.complete = true
		}
	}
}

// addTop adds gowaypoint's own counters, which replace missing Istio metrics.
func (ts tallies) addTop(top *admin.TopResponse) {
	find := func(host, protocol string) *tally {
		return cmp.Or(ts[flowID{host: host, tcp: protocol == "tcp"}], ts.of(flowID{kind: toOthers}))
	}
	for _, r := range top.RouteCounts {
		t := find(cmp.Or(r.Backend, r.Service), r.Route)
		t.denied += float64(r.Denied)
		ts.of(flowID{kind: atPolicies, tcp: r.Route == "tcp"}).endpoints.add(count{1, 1, 1}, float64(r.Denied))
		if !t.complete {
			t.clients.add(count{float64(r.Requests), float64(r.Errors + r.Denied), float64(r.Denied)}, 1)
		}
	}
	for i, f := range slices.Concat(top.AppClientErrors, top.FailureCounts) {
		t := find(cmp.Or(f.Backend, f.Service), "http")
		if !t.complete && i < len(top.AppClientErrors) { // the routes' errors have the others
			t.clients.bad += float64(f.Count)
		}
		if !t.complete && f.Status == 401 {
			t.clients.denied += float64(f.Count)
			t.status401 += float64(f.Count)
		}
		isTLSFailure := f.Cause >= failures.TLSName && f.Cause <= failures.TLSHandshake
		if f.MethodAndPath == "" && isTLSFailure {
			find(f.Service, "tcp").endpoints.bad += float64(f.Count)
		}
	}
	for _, t := range ts {
		t.complete = true
	}
}
