package localratelimit

import (
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	localv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/local_ratelimit/v3"
)

const (
	filterName = "envoy.filters.http.local_ratelimit"
	// alwaysEnforcedJSON sets filter_enabled and filter_enforced to 100%.
	alwaysEnforcedJSON = `"filter_enabled":{"default_value":{"numerator":100}},"filter_enforced":{"default_value":{"numerator":100}}`
	// twoTokenBucket configures a bucket of two tokens that gains one token
	// every 30 seconds.
	twoTokenBucket = `"token_bucket":{"max_tokens":2,"tokens_per_fill":2,"fill_interval":"60s"}`
)

// A rateLimitFixture compiles filters that use a manually advanced clock and
// scripted random numbers.
type rateLimitFixture struct {
	t            testing.TB
	compiler     filter.ConfigCompiler[filter.HTTPFilter]
	stats        *metrics.Stats
	now          time.Duration
	randomValues []uint64
}

func newFixture(t testing.TB) *rateLimitFixture {
	f := &rateLimitFixture{t: t, stats: metrics.NewStats()}
	f.compiler = newCompiler(deps.Deps{Stats: f.stats}, func() time.Duration { return f.now },
		func(uint64) uint64 {
			d := f.randomValues[0]
			f.randomValues = f.randomValues[1:]
			return d
		})
	return f
}

func (f *rateLimitFixture) buildFilter(config string) *httpFilter {
	f.t.Helper()
	return MustCompile(f.t, f.compiler, filterName,
		ParseJSON(f.t, &localv3.LocalRateLimit{}, `{"stat_prefix":"limit",`+config+`}`)).(*httpFilter)
}

func (f *rateLimitFixture) buildRouteConfig(place, config string) any {
	f.t.Helper()
	r, err := f.compiler.NewPerRouteAt(place,
		ParseJSON(f.t, &localv3.LocalRateLimit{}, `{"stat_prefix":"limit",`+config+`}`))
	testutil.NoError(f.t, err)
	return r
}

// newRequest returns a request on the named filter chain. A test can modify it
// before sending it.
func newRequest(chain string, headers ...string) *filter.Exchange {
	x := New("GET", "/", headers...)
	x.Record.FilterChain = chain
	return x
}

// sendRequest runs x through f and returns the response status followed by the
// response headers.
func sendRequest(f *httpFilter, x *filter.Exchange) string {
	status := 200
	x.Response = &message.Head{}
	if f.Request(x) == filter.Stop {
		r := x.TakeReply()
		status = r.Status
		for i := 0; i < len(r.Headers); i += 2 {
			x.Response.Fields.Append(r.Headers[i], r.Headers[i+1])
		}
	}
	f.Response(x)
	x.ClearFilterPrivateData()
	out := fmt.Sprint(status)
	for name, value := range x.Response.Fields.Lines {
		out += " " + name + "=" + value
	}
	return out
}

// sendRequests sends n requests created by x and returns their results,
// separated by spaces.
func sendRequests(n int, f *httpFilter, x func() *filter.Exchange) string {
	var all []string
	for range n {
		all = append(all, sendRequest(f, x()))
	}
	return strings.Join(all, " ")
}

func defaultRequest() *filter.Exchange { return newRequest("a") }

func (f *rateLimitFixture) expectEqual(got, want string) {
	f.t.Helper()
	if got != want {
		f.t.Errorf("got %s, want %s", got, want)
	}
}

func (f *rateLimitFixture) expectCounters(want map[string]uint64) {
	f.t.Helper()
	for name, n := range want {
		if got, _ := f.stats.Lookup("limit.http_local_rate_limit." + name); got != n {
			f.t.Errorf("%s is %d, want %d", name, got, n)
		}
	}
}

