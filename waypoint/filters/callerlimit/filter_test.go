package callerlimit

import (
	"fmt"
	"log/slog"
	"maps"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/structpb"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/extension"
	"github.com/gowaypoint/gowaypoint/waypoint/status/eventlog"
)

func compile(r *RateLimiterStore, config string) (filter.HTTPFilter, error) {
	text, err := yaml.YAMLToJSON([]byte(config))
	if err != nil {
		return nil, err
	}
	return extension.New("limits", Name, r.NewExtensionForPlugin("shop.limits"), text, slog.New(slog.DiscardHandler))
}

func mustCompile(t testing.TB, r *RateLimiterStore, config string) filter.HTTPFilter {
	t.Helper()
	f, err := compile(r, config)
	testutil.NoError(t, err)
	return f
}

func newRegistry() *RateLimiterStore { return NewRegistry(eventlog.New(nil)) }

// newRequest builds a test request from spec, a space-separated list of any of
// POST, /PATH, as=NAMESPACE/ACCOUNT, to=SERVICE, port=N, user=HEADER and
// jwt=ISSUER/SUBJECT.
func newRequest(spec string) *filter.Exchange {
	method, path, values := "GET", "/", map[string]string{"as": "web/front", "to": "cart", "port": "80"}
	for word := range strings.FieldsSeq(spec) {
		if key, value, ok := strings.Cut(word, "="); ok {
			values[key] = value
		} else if word[0] == '/' {
			path = word
		} else {
			method = word
		}
	}
	x := filtertest.New(method, path)
	if user, ok := values["user"]; ok {
		x.Request.Fields.SetByName("x-user", user)
		x.Request.Fields.SetByName("x-api-key", user)
	}
	x.Record.PeerPrincipal = "spiffe://cluster.local/ns/" + strings.Replace(values["as"], "/", "/sa/", 1)
	x.Conn.FilterState.Set(filter.PeerPrincipalKey, x.Record.PeerPrincipal, filter.NotShared)
	x.Record.FilterChain = "inbound-vip|" + values["port"] + "|http|" + values["to"]
	if issuer, subject, ok := strings.Cut(values["jwt"], "/"); ok {
		claims, _ := structpb.NewValue(map[string]any{
			"iss": issuer, "sub": subject, "org": map[string]any{"id": len(subject)},
		})
		x.Metadata.Set("envoy.filters.http.jwt_authn", "payload", claims)
	}
	return x
}

// sendRequest builds a request from spec with newRequest and runs it through f.
// It returns "ok", or the Retry-After header of the rejection.
func sendRequest(f filter.HTTPFilter, spec string) string {
	x := newRequest(spec)
	if f.Request(x) == filter.Continue {
		return "ok"
	}
	return x.TakeReply().Headers[1]
}

