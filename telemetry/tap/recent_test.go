package tap_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
)

func deniedRecord(change func(*telemetry.Record)) *telemetry.Record {
	r := newTelemetryRecord(markRecordDenied)
	change(r)
	return r
}

// TestRecentFloodStaysWithinFixedMemory denies requests that differ in every
// field and exceed every length limit.
func TestRecentFloodStaysWithinFixedMemory(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	const limit = 1 << 20
	long := strings.Repeat("x", 2000)
	before := testutil.LiveHeap()
	recent := &tap.Recent{}
	for i := range 10_000 {
		unique := strconv.Itoa(i) + long
		recent.Add(deniedRecord(func(r *telemetry.Record) {
			r.Method = unique
			r.Path = "/" + unique
			r.Authority = unique
			r.RequestID = unique
			r.PeerPrincipal = unique
			r.FilterChain = "inbound-vip|80|http|" + unique
			r.Authz.Detail = unique
		}))
	}
	used := testutil.LiveHeap() - before
	t.Logf("the flood left %d bytes", used)
	if n := len(recent.List(tap.Filter{})); n != tap.MaxRecent || used > limit {
		t.Errorf("after a flood, Recent has %d requests in %d bytes, want %d in at most %d", n, used, tap.MaxRecent,
			limit)
	}
}

func TestRecentKeepsRareRequests(t *testing.T) {
	distinctPaths := func(r *telemetry.Record, i int) { r.Path = "/" + strconv.Itoa(i) }
	for name, c := range map[string]struct {
		rare  func(*telemetry.Record)
		flood func(*telemetry.Record, int)
	}{
		"a failure among denials from many clients": {
			func(r *telemetry.Record) {
				r.Authz = telemetry.Authz{}
				r.Failure = &failures.Failure{}
			},
			func(r *telemetry.Record, i int) { r.PeerPrincipal = strconv.Itoa(i) },
		},
		"another policy": {
			func(r *telemetry.Record) { r.Authz.Verdict = &telemetry.Verdict{Policy: "shop/rare"} },
			func(r *telemetry.Record, i int) { r.PeerPrincipal = strconv.Itoa(i) },
		},
		"another client": {
			func(r *telemetry.Record) { r.PeerPrincipal = "rare" },
			func(r *telemetry.Record, i int) { r.FilterChain = "|" + strconv.Itoa(i) },
		},
		"another Service": {func(r *telemetry.Record) { r.FilterChain = "|rare" }, distinctPaths},
		"another reason":  {func(r *telemetry.Record) { r.Authz.Detail = "port is 80" }, distinctPaths},
		"another path":    {func(r *telemetry.Record) { r.Path = "/rare" }, func(*telemetry.Record, int) {}},
	} {
		var recent tap.Recent
		recent.Add(deniedRecord(func(r *telemetry.Record) {
			c.rare(r)
			r.RequestID = "rare"
		}))
		for i := range 5 * tap.MaxRecent {
			recent.Add(deniedRecord(func(r *telemetry.Record) {
				c.flood(r, i)
				r.RequestID = strconv.Itoa(i)
			}))
		}
		list := recent.List(tap.Filter{})
		if first, last := list[0].ID, list[len(list)-1].ID; first != "999" || last != "rare" {
			t.Errorf("%s: List runs from %q to %q, want from the newest (999) to the rare request", name, first, last)
		}
	}
}

type originalPath string

func (p originalPath) Get(name string) (string, bool) {
	return string(p), name == "x-envoy-original-path"
}

