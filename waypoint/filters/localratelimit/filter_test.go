package localratelimit

import (
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	localv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/local_ratelimit/v3"
)

const (
	filterName = "envoy.filters.http.local_ratelimit"
	// always is filter_enabled and filter_enforced.
	always = `"filter_enabled":{"default_value":{"numerator":100}},"filter_enforced":{"default_value":{"numerator":100}}`
	// two is a bucket of two tokens, of which one comes back in half a minute.
	two = `"token_bucket":{"max_tokens":2,"tokens_per_fill":2,"fill_interval":"60s"}`
)

// world has a clock that stands still.
type world struct {
	t     testing.TB
	c     filter.Compiler[filter.HTTP]
	stats *metrics.Stats
	now   time.Duration
	draws []uint64
}

func newWorld(t testing.TB) *world {
	w := &world{t: t, stats: metrics.NewStats()}
	w.c = compiler(deps.Parts{Stats: w.stats}, func() time.Duration { return w.now }, func(uint64) uint64 {
		d := w.draws[0]
		w.draws = w.draws[1:]
		return d
	})
	return w
}

func (w *world) filter(config string) *httpFilter {
	w.t.Helper()
	return Build(w.t, w.c, filterName, Parse(w.t, &localv3.LocalRateLimit{}, `{"stat_prefix":"limit",`+config+`}`)).(*httpFilter)
}

func (w *world) route(place, config string) any {
	w.t.Helper()
	r, err := w.c.NewRouteAt(place, Parse(w.t, &localv3.LocalRateLimit{}, `{"stat_prefix":"limit",`+config+`}`))
	if err != nil {
		w.t.Fatal(err)
	}
	return r
}

// request is one through a chain; what a test changes comes before it is sent.
func request(chain string, headers ...string) *filter.Exchange {
	x := New("GET", "/", headers...)
	x.Record.FilterChain = chain
	return x
}

// pass sends a request and says what became of it: its status, and headers of the answer.
func pass(f *httpFilter, x *filter.Exchange) string {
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
	x.Forget()
	out := fmt.Sprint(status)
	for name, value := range x.Response.Fields.Lines {
		out += " " + name + "=" + value
	}
	return out
}

// many sends requests of one kind and lists their outcomes.
func many(n int, f *httpFilter, x func() *filter.Exchange) string {
	var all []string
	for range n {
		all = append(all, pass(f, x()))
	}
	return strings.Join(all, " ")
}

func plain() *filter.Exchange { return request("a") }

func (w *world) expect(got, want string) {
	w.t.Helper()
	if got != want {
		w.t.Errorf("got %s, want %s", got, want)
	}
}

func (w *world) counts(want map[string]uint64) {
	w.t.Helper()
	for name, n := range want {
		if got, _ := w.stats.Lookup("limit.http_local_rate_limit." + name); got != n {
			w.t.Errorf("%s is %d, want %d", name, got, n)
		}
	}
}

func TestLimit(t *testing.T) {
	w := newWorld(t)
	f := w.filter(two + `,` + always)
	w.expect(many(3, f, plain), "200 200 429")
	w.now += 29 * time.Second
	w.expect(many(1, f, plain), "429")
	w.now += time.Second
	w.expect(many(2, f, plain), "200 429")
	w.now += time.Hour // no more than there is room for
	w.expect(many(3, f, plain), "200 200 429")
	w.counts(map[string]uint64{"enabled": 9, "ok": 5, "rate_limited": 4, "enforced": 4, "shadow_mode": 0})

	x := plain()
	if f.Request(x) != filter.Stop {
		t.Fatal("not limited")
	}
	r := x.TakeReply()
	if r.Body != "local_rate_limited" || r.Details != "local_rate_limited" || r.Flag != telemetry.FlagRateLimited {
		t.Errorf("%+v", r)
	}
}

// A filter does nothing unless it is told how many requests to limit, and one without a bucket has nothing to limit them by.
func TestDefaults(t *testing.T) {
	w := newWorld(t)
	w.expect(many(3, w.filter(two), plain), "200 200 200")
	w.counts(map[string]uint64{"enabled": 0})
	w.expect(many(3, w.filter(always), plain), "200 200 200")
	w.counts(map[string]uint64{"enabled": 3, "ok": 3})
}

func TestNotEnforced(t *testing.T) {
	w := newWorld(t)
	f := w.filter(two + `,"filter_enabled":{"default_value":{"numerator":100}},"filter_enforced":{"default_value":{"numerator":50}},
		"request_headers_to_add_when_not_enforced":[{"header":{"key":"x-limited","value":"yes"}}]`)
	w.draws = []uint64{50, 49}
	many(2, f, plain)
	x := plain()
	if f.Request(x) != filter.Continue {
		t.Error("limited, although chance was against it")
	}
	if v, _ := x.Request.Get("x-limited"); v != "yes" {
		t.Errorf("x-limited is %q", v)
	}
	w.expect(many(1, f, plain), "429")
	w.counts(map[string]uint64{"rate_limited": 2, "enforced": 1})
}

