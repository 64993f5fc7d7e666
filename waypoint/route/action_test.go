package route

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	"github.com/cespare/xxhash/v2"
)

// compileRouteAllowingWarnings compiles a single route like [compileOneRoute],
// but does not fail the test on warnings about unsupported fields.
func compileRouteAllowingWarnings(t testing.TB, action string) *Route {
	t.Helper()
	cfg, _, err := compileYAML(t,
		`{virtual_hosts: [{name: v, domains: ["*"], routes: [{match: {prefix: /}, `+action+`}]}]}`)
	if err != nil {
		t.Fatalf("compiling %s: %v", action, err)
	}
	return cfg.VirtualHosts[0].Routes[0]
}

func TestWeightedClustersAtExtremeWeights(t *testing.T) {
	f := compileOneRoute(t, `route: {cluster: c, cluster_not_found_response_code: NOT_FOUND}`).Forward
	if f.NotFoundStatus != 404 || !reflect.DeepEqual(f.Clusters, []WeightedCluster{{Name: "c", Weight: 1}}) {
		t.Errorf("action = %+v, want not-found status 404 and cluster c with weight 1", f)
	}
	f = compileOneRoute(t,
		`route: {weighted_clusters: {clusters: [{name: a, weight: 4294967294}, {name: b, weight: 1}]}}`).Forward
	if f.TotalWeight != 1<<32-1 {
		t.Errorf("TotalWeight = %d, want MaxUint32", f.TotalWeight)
	}
	if got := f.PickCluster(1<<32 - 3).Name; got != "a" {
		t.Errorf(`PickCluster(MaxUint32-2) = %q, want "a"`, got)
	}
	if got := f.PickCluster(1<<32 - 2).Name; got != "b" {
		t.Errorf(`PickCluster(MaxUint32-1) = %q, want "b"`, got)
	}
	f = compileOneRoute(t,
		`route: {weighted_clusters: {clusters: [{name: a, weight: 1}, {name: b, weight: 1}, {name: c, weight: 1}]}}`).
		Forward
	for i, want := range []string{"a", "b", "c", "a"} {
		if got := f.PickCluster(uint64(i)).Name; got != want {
			t.Errorf("%d chooses %s, want %s", i, got, want)
		}
	}
}

// TestMaxStreamDurationOverridesMaxGRPCTimeout verifies that max_grpc_timeout
// is ignored in favor of grpc_timeout_header_max when max_stream_duration is
// set.
func TestMaxStreamDurationOverridesMaxGRPCTimeout(t *testing.T) {
	for setting, want := range map[string]time.Duration{`{}`: 0, `{grpc_timeout_header_max: 2s}`: 2 * time.Second} {
		r := compileRouteAllowingWarnings(t,
			`route: {cluster: c, max_grpc_timeout: 9s, max_stream_duration: `+setting+`}`)
		if f := r.Forward; f.MaxGRPCTimeout != want || f.UseGRPCTimeout != (want != 0) {
			t.Errorf("%s: UseGRPCTimeout = %t with maximum %v, want the maximum %v",
				setting, f.UseGRPCTimeout, f.MaxGRPCTimeout, want)
		}
	}
}

// TestDefaultRouteOfOlderIstiod verifies that the route that older istiod
// releases generate for a Service compiles without a warning.
func TestDefaultRouteOfOlderIstiod(t *testing.T) {
	r := compileOneRoute(t,
		`route: {cluster: c, timeout: 0s, max_stream_duration: {max_stream_duration: 0s, grpc_timeout_header_max: 0s}}`)
	if f := r.Forward; f.Timeout != 0 || f.MaxGRPCTimeout != 0 {
		t.Errorf("timeout = %v, gRPC limit = %v; want no limits", f.Timeout, f.MaxGRPCTimeout)
	}
}