func TestBucketLimitsAndRefills(t *testing.T) {
	w := newFixture(t)
	f := w.buildFilter(twoTokenBucket + `,` + alwaysEnforcedJSON)
	w.expectEqual(sendRequests(3, f, defaultRequest), "200 200 429")
	w.now += 29 * time.Second
	w.expectEqual(sendRequests(1, f, defaultRequest), "429")
	w.now += time.Second
	w.expectEqual(sendRequests(2, f, defaultRequest), "200 429")
	w.now += time.Hour // tokens are capped at max_tokens
	w.expectEqual(sendRequests(3, f, defaultRequest), "200 200 429")
	w.expectCounters(map[string]uint64{"enabled": 9, "ok": 5, "rate_limited": 4, "enforced": 4, "shadow_mode": 0})

	x := defaultRequest()
	if f.Request(x) != filter.Stop {
		t.Fatal("Request() over the limit did not return Stop")
	}
	r := x.TakeReply()
	if r.Body != "local_rate_limited" {
		t.Errorf(`body = %q, want "local_rate_limited"`, r.Body)
	}
	if r.Details != "local_rate_limited" {
		t.Errorf(`details = %q, want "local_rate_limited"`, r.Details)
	}
	if want := telemetry.FlagRateLimited; r.ResponseFlag != want {
		t.Errorf("response flag = %v, want %v", r.ResponseFlag, want)
	}
}

// TestDefaultsLimitNothing verifies that the filter limits nothing without
// filter_enabled, or without a bucket.
func TestDefaultsLimitNothing(t *testing.T) {
	f := newFixture(t)
	f.expectEqual(sendRequests(3, f.buildFilter(twoTokenBucket), defaultRequest), "200 200 200")
	f.expectCounters(map[string]uint64{"enabled": 0})
	f.expectEqual(sendRequests(3, f.buildFilter(alwaysEnforcedJSON), defaultRequest), "200 200 200")
	f.expectCounters(map[string]uint64{"enabled": 3, "ok": 3})
}

func TestUnenforcedLimitLetsRequestsThrough(t *testing.T) {
	w := newFixture(t)
	f := w.buildFilter(twoTokenBucket +
		`,"filter_enabled":{"default_value":{"numerator":100}},"filter_enforced":{"default_value":{"numerator":50}},
		"request_headers_to_add_when_not_enforced":[{"header":{"key":"x-limited","value":"yes"}}]`)
	w.randomValues = []uint64{50, 49}
	sendRequests(2, f, defaultRequest)
	x := defaultRequest()
	if f.Request(x) != filter.Continue {
		t.Error("Request() with an unenforced limit stopped, want Continue")
	}
	if v, _ := x.Request.Get("x-limited"); v != "yes" {
		t.Errorf(`x-limited = %q, want "yes"`, v)
	}
	w.expectEqual(sendRequests(1, f, defaultRequest), "429")
	w.expectCounters(map[string]uint64{"rate_limited": 2, "enforced": 1})
}

func TestLimitedRequestGetsConfiguredReply(t *testing.T) {
	w := newFixture(t)
	f := w.buildFilter(twoTokenBucket + `,` + alwaysEnforcedJSON +
		`,"status":{"code":503},"rate_limited_as_resource_exhausted":true,
		"response_headers_to_add":[{"append":false,"header":{"key":"x-local-rate-limit","value":"%REQ(:method)%"}}]`)
	w.expectEqual(sendRequests(3, f, defaultRequest), "200 200 503 x-local-rate-limit=GET")
	x := defaultRequest()
	f.Request(x)
	if code, ok := x.TakeReply().GRPCStatus.Code(); !ok || code != 8 {
		t.Errorf("gRPC status = %d, want 8", code)
	}
	w.expectEqual(sendRequests(1, w.buildFilter(twoTokenBucket+`,`+alwaysEnforcedJSON+`,"status":{"code":302}`),
		defaultRequest),
		// A status below 400 is ignored. The new filter shares the empty
		// bucket.
		"429")
}

func TestRateLimitHeaders(t *testing.T) {
	w := newFixture(t)
	f := w.buildFilter(twoTokenBucket + `,` + alwaysEnforcedJSON +
		`,"enable_x_ratelimit_headers":"DRAFT_VERSION_03","enable_retry_after_header":true`)
	const limit = "x-ratelimit-limit=2 x-ratelimit-remaining="
	w.expectEqual(sendRequests(3, f, defaultRequest), "200 "+limit+"1 x-ratelimit-reset=0 200 "+limit+
		"0 x-ratelimit-reset=30 429 retry-after=30 "+limit+"0 x-ratelimit-reset=30")
}