func TestAnswer(t *testing.T) {
	w := newWorld(t)
	f := w.filter(two + `,` + always + `,"status":{"code":503},"rate_limited_as_resource_exhausted":true,
		"response_headers_to_add":[{"append":false,"header":{"key":"x-local-rate-limit","value":"%REQ(:method)%"}}]`)
	w.expect(many(3, f, plain), "200 200 503 x-local-rate-limit=GET")
	x := plain()
	f.Request(x)
	if code, ok := x.TakeReply().GRPC.Code(); !ok || code != 8 {
		t.Errorf("gRPC status %d", code)
	}
	w.expect(many(1, w.filter(two+`,`+always+`,"status":{"code":302}`), plain), "429") // a status below 400 is none; the bucket is the same
}

func TestHeadersAboutTheLimit(t *testing.T) {
	w := newWorld(t)
	f := w.filter(two + `,` + always + `,"enable_x_ratelimit_headers":"DRAFT_VERSION_03","enable_retry_after_header":true`)
	const limit = "x-ratelimit-limit=2 x-ratelimit-remaining="
	w.expect(many(3, f, plain), "200 "+limit+"1 x-ratelimit-reset=0 200 "+limit+"0 x-ratelimit-reset=30 429 retry-after=30 "+limit+"0 x-ratelimit-reset=30")
}

// Chains share filters, and have buckets of their own.
func TestEachChainHasItsBuckets(t *testing.T) {
	w := newWorld(t)
	f := w.filter(two + `,` + always)
	w.expect(many(3, f, plain), "200 200 429")
	w.expect(many(3, f, func() *filter.Exchange { return request("b") }), "200 200 429")
}

func TestEachConnectionHasItsBuckets(t *testing.T) {
	w := newWorld(t)
	f := w.filter(two + `,` + always + `,"local_rate_limit_per_downstream_connection":true`)
	for id := range uint64(3) {
		w.expect(many(3, f, func() *filter.Exchange {
			x := plain()
			x.Conn.ID = id + 1
			return x
		}), "200 200 429")
	}
}

func TestRoute(t *testing.T) {
	w := newWorld(t)
	f := w.filter(two + `,` + always)
	one := w.route("virtual_hosts[0].routes[0]", two+`,`+always)
	other := w.route("virtual_hosts[0].routes[1]", two+`,`+always)
	off := w.route("virtual_hosts[0]", two)
	at := func(config any) func() *filter.Exchange {
		return func() *filter.Exchange { x := plain(); Route(x, config); return x }
	}
	w.expect(many(3, f, at(one)), "200 200 429")
	w.expect(many(3, f, at(other)), "200 200 429")
	w.expect(many(3, f, at(off)), "200 200 200")
	w.expect(many(3, f, plain), "200 200 429")
	if _, err := w.c.NewRouteAt("", Parse(t, &localv3.LocalRateLimit{}, `{"stat_prefix":"x"}`)); err == nil || !strings.Contains(err.Error(), "token_bucket") {
		t.Errorf("a route without a bucket: %v", err)
	}
}

