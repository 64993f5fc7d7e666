//go:build envoy

package proportions

import "net/http"

// A testCase is one route and its cluster, both named after the case.
type testCase struct {
	name      string
	cluster   object   // settings of the cluster
	endpoints []string // see backends.localities; the default is backend a
	route     object   // replaces fields of the route
	action    object   // replaces fields of the route's action
	// busy is the number of requests that stay open on each backend during the
	// measurement.
	busy map[string]int
	// headers are added to each request; see send.
	headers []string
	// outcome classifies a response; the default is backendOf.
	outcome func(*http.Response) string
	want    shares
}

func policy(name string) object { return object{"lb_policy": name} }

func byLocality(name string) object {
	return object{"lb_policy": name, "common_lb_config": object{
		"locality_weighted_lb_config": object{}, "healthy_panic_threshold": object{},
	}}
}

func panicAt(percent float64) object {
	return object{"lb_policy": "LEAST_REQUEST", "common_lb_config": object{"healthy_panic_threshold": object{"value": percent}}}
}

func percent(numerator int, denominator string) object {
	return object{"numerator": numerator, "denominator": denominator}
}

func fault(settings object) object {
	settings["@type"] = "type.googleapis.com/envoy.extensions.filters.http.fault.v3.HTTPFault"
	return object{"typed_per_filter_config": object{"envoy.filters.http.fault": settings}}
}