// TestRateLimitsAllowAndRejectRequests runs scripted scenarios. Each step is
// "REQUEST => RESULT", "wait DURATION" or "push CONFIG".
func TestRateLimitsAllowAndRejectRequests(t *testing.T) {
	for name, steps := range map[string][]string{
		"the burst defaults to the count": {"push limits: [{rate: 2/m}]",
			"=> ok", "as=other/client => ok", "=> 30", "wait 29s", "=> 1", "wait 1s", "=> ok", "=> 30"},
		"tokens do not accumulate beyond the burst": {"push limits: [{rate: 100/10m, burst: 2}]",
			"wait 24h", "=> ok", "=> ok", "=> 6"},
		"each Service has its own bucket, shared by its ports": {"push limits: [{rate: 1/h}]",
			"=> ok", "port=81 => 3600", "to=stock => ok"},
		"per client": {"push limits: [{rate: 1/s, per: client}]",
			"=> ok", "=> 1", "as=web/back => ok"},
		"per namespace": {"push limits: [{rate: 1/s, per: Namespace}]",
			"=> ok", "as=web/back => 1", "as=web2/front => ok"},
		"per header, or per client without it": {`push limits: [{rate: 1/s, per: "header:X-User"}]`,
			"user=ann => ok", "user=ann as=web/back => 1", "user=bob => ok", "=> ok", "user= => 1",
			"as=web/back => ok"},
		"a header value cannot select a client's bucket": {`push limits: [{rate: 1/s, per: "header:x-user"}]`,
			"as=web/back user=spiffe://cluster.local/ns/web/sa/front => ok", "=> ok"},
		"per claim and issuer": {`push limits: [{rate: 1/s, per: "claim:sub"}]`,
			"jwt=a/ann => ok", "jwt=a/ann as=web/back => 1", "jwt=b/ann => ok", "=> ok", "=> 1"},
		"per nested claim": {`push limits: [{rate: 1/s, per: "claim:[org][id]"}]`,
			"jwt=a/ann => ok", "jwt=a/bob => 1", "jwt=a/carol => ok"},
		"operation": {"push limits: [{rate: 1/s, methods: [POST], paths: [/checkout*]}]",
			"POST /checkout => ok", "POST /checkout/now?a => 1", "/checkout => ok", "POST /cart => ok"},
		"source": {"push limits: [{rate: 1/s, notServiceAccounts: [web/front, job]}]",
			"as=a/b => ok", "as=c/d => 1", "=> ok", "as=shop/job => ok"},
		"conditions": {`push limits: [{rate: 1/s, when: [{key: "request.auth.claims[sub]", values: [ann]}]}]`,
			"jwt=a/ann => ok", "jwt=a/ann => 1", "jwt=a/bob => ok"},
		"a rejected request takes nothing from other limits": {"push limits: [{rate: 2/h}, {rate: 1/m, per: client}]",
			"=> ok", "=> 60", "=> 60", "as=web/back => ok", "=> 1800"},
		"a per-client limit keeps a noisy client from using up the total": {
			"push limits: [{rate: 3/h}, {rate: 2/h, per: client}]",
			"=> ok", "=> ok", "=> 1800", "=> 1800", "as=web/quiet => ok"},
		"identical limits do not share a bucket": {"push limits: [{rate: 2/h}, {rate: 2/h}]",
			"=> ok", "=> ok", "=> 1800"},
		"a dry run allows requests, which other limits count": {"push limits: [{rate: 1/h, dryRun: true}, {rate: 3/h}]",
			"=> ok", "=> ok", "=> ok", "=> 1200"},
		"a dry run keeps its tokens when it is enforced": {"push {dryRun: true, limits: [{rate: 1/h}]}",
			"=> ok", "=> ok", "push limits: [{rate: 1/h}]", "=> 3600"},
		"a push keeps the buckets of unchanged limits": {"push limits: [{rate: 1/h, per: client}]",
			"=> ok", "push limits: [{rate: 5/s}, {name: a, rate: 1/hour, per: client}]", "=> 3600",
			"push limits: [{rate: 2/h, per: client}]", "=> ok"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRegistry()
				var f filter.HTTPFilter
				for i, step := range steps {
					if config, ok := strings.CutPrefix(step, "push "); ok {
						next := mustCompile(t, r, config)
						// The proxy serves the old version during a
						// compilation.
						runtime.KeepAlive(f)
						f = next
					} else if text, ok := strings.CutPrefix(step, "wait "); ok {
						d, _ := time.ParseDuration(text)
						time.Sleep(d)
					} else if spec, want, _ := strings.Cut(step, "=> "); sendRequest(f, spec) != want {
						t.Fatalf("step %d (%s): got another result, want %q", i, step, want)
					}
				}
			})
		})
	}
}

func TestRejectionNamesClientAndLimit(t *testing.T) {
	const client = "spiffe://cluster.local/ns/web/sa/front"
	for config, want := range map[string]string{
		`{rate: 1/h}`: client + " exceeded the rate limit limits[0] (1/h) of WasmPlugin shop.limits",
		`{name: users, rate: 1/h, per: "header:x-user"}`: client +
			` exceeded the rate limit users (1/h per header x-user) of WasmPlugin shop.limits`,
		`{rate: 1/h, per: "header:x-api-key"}`: client +
			" exceeded the rate limit limits[0] (1/h per header x-api-key) of WasmPlugin shop.limits",
	} {
		f, x := mustCompile(t, newRegistry(), "limits: ["+config+"]"), newRequest("user=ann")
		f.Request(x)
		f.Request(x)
		r := x.TakeReply()
		code, _ := r.GRPCStatus.Code()
		if r.Status != 429 {
			t.Errorf("%s: status = %d, want 429", config, r.Status)
		}
		if code != 8 {
			t.Errorf("%s: gRPC status = %d, want 8", config, code)
		}
		if want := telemetry.FlagRateLimited; r.ResponseFlag != want {
			t.Errorf("%s: response flag = %v, want %v", config, r.ResponseFlag, want)
		}
		if r.Cause != failures.RateLimited {
			t.Errorf("%s: cause = %v, want %v", config, r.Cause, failures.RateLimited)
		}
		if r.Reason != want {
			t.Errorf("%s: reason = %q, want %q", config, r.Reason, want)
		}
	}
}