// TestBucketsArePerFilterChain verifies that filter chains have separate
// buckets even though they share a filter instance.
func TestBucketsArePerFilterChain(t *testing.T) {
	w := newFixture(t)
	f := w.buildFilter(twoTokenBucket + `,` + alwaysEnforcedJSON)
	w.expectEqual(sendRequests(3, f, defaultRequest), "200 200 429")
	w.expectEqual(sendRequests(3, f, func() *filter.Exchange { return newRequest("b") }), "200 200 429")
}

func TestBucketsArePerConnection(t *testing.T) {
	w := newFixture(t)
	f := w.buildFilter(twoTokenBucket + `,` + alwaysEnforcedJSON + `,"local_rate_limit_per_downstream_connection":true`)
	for id := range uint64(3) {
		w.expectEqual(sendRequests(3, f, func() *filter.Exchange {
			x := defaultRequest()
			x.Conn.ID = id + 1
			return x
		}), "200 200 429")
	}
}

func TestRoutesHaveSeparateBuckets(t *testing.T) {
	w := newFixture(t)
	f := w.buildFilter(twoTokenBucket + `,` + alwaysEnforcedJSON)
	one := w.buildRouteConfig("virtual_hosts[0].routes[0]", twoTokenBucket+`,`+alwaysEnforcedJSON)
	other := w.buildRouteConfig("virtual_hosts[0].routes[1]", twoTokenBucket+`,`+alwaysEnforcedJSON)
	off := w.buildRouteConfig("virtual_hosts[0]", twoTokenBucket)
	at := func(config any) func() *filter.Exchange {
		return func() *filter.Exchange {
			x := defaultRequest()
			SetPerRouteConfig(x, config)
			return x
		}
	}
	w.expectEqual(sendRequests(3, f, at(one)), "200 200 429")
	w.expectEqual(sendRequests(3, f, at(other)), "200 200 429")
	w.expectEqual(sendRequests(3, f, at(off)), "200 200 200")
	w.expectEqual(sendRequests(3, f, defaultRequest), "200 200 429")
	_, err := w.compiler.NewPerRouteAt("", ParseJSON(t, &localv3.LocalRateLimit{}, `{"stat_prefix":"x"}`))
	if err == nil || !strings.Contains(err.Error(), "token_bucket") {
		t.Errorf("compiling a route without a bucket = %v, want an error about token_bucket", err)
	}
}

// TestBucketsSurviveConfigUpdate verifies that an xDS push does not refill the
// token buckets, as long as the fields that configure the buckets are
// unchanged.
func TestBucketsSurviveConfigUpdate(t *testing.T) {
	w := newFixture(t)
	f := w.buildFilter(twoTokenBucket + `,` + alwaysEnforcedJSON)
	r := w.buildRouteConfig("virtual_hosts[0]", twoTokenBucket+`,`+alwaysEnforcedJSON)
	onRoute := func() *filter.Exchange {
		x := defaultRequest()
		SetPerRouteConfig(x, r)
		return x
	}
	w.expectEqual(sendRequests(2, f, defaultRequest)+" "+sendRequests(2, f, onRoute), "200 200 200 200")
	f2 := w.buildFilter(twoTokenBucket + `,` + alwaysEnforcedJSON + `,"status":{"code":503}`)
	r = w.buildRouteConfig("virtual_hosts[0]", twoTokenBucket+`,`+alwaysEnforcedJSON)
	w.expectEqual(sendRequests(1, f2, defaultRequest)+" "+sendRequests(1, f2, onRoute), "503 429")
	w.expectEqual(sendRequests(1,
		w.buildFilter(`"token_bucket":{"max_tokens":3,"fill_interval":"60s"},`+alwaysEnforcedJSON),
		defaultRequest), "200")
	runtime.KeepAlive(f) // the old config stays active during a push

	// The buckets of a configuration are released when it is no longer in use.
	c := w.buildFilter(twoTokenBucket).limitersByConfig
	testutil.WaitFor(t, "the buckets to be released", func() bool {
		runtime.GC()
		return c.Len() == 0
	})
}