func cases() []testCase {
	least, robin, random := policy("LEAST_REQUEST"), policy("ROUND_ROBIN"), policy("RANDOM")
	// A large ring keeps the error of the ring itself far below the tolerance.
	ring := object{"lb_policy": "RING_HASH", "ring_hash_lb_config": object{"minimum_ring_size": 1 << 17}}
	hashed := object{"hash_policy": []any{object{"header": object{"header_name": "x-request-id"}}}}
	threeToOne, quarters, halves := []string{"a*3 b"}, shares{"a": 0.75, "b": 0.25}, shares{"a": 0.5, "b": 0.5}
	busy := map[string]int{"a": 5}
	zones, zoneShares := []string{"weight=3 a b*2", "weight=1 c*9"}, shares{"a": 0.25, "b": 0.5, "c": 0.25}
	return []testCase{
		{name: "least-request", cluster: least, endpoints: threeToOne, want: quarters},
		{name: "least-request-canary", cluster: least, endpoints: []string{"a*95 b*5"}, want: shares{"a": 0.95, "b": 0.05}},
		{name: "least-request-three", cluster: least, endpoints: []string{"a*5 b*3 c*2"}, want: shares{"a": 0.5, "b": 0.3, "c": 0.2}},
		// The effective weights are 3/(5+1) and 1.
		{name: "least-request-busy", cluster: least, endpoints: threeToOne, busy: busy, want: shares{"a": 1.0 / 3, "b": 2.0 / 3}},
		{
			name: "least-request-all-busy", cluster: least, endpoints: threeToOne,
			busy: map[string]int{"a": 9, "b": 9}, want: quarters,
		},
		// With equal weights, the busy endpoint wins only if it is drawn twice.
		{name: "least-request-equal-busy", cluster: least, endpoints: []string{"a*2 b*2"}, busy: busy, want: shares{"a": 0.25, "b": 0.75}},
		{name: "round-robin", cluster: robin, endpoints: threeToOne, want: quarters},
		{name: "round-robin-busy", cluster: robin, endpoints: threeToOne, busy: busy, want: quarters},
		// RANDOM ignores endpoint weights.
		{name: "random", cluster: random, endpoints: threeToOne, want: halves},
		{name: "random-busy", cluster: random, endpoints: threeToOne, busy: busy, want: halves},
		{name: "ring-hash", cluster: ring, endpoints: threeToOne, action: hashed, want: quarters},
		{name: "ring-hash-busy-without-key", cluster: ring, endpoints: threeToOne, busy: busy, want: quarters},
		{name: "maglev", cluster: policy("MAGLEV"), endpoints: threeToOne, action: hashed, want: quarters},
		{name: "maglev-busy-without-key", cluster: policy("MAGLEV"), endpoints: threeToOne, busy: busy, want: quarters},

		{name: "locality-least-request", cluster: byLocality("LEAST_REQUEST"), endpoints: zones, want: zoneShares},
		{name: "locality-round-robin", cluster: byLocality("ROUND_ROBIN"), endpoints: zones, want: zoneShares},
		{name: "locality-maglev", cluster: byLocality("MAGLEV"), endpoints: zones, action: hashed, want: zoneShares},
		{
			name: "locality-random", cluster: byLocality("RANDOM"), endpoints: zones,
			want: shares{"a": 0.375, "b": 0.375, "c": 0.25},
		},
		{name: "locality-weights-unused", cluster: least, endpoints: []string{"weight=3 a", "weight=1 b"}, want: halves},
		// A locality's weight is multiplied by 1.4 times its healthy fraction.
		{
			name: "locality-unhealthy", cluster: byLocality("LEAST_REQUEST"), endpoints: []string{"weight=1 a -b -c -d", "weight=1 e"},
			want: shares{"a": 0.35 / 1.35, "e": 1 / 1.35},
		},
		{
			name: "locality-draining", cluster: byLocality("LEAST_REQUEST"), endpoints: []string{"weight=1 a ~b ~c ~d", "weight=1 e"},
			want: shares{"a": 0.5, "e": 0.5},
		},

		{name: "priority-healthy", cluster: panicAt(0), endpoints: []string{"a*3 b", "priority=1 c"}, want: quarters},
		{name: "priority-spills", cluster: panicAt(0), endpoints: []string{"a -b", "priority=1 c"}, want: shares{"a": 0.7, "c": 0.3}},
		{name: "priority-draining", cluster: panicAt(0), endpoints: []string{"a ~b", "priority=1 c"}, want: shares{"a": 1}},
		{
			name: "priority-all-short", cluster: panicAt(0), endpoints: []string{"a -b -c", "priority=1 d -e -f"},
			want: shares{"a": 0.5, "d": 0.5},
		},
		// No priority panics while the next one can accept the remaining traffic.
		{
			name: "panic-avoided", cluster: panicAt(50), endpoints: []string{"a -b -c -d", "priority=1 e"},
			want: shares{"a": 0.35, "e": 0.65},
		},
		{
			name: "panic-everywhere", cluster: panicAt(50), endpoints: []string{"a -b -c", "priority=1 -d"},
			want: shares{"a": 0.25, "b": 0.25, "c": 0.25, "d": 0.25},
		},

		{
			name: "route-weights", want: shares{"a": 0.7, "b": 0.25, "c": 0.05},
			route: object{"route": object{"weighted_clusters": object{"clusters": []any{
				object{"name": "a", "weight": 14}, object{"name": "b", "weight": 5},
				object{"name": "c", "weight": 1}, object{"name": "d", "weight": 0},
			}}}},
		},
		{
			name: "route-fraction", want: shares{"a": 0.3, "404": 0.7},
			route: object{"match": object{
				"path": "/route-fraction", "runtime_fraction": object{"default_value": percent(3000, "TEN_THOUSAND")},
			}},
		},
		{
			name: "fault-abort", want: shares{"a": 0.8, "418": 0.2},
			route: fault(object{"abort": object{"http_status": 418, "percentage": percent(200_000, "MILLION")}}),
		},
		{
			// The access log test also counts these delays.
			name: "fault-delay-and-abort", want: shares{"a": 0.6, "418": 0.4},
			route: fault(object{
				"delay": object{"fixed_delay": "0.001s", "percentage": percent(delayedPercent, "HUNDRED")},
				"abort": object{"http_status": 418, "percentage": percent(40, "HUNDRED")},
			}),
		},
		{
			name: "mirror", want: shares{"a": 1},
			action: object{"request_mirror_policies": []any{object{
				"cluster": "b", "runtime_fraction": object{"default_value": percent(mirroredPercent*10_000, "MILLION")},
			}}},
		},
		{
			name: "tracing", headers: []string{"Traceparent", ""},
			outcome: func(r *http.Response) string {
				parent := r.Header.Get("Saw-Traceparent")
				return "flags" + parent[max(len(parent)-3, 0):]
			},
			want: shares{"flags-01": tracedPercent / 100.0, "flags-00": 1 - tracedPercent/100.0},
		},
	}
}