// A push compiles everything that has changed anew. What the configuration says about buckets has not, so they stay as they are.
func TestBucketsOutliveAPush(t *testing.T) {
	w := newWorld(t)
	f := w.filter(two + `,` + always)
	r := w.route("virtual_hosts[0]", two+`,`+always)
	onRoute := func() *filter.Exchange { x := plain(); Route(x, r); return x }
	w.expect(many(2, f, plain)+" "+many(2, f, onRoute), "200 200 200 200")
	f2 := w.filter(two + `,` + always + `,"status":{"code":503}`)
	r = w.route("virtual_hosts[0]", two+`,`+always)
	w.expect(many(1, f2, plain)+" "+many(1, f2, onRoute), "503 429")
	w.expect(many(1, w.filter(`"token_bucket":{"max_tokens":3,"fill_interval":"60s"},`+always), plain), "200")
	runtime.KeepAlive(f) // the old configuration is in force until the new one is

	// When nobody uses a configuration any more, its buckets go.
	m := w.filter(two).memory
	for range 100 {
		runtime.GC()
		if m.Len() == 0 {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
	t.Errorf("%d places are still there", m.Len())
}

// A place forgets the limiters that are as new ones would be, so connections and services that are gone take no memory.
func TestIdleLimitersGo(t *testing.T) {
	w := newWorld(t)
	f := w.filter(two + `,` + always)
	chain := func(i int) func() *filter.Exchange {
		return func() *filter.Exchange { return request(fmt.Sprint("chain ", i)) }
	}
	for i := range firstSweep {
		many(1, f, chain(i))
	}
	w.now += 2 * time.Minute // a token more, and a minute without use
	many(2, f, chain(0))
	many(1, f, chain(firstSweep))
	if n := len(f.settings.place.limiters); n != 2 {
		t.Errorf("%d limiters are left", n)
	}
	w.expect(many(1, f, chain(0)), "429")
}

const descriptors = `"descriptors":[
	{"entries":[{"key":"path","value":"/slow"}],"token_bucket":{"max_tokens":1,"fill_interval":"60s"}},
	{"entries":[{"key":"shadow","value":"1"}],"token_bucket":{"max_tokens":1,"fill_interval":"60s"},"shadow_mode":true},
	{"entries":[{"key":"user"}],"token_bucket":{"max_tokens":1,"fill_interval":"60s"}}]`

const rateLimits = `[
	{"actions":[{"request_headers":{"header_name":"x-path","descriptor_key":"path"}}]},
	{"actions":[{"request_headers":{"header_name":"x-shadow","descriptor_key":"shadow"}}]},
	{"actions":[{"request_headers":{"header_name":"x-user","descriptor_key":"user"}}]}]`

func TestDescriptors(t *testing.T) {
	rc := Parse(t, &routev3.RouteConfiguration{}, `{"virtual_hosts":[{"name":"v","domains":["*"],"routes":[
		{"match":{"prefix":"/"},"route":{"cluster":"c","rate_limits":`+rateLimits+`}}]}]}`)
	routes, notes, err := route.Compile(rc, route.Options{})
	if err != nil || len(notes) > 0 {
		t.Fatal(err, notes)
	}
	for kind, config := range map[string]string{
		"rate_limits of the filter": descriptors + `,"rate_limits":` + rateLimits,
		"rate_limits of the route":  descriptors,
	} {
		w := newWorld(t)
		f := w.filter(`"token_bucket":{"max_tokens":7,"fill_interval":"60s"},"max_dynamic_descriptors":2,` + always + `,` + config)
		with := func(headers ...string) func() *filter.Exchange {
			return func() *filter.Exchange {
				x := request("a")
				for i := 0; i < len(headers); i += 2 {
					x.Request.Fields.Append(headers[i], headers[i+1])
				}
				LifeOf(x).To, LifeOf(x).Cluster = routes.VirtualHosts[0].Routes[0], "c"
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
				x.Forget()
				if got != status {
					t.Errorf("%s: %q: %s, want %s", kind, headers, got, status)
				}
			}
		}
		send("200 429", "x-path", "/slow")  // takes one of the seven, too
		send("200 200", "x-path", "/other") // two
		send("200 200", "x-shadow", "1")    // two: this limit only counts
		w.counts(map[string]uint64{"shadow_mode": 1, "rate_limited": 2, "enforced": 1})
		send("200 429", "x-user", "joe") // one
		send("200 429", "x-user", "jim") // one, the last
		send("429", "x-user", "ann")     // of the bucket for all
	}
}

// Of a limit with any value, those values are remembered that came last.
func TestValuesThatMayBeAny(t *testing.T) {
	w := newWorld(t)
	f := w.filter(`"token_bucket":{"max_tokens":1,"fill_interval":"60s"},"always_consume_default_token_bucket":false,"max_dynamic_descriptors":2,` +
		always + `,` + descriptors + `,"rate_limits":` + rateLimits)
	got := ""
	for _, user := range strings.Fields("joe joe jim joe ann jim joe") {
		x := request("a", "x-user: "+user)
		got += user + map[filter.Action]string{filter.Continue: " passes, ", filter.Stop: " does not, "}[f.Request(x)]
	}
	w.expect(got, "joe passes, joe does not, jim passes, joe does not, ann passes, jim passes, joe passes, ")
}

// However many come at once, as many pass as there are tokens.
func TestManyAtOnce(t *testing.T) {
	w := newWorld(t)
	f := w.filter(`"token_bucket":{"max_tokens":100,"fill_interval":"60s"},` + always)
	var passed atomic.Int64
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 50 {
				if f.Request(plain()) == filter.Continue {
					passed.Add(1)
				}
			}
		})
	}
	wg.Wait()
	if n := passed.Load(); n != 100 {
		t.Errorf("%d passed", n)
	}
}

func TestRefusals(t *testing.T) {
	w := newWorld(t)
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
		_, err := w.c.New(filterName, Parse(t, &localv3.LocalRateLimit{}, `{"stat_prefix":"limit",`+config+`}`))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", config, err, want)
		}
	}
}

func TestNoAllocation(t *testing.T) {
	f := Build(t, HTTP(deps.Parts{Stats: metrics.NewStats()}), filterName, Parse(t, &localv3.LocalRateLimit{},
		`{"stat_prefix":"limit","token_bucket":{"max_tokens":1000000,"fill_interval":"1s"},`+always+`,`+descriptors+`}`))
	x := plain()
	if n := testing.AllocsPerRun(100, func() {
		f.Request(x)
		x.Forget()
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}