// TestIdleLimitersAreRemoved verifies that limiters with full, unused buckets
// are removed, so that closed connections and deleted services use no memory.
func TestIdleLimitersAreRemoved(t *testing.T) {
	w := newFixture(t)
	f := w.buildFilter(twoTokenBucket + `,` + alwaysEnforcedJSON)
	chain := func(i int) func() *filter.Exchange {
		return func() *filter.Exchange { return newRequest(fmt.Sprint("chain ", i)) }
	}
	for i := range minIdleSweepThreshold {
		sendRequests(1, f, chain(i))
	}
	w.now += 2 * time.Minute // refill, then a minute of idle time
	sendRequests(2, f, chain(0))
	sendRequests(1, f, chain(minIdleSweepThreshold))
	if n := len(f.rateLimitSettings.limiters.limitersByKey); n != 2 {
		t.Errorf("%d limiters remain, want 2", n)
	}
	w.expectEqual(sendRequests(1, f, chain(0)), "429")
}

const descriptorsConfig = `"descriptors":[
	{"entries":[{"key":"path","value":"/slow"}],"token_bucket":{"max_tokens":1,"fill_interval":"60s"}},
	{"entries":[{"key":"shadow","value":"1"}],"token_bucket":{"max_tokens":1,"fill_interval":"60s"},"shadow_mode":true},
	{"entries":[{"key":"user"}],"token_bucket":{"max_tokens":1,"fill_interval":"60s"}}]`

const rateLimitsConfig = `[
	{"actions":[{"request_headers":{"header_name":"x-path","descriptor_key":"path"}}]},
	{"actions":[{"request_headers":{"header_name":"x-shadow","descriptor_key":"shadow"}}]},
	{"actions":[{"request_headers":{"header_name":"x-user","descriptor_key":"user"}}]}]`

func TestDescriptorsSelectTokenBuckets(t *testing.T) {
	rc := ParseJSON(t, &routev3.RouteConfiguration{}, `{"virtual_hosts":[{"name":"v","domains":["*"],"routes":[
		{"match":{"prefix":"/"},"route":{"cluster":"c","rate_limits":`+rateLimitsConfig+`}}]}]}`)
	routes, notes, err := route.Compile(rc, route.Options{})
	if err != nil || len(notes) > 0 {
		t.Fatalf("compiling the routes: error = %v, warnings = %v, want neither", err, notes)
	}
	for kind, config := range map[string]string{
		"rate_limits of the filter": descriptorsConfig + `,"rate_limits":` + rateLimitsConfig,
		"rate_limits of the route":  descriptorsConfig,
	} {
		w := newFixture(t)
		f := w.buildFilter(`"token_bucket":{"max_tokens":7,"fill_interval":"60s"},"max_dynamic_descriptors":2,` +
			alwaysEnforcedJSON + `,` + config)
		with := func(headers ...string) func() *filter.Exchange {
			return func() *filter.Exchange {
				x := newRequest("a")
				for i := 0; i < len(headers); i += 2 {
					x.Request.Fields.Append(headers[i], headers[i+1])
				}
				GetFakeCallbacks(x).MatchedRoute = routes.VirtualHosts[0].Routes[0]
				GetFakeCallbacks(x).Cluster = "c"
				return x
			}
		}
		send := func(want string, headers ...string) {
			t.Helper()
			for _, status := range strings.Fields(want) {
				x := with(headers...)()
				got := "200"
				if f.Request(x) == filter.Stop {
					got = fmt.Sprint(x.TakeReply().Status)
				}
				x.ClearFilterPrivateData()
				if got != status {
					t.Errorf("%s: headers %q: status = %s, want %s", kind, headers, got, status)
				}
			}
		}
		send("200 429", "x-path", "/slow")  // also takes 1 of the 7 default tokens
		send("200 200", "x-path", "/other") // takes 2 default tokens
		send("200 200", "x-shadow", "1")    // takes 2; a shadow limit only counts
		w.expectCounters(map[string]uint64{"shadow_mode": 1, "rate_limited": 2, "enforced": 1})
		send("200 429", "x-user", "joe") // takes 1
		send("200 429", "x-user", "jim") // takes the last one
		send("429", "x-user", "ann")     // limited by the default bucket
	}
}