func TestRetryPolicyBoundaryValues(t *testing.T) {
	const priorities = `retry_priority: {name: p, typed_config: {update_frequency: 1,
		"@type": type.googleapis.com/envoy.extensions.retry.priority.previous_priorities.v3.PreviousPrioritiesConfig}}`
	for policy, change := range map[string]func(*RetryPolicy){
		`num_retries: 0`: func(r *RetryPolicy) { r.MaxRetries = 0 },
		`host_selection_retry_max_attempts: 1000000`: func(r *RetryPolicy) { r.MaxHostPicks = 65536 },
		`retry_back_off: {base_interval: 1s}`: func(r *RetryPolicy) {
			r.BackoffBase = time.Second
			r.BackoffMax = 10 * time.Second
		},
		`retry_back_off: {base_interval: 1s, max_interval: 1s}`: func(r *RetryPolicy) {
			r.BackoffBase = time.Second
			r.BackoffMax = time.Second
		},
		priorities: func(r *RetryPolicy) { r.PriorityUpdateFrequency = 1 },
	} {
		want := &RetryPolicy{
			MaxRetries:   1,
			MaxHostPicks: 1,
			BackoffBase:  25 * time.Millisecond,
			BackoffMax:   250 * time.Millisecond,
		}
		change(want)
		got := compileOneRoute(t, `route: {cluster: c, retry_policy: {`+policy+`}}`).Forward.Retry
		if !reflect.DeepEqual(got, want) {
			t.Errorf("retry policy of %s = %+v\nwant %+v", policy, got, want)
		}
	}
}

// TestMostSpecificMirrorsApply verifies that only the most specific scope with
// mirror policies is used, and that a mirror with cluster_header is skipped.
func TestMostSpecificMirrorsApply(t *testing.T) {
	cfg, _, err := compileYAML(t, `{request_mirror_policies: [{cluster: of-config}], virtual_hosts: [
		{name: v, domains: ["*"], request_mirror_policies: [{cluster: of-host}], routes: [
			{match: {path: /a}, route: {cluster: c}},
			{match: {path: /b}, route: {cluster: c, request_mirror_policies: [{cluster_header: x-m}, {cluster: own}]}}]}]}`)
	testutil.NoError(t, err)
	for i, want := range []string{"of-host", "own"} {
		if got := cfg.VirtualHosts[0].Routes[i].Forward.Mirrors; len(got) != 1 || got[0].Cluster != want {
			t.Errorf("route %d: %+v, want %s", i, got, want)
		}
	}
}

func TestUnknownFractionDenominatorDefaultsTo100(t *testing.T) {
	for _, denominator := range []string{"3", "-1"} {
		cfg, _, err := compileYAML(t,
			`{request_mirror_policies: [{cluster: m, runtime_fraction: {default_value: {numerator: 5, denominator: `+
				denominator+`}}}],
			virtual_hosts: [{name: v, domains: ["*"], routes: [{match: {prefix: /}, route: {cluster: c}}]}]}`)
		testutil.NoError(t, err)
		if got := cfg.VirtualHosts[0].Routes[0].Forward.Mirrors[0].Part; got != (Fraction{5, 100}) {
			t.Errorf("denominator %s: mirrored fraction = %+v, want 5/100", denominator, got)
		}
	}
}

func TestFileBodySizeLimit(t *testing.T) {
	name := filepath.Join(t.TempDir(), "body")
	for size, accepted := range map[int]bool{1 << 20: true, 1<<20 + 1: false} {
		testutil.NoError(t, os.WriteFile(name, make([]byte, size), 0o600))
		cfg, _, err := compileYAML(t, fmt.Sprintf(`{virtual_hosts: [{name: v, domains: ["*"], routes: [
			{match: {prefix: /}, direct_response: {status: 200, body: {filename: %q}}}]}]}`, name))
		if (err == nil) != accepted || (accepted && len(cfg.VirtualHosts[0].Routes[0].Direct.Body) != size) {
			t.Errorf("compiling a body of %d bytes: error = %v, want accepted = %v", size, err, accepted)
		}
	}
}

func TestDirectResponseLocationByStatus(t *testing.T) {
	for status, want := range map[int]bool{200: false, 201: true, 299: false, 300: true, 399: true, 400: false} {
		if got := (&DirectResponse{Status: status}).Location(newRequest("h", "/")); (got != "") != want {
			t.Errorf("Location() for status %d = %q, want set = %v", status, got, want)
		}
	}
}