func TestRequestsHaveNoCredentials(t *testing.T) {
	for _, c := range []struct {
		change func(*telemetry.Record)
		want   string
	}{
		{func(r *telemetry.Record) { r.Path = "/cart?token=SECRET" }, `"path":"/cart"`},
		{func(r *telemetry.Record) { r.Path = "/cart#SECRET" }, `"path":"/cart"`},
		{func(r *telemetry.Record) { r.Path = "/cart;jsessionid=SECRET/7" }, `"path":"/cart/7"`},
		{func(r *telemetry.Record) { r.Authority = "ann:SECRET@cart" }, `"host":"cart"`},
		{func(r *telemetry.Record) {
			r.Path = "/new;SECRET?SECRET"
			r.RequestHeaders = originalPath("/old;SECRET?SECRET")
		}, `"rewritten_path":"/new"`},
	} {
		var recent tap.Recent
		recent.Add(deniedRecord(c.change))
		var live tap.Tap
		watcher, err := live.Watch(tap.Filter{})
		testutil.NoError(t, err)
		live.Observe(deniedRecord(c.change))
		for _, request := range []*tap.Request{recent.List(tap.Filter{})[0], <-watcher.Requests} {
			got, err := json.Marshal(request)
			testutil.NoError(t, err)
			if strings.Contains(string(got), "SECRET") || !strings.Contains(string(got), c.want) {
				t.Errorf("request = %s, want %s and no secret", got, c.want)
			}
		}
	}
}

func TestRecentFilter(t *testing.T) {
	var recent tap.Recent
	recent.Add(deniedRecord(func(r *telemetry.Record) { r.RequestID = "denied" }))
	recent.Add(newTelemetryRecord(func(r *telemetry.Record) {
		r.RequestID = "failed"
		r.ResponseCode = 503
		r.PeerPrincipal = "spiffe://cluster.local/ns/web/sa/front-2"
		r.Failure = &failures.Failure{Cause: failures.NoEndpoints}
	}))
	recent.Add(newTelemetryRecord(func(r *telemetry.Record) {
		r.RequestID = "retried"
		r.Path = "/books"
		r.Tolerated = &failures.Failure{Cause: failures.EndpointReset}
	}))
	for filter, want := range map[tap.Filter][]string{
		{}:                        {"retried", "failed", "denied"},
		{Status: "denied"}:        {"denied"},
		{Status: "5xx"}:           {"failed"},
		{Cause: "no_endpoints"}:   {"failed"},
		{Cause: "endpoint_reset"}: {"retried"},
		{Client: "web/front"}:     {"retried", "denied"},
		{Path: "/books"}:          {"retried"},
		{Service: "books"}:        nil,
	} {
		var got []string
		for _, r := range recent.List(filter) {
			got = append(got, r.ID)
		}
		if !slices.Equal(got, want) {
			t.Errorf("List(%+v) = %q, want %q", filter, got, want)
		}
	}
}

func BenchmarkRecentAdd(b *testing.B) {
	var recent tap.Recent
	records := make([]*telemetry.Record, 1000)
	for i := range records {
		records[i] = deniedRecord(func(r *telemetry.Record) { r.Path = fmt.Sprint("/", i) })
	}
	for i := 0; b.Loop(); i++ {
		recent.Add(records[i%len(records)])
	}
}

// TestRecentCountsDroppedRepeats checks that a count is exact unless it says otherwise.
func TestRecentCountsDroppedRepeats(t *testing.T) {
	for _, paths := range []int{2, 150, 1000} {
		random := rand.New(rand.NewPCG(1, 2))
		recent := &tap.Recent{}
		sent, counted := map[string]uint64{}, map[string]uint64{}
		for range 5000 {
			path := fmt.Sprint("/", random.IntN(1+random.IntN(paths)))
			sent[path]++
			recent.Add(deniedRecord(func(r *telemetry.Record) { r.Path = path }))
		}
		list := recent.List(tap.Filter{})
		total := recent.Omitted()
		for _, r := range list {
			counted[r.Path] += 1 + r.Repeats
			total += 1 + r.Repeats
		}
		if total != 5000 {
			t.Errorf("%d paths: the listed and the omitted requests add up to %d, want 5000", paths, total)
		}
		for _, r := range list {
			got, want := counted[r.Path], sent[r.Path]
			if got > want || (got < want && !r.Undercounted) || (r.Undercounted && paths <= tap.MaxRecent) {
				t.Fatalf("%d paths: counted %d of %d for %s, with Undercounted = %t", paths, got, want, r.Path, r.Undercounted)
			}
		}
	}
}