// TestWildcardBucketsAreEvictedLRU tests a rate limit descriptor without a
// fixed value, which gets one token bucket per value seen. When the number of
// buckets exceeds max_dynamic_descriptors, the least recently used bucket must
// be evicted.
func TestWildcardBucketsAreEvictedLRU(t *testing.T) {
	w := newFixture(t)
	f := w.buildFilter(
		`"token_bucket":{"max_tokens":1,"fill_interval":"60s"},"always_consume_default_token_bucket":false,"max_dynamic_descriptors":2,` +
			alwaysEnforcedJSON + `,` + descriptorsConfig + `,"rate_limits":` + rateLimitsConfig)
	got := ""
	for _, user := range strings.Fields("joe joe jim joe ann jim joe") {
		x := newRequest("a", "x-user: "+user)
		got += user +
			map[filter.Action]string{filter.Continue: " passes, ", filter.Stop: " does not, "}[f.Request(x)]
	}
	w.expectEqual(got, "joe passes, joe does not, jim passes, joe does not, ann passes, jim passes, joe passes, ")
}

// TestConcurrentRequestsRespectLimit verifies that exactly as many concurrent
// requests pass as there are tokens.
func TestConcurrentRequestsRespectLimit(t *testing.T) {
	w := newFixture(t)
	f := w.buildFilter(`"token_bucket":{"max_tokens":100,"fill_interval":"60s"},` + alwaysEnforcedJSON)
	var passed atomic.Int64
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 50 {
				if f.Request(defaultRequest()) == filter.Continue {
					passed.Add(1)
				}
			}
		})
	}
	wg.Wait()
	if n := passed.Load(); n != 100 {
		t.Errorf("%d requests passed, want 100", n)
	}
}

func TestInvalidConfigIsRejected(t *testing.T) {
	f := newFixture(t)
	for config, want := range map[string]string{
		`"local_cluster_rate_limit":{}`:                           "local_cluster_rate_limit",
		`"token_bucket":{"max_tokens":1,"fill_interval":"0.01s"}`: "fill_interval",
		`"token_bucket":{"max_tokens":1}`:                         "FillInterval",
		`"descriptors":[{"entries":[{"key":"a","value":"b"}],"token_bucket":{"max_tokens":1,"fill_interval":"0.01s"}}]`:                                                                 "descriptors[0].token_bucket.fill_interval",
		`"descriptors":[{"entries":[{"key":"a"}],"token_bucket":{"max_tokens":1,"fill_interval":"1s"}},{"entries":[{"key":"a"}],"token_bucket":{"max_tokens":1,"fill_interval":"1s"}}]`: "descriptors[1]",
		`"rate_limits":[{"stage":1,"actions":[{"remote_address":{}}]}]`:                                                                                                                 "rate_limits[0]",
		`"rate_limits":[{"hits_addend":{"number":1,"is_negative_hits":true},"actions":[{"remote_address":{}}]}]`:                                                                        "is_negative_hits",
		`"response_headers_to_add":[{"header":{"key":":status","value":"200"}}]`:                                                                                                        "response_headers_to_add[0]",
	} {
		_, err := f.compiler.New(filterName,
			ParseJSON(t, &localv3.LocalRateLimit{}, `{"stat_prefix":"limit",`+config+`}`))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("compiling %s: error = %v, want %q", config, err, want)
		}
	}
}

func TestRateLimitCheckDoesNotAllocate(t *testing.T) {
	f := MustCompile(t, NewHTTPCompiler(deps.Deps{Stats: metrics.NewStats()}), filterName,
		ParseJSON(t, &localv3.LocalRateLimit{},
			`{"stat_prefix":"limit","token_bucket":{"max_tokens":1000000,"fill_interval":"1s"},`+alwaysEnforcedJSON+`,`+
				descriptorsConfig+`}`))
	x := defaultRequest()
	if n := testing.AllocsPerRun(100, func() {
		f.Request(x)
		x.ClearFilterPrivateData()
	}); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}