// TestHashWithoutInputReturnsFalse verifies that Hash returns false if no
// policy finds a value, so that the load balancer acts as if there were no
// policy.
func TestHashWithoutInputReturnsFalse(t *testing.T) {
	newCookie := func(*HashPolicy) string { return "made" }
	for _, policy := range []string{
		`{header: {header_name: x-none}}`, `{query_parameter: {name: none}}`, `{cookie: {name: none}}`,
		`{connection_properties: {source_ip: true}}`,
	} {
		f := compileOneRoute(t, "route: {cluster: c, hash_policy: ["+policy+"]}").Forward
		if got, ok := f.Hash(newRequest("h", "/"), netip.Addr{}, newCookie); ok || got != 0 {
			t.Errorf("policy %s: Hash() = %x, %t, want 0, false", policy, got, ok)
		}
	}
	r := compileRouteAllowingWarnings(t,
		`route: {cluster: c, hash_policy: [{connection_properties: {source_ip: false}}, {filter_state: {key: k}}]}`)
	if got := r.Forward.HashPolicies; len(got) != 0 {
		t.Errorf("HashPolicies = %+v, want empty policies dropped", got)
	}
}

// TestCombiningHashPoliciesLosesNoBits verifies how the results of two hash
// policies are combined. The first hash must be rotated left by one bit and
// XORed with the second. A plain shift would lose the first hash's top bit.
func TestCombiningHashPoliciesLosesNoBits(t *testing.T) {
	f := compileOneRoute(t,
		`route: {cluster: c, hash_policy: [{header: {header_name: x-a}}, {header: {header_name: x-a}}]}`).Forward
	for _, v := range strings.Split("abcdefgh", "") {
		sum := xxhash.Sum64String(v)
		if got, _ := f.Hash(newRequest("h", "/", "x-a", v), netip.Addr{}, emptyCookieGenerator); got != (sum<<1|sum>>63)^sum {
			t.Errorf("Hash() with x-a %q = %x, want the header's hash combined with itself after a rotation", v, got)
		}
	}
}

// TestCookieMaxAge verifies that Max-Age is in whole seconds, and is omitted
// for a session cookie.
func TestCookieMaxAge(t *testing.T) {
	for ttl, want := range map[string]string{
		``: `sid="v"; HttpOnly`, `, ttl: 0s`: `sid="v"; HttpOnly`, `, ttl: 0.9s`: `sid="v"; HttpOnly`,
		`, ttl: 1s`: `sid="v"; Max-Age=1; HttpOnly`,
	} {
		p := compileOneRoute(t,
			`route: {cluster: c, hash_policy: [{cookie: {name: sid`+ttl+`}}]}`).Forward.HashPolicies[0]
		if got := p.SetCookie("v"); got != want {
			t.Errorf("TTL %q: SetCookie() = %s, want %s", ttl, got, want)
		}
	}
}

func TestResponseHeaderMutationsAreDetected(t *testing.T) {
	const add, remove = `_headers_to_add: [{header: {key: x-a, value: v}}], `, `_headers_to_remove: [x-a], `
	for ops, want := range map[string]bool{
		"": false, "request" + add + "request" + remove: false,
		"response" + add: true, "response" + remove: true, "response" + add + "response" + remove: true,
	} {
		// The weighted cluster is compiled later and must not reset the flag.
		got := compileOneRoute(t, ops+`route: {weighted_clusters: {clusters: [{name: c, weight: 1}]}}`).
			VirtualHost.Config.ChangesResponses
		if got != want {
			t.Errorf("%q: ChangesResponses = %t, want %v", ops, got, want)
		}
	}
}

// TestHeaderFormattingDoesNotModifyTelemetryRecord verifies that %OPERATOR%
// values in added response headers can read the current response, and that the
// request's telemetry record is unchanged afterward.
func TestHeaderFormattingDoesNotModifyTelemetryRecord(t *testing.T) {
	r := compileOneRoute(t,
		`response_headers_to_add: [{header: {key: x-code, value: "%RESPONSE_CODE%"}}], route: {cluster: c}`)
	h, before := &message.Head{Status: 201}, &message.Head{Status: 100}
	rec := &telemetry.Record{ResponseHeaders: before, ResponseCode: 100}
	r.ApplyResponse(h, nil, rec)
	if got, _ := h.Get("x-code"); got != "201" || rec.ResponseCode != 100 {
		t.Errorf(`x-code = %q with recorded status %d, want "201" and the record unchanged`, got, rec.ResponseCode)
	} else if rec.ResponseHeaders != before {
		t.Error("the record's response headers were replaced, want them unchanged")
	}
}