func TestCountersAndDryRunLog(t *testing.T) {
	r := newRegistry()
	f := mustCompile(t, r, "limits: [{name: trial, rate: 1/h, dryRun: true}, {rate: 3/h}, {rate: 9/h}]")
	for range 4 {
		sendRequest(f, "")
	}
	want := map[LimitExceededMetricLabels]uint64{
		{"shop.limits", "trial", true}: 2, {"shop.limits", "limits[1]", false}: 1,
		{"shop.limits", "limits[2]", false}: 0,
	}
	if got := maps.Collect(r.ExceededCounts); !maps.Equal(got, want) {
		t.Errorf("got the counters %v, want %v", got, want)
	}
	all := r.eventLog.Summaries()
	if len(all) != 1 {
		t.Fatalf("Summaries() = %+v, want one", all)
	}
	if all[0].Count != 2 {
		t.Errorf("dry-run events = %d, want 2", all[0].Count)
	}
	const wantEvent = "sa/front exceeded the rate limit trial"
	if got := fmt.Sprint(all[0].LatestSampleEvent); !strings.Contains(got, wantEvent) {
		t.Errorf("latest event = %q, want it to contain %q", got, wantEvent)
	}
	runtime.KeepAlive(f)
}

func TestInvalidConfigNamesTheField(t *testing.T) {
	for config, want := range map[string]string{
		`{}`:                                   "limits: must have",
		`limit: []`:                            `"limit"`,
		`limits: [{}]`:                         "limits[0].rate: a value",
		`limits: [{rate: 1/s}, {rate: "50"}]`:  `limits[1].rate: invalid value "50"`,
		`limits: [{rate: 50}]`:                 "rate",
		`limits: [{rate: 0/s}]`:                "limits[0].rate",
		`limits: [{rate: NaN/s}]`:              "limits[0].rate",
		`limits: [{rate: Inf/s}]`:              "limits[0].rate",
		`limits: [{rate: 1e-30/s}]`:            "limits[0].rate",
		`limits: [{rate: 1/s, burst: 0}]`:      "limits[0].burst",
		`limits: [{rate: 1/s, burst: 1.5}]`:    "limits[0].burst",
		`limits: [{rate: 1/s, burst: 1e+30}]`:  "limits[0].burst",
		`limits: [{rate: 1/s, per: user}]`:     "limits[0].per",
		`limits: [{rate: 1/s, per: "claim:"}]`: "limits[0].per",
		`limits: [{rate: 1/s, method: [GET]}]`: `"method"`,
		`limits: [{rate: 1/s, ports: [http]}]`: "limits[0].ports",
		`limits: [{rate: 1/s, ipBlocks: [x]}]`: "limits[0].ipBlocks",

		`limits: [{rate: 1/s, when: [{key: a, values: [b]}]}]`: "limits[0].when[0]",
		`limits: [{name: a, rate: 1/s}, {name: a, rate: 2/s}]`: "limits[1].name",
	} {
		if _, err := compile(newRegistry(), config); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got the error %v, want one with %q", config, err, want)
		}
	}
}

// TestLimitIsEnforcedDuringConfigPush verifies that a limit holds while
// requests run on both the old and the new version of the filter during a push.
func TestLimitIsEnforcedDuringConfigPush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRegistry()
		first := mustCompile(t, r, "limits: [{rate: 100/s}]")
		var allowed atomic.Int64
		var clients sync.WaitGroup
		for i := range 8 {
			f := mustCompile(t, r, fmt.Sprintf("limits: [{rate: %d/s}, {rate: 100/s}]", 1000+i))
			clients.Go(func() {
				for range 100 {
					if sendRequest(f, "") == "ok" {
						allowed.Add(1)
					}
				}
			})
		}
		clients.Wait()
		if allowed.Load() != 100 || sendRequest(first, "") == "ok" {
			t.Errorf("%d requests were allowed, want 100", allowed.Load())
		}
	})
}

func BenchmarkAllowed(b *testing.B) {
	f := mustCompile(b, newRegistry(), `limits:
- {rate: 1000000/s, burst: 1000000000}
- {rate: 1000000/s, burst: 1000000000, per: client}
- {rate: 5/m, per: "header:x-user", methods: [POST], paths: [/checkout]}`)
	x := newRequest("user=ann")
	b.ReportAllocs()
	for b.Loop() {
		if f.Request(x) != filter.Continue {
			b.Fatal("the request was rejected")
		}
	}
}
