//go:build envoy

package proportions

import "net/http"

// A distributionCase describes a route, its cluster, and the expected
// distribution of requests over outcomes. The route and the cluster are named
// after the case.
type distributionCase struct {
	name                 string
	envoyClusterConfig   jsonObject // settings of the cluster
	endpoints            []string   // see backends.localities; the default is backend a
	routeOverrides       jsonObject // replaces fields of the route
	routeActionOverrides jsonObject // replaces fields of the route's action
	// activeRequestsByBackend is the number of requests that stay open on each
	// backend during the measurement.
	activeRequestsByBackend map[string]int
	// headers holds header names and values to add to each request; see
	// sendRequest.
	headers []string
	// classifyResponse returns the outcome of a response. The default is
	// respondingBackendName.
	classifyResponse func(*http.Response) string
	want             expectedOutcomeFractions
}

func newClusterConfigWithLBPolicy(name string) jsonObject { return jsonObject{"lb_policy": name} }

func localityWeightedPolicy(name string) jsonObject {
	return jsonObject{"lb_policy": name, "common_lb_config": jsonObject{
		"locality_weighted_lb_config": jsonObject{}, "healthy_panic_threshold": jsonObject{},
	}}
}

func newClusterWithPanicThreshold(percent float64) jsonObject {
	return jsonObject{
		"lb_policy":        "LEAST_REQUEST",
		"common_lb_config": jsonObject{"healthy_panic_threshold": jsonObject{"value": percent}},
	}
}

func fractionalPercent(numerator int, denominator string) jsonObject {
	return jsonObject{"numerator": numerator, "denominator": denominator}
}

func faultFilterConfig(settings jsonObject) jsonObject {
	settings["@type"] = "type.googleapis.com/envoy.extensions.filters.http.fault.v3.HTTPFault"
	return jsonObject{"typed_per_filter_config": jsonObject{"envoy.filters.http.fault": settings}}
}

func testCases() []distributionCase {
	least, robin, random := newClusterConfigWithLBPolicy("LEAST_REQUEST"), newClusterConfigWithLBPolicy("ROUND_ROBIN"), newClusterConfigWithLBPolicy("RANDOM")
	// A large ring keeps the error of the ring itself far below the tolerance.
	ring := jsonObject{"lb_policy": "RING_HASH", "ring_hash_lb_config": jsonObject{"minimum_ring_size": 1 << 17}}
	hashed := jsonObject{"hash_policy": []any{jsonObject{"header": jsonObject{"header_name": "x-request-id"}}}}
	threeToOne, quarters, halves := []string{"a*3 b"}, expectedOutcomeFractions{"a": 0.75, "b": 0.25},
		expectedOutcomeFractions{"a": 0.5, "b": 0.5}
	busy := map[string]int{"a": 5}
	zones, zoneShares := []string{"weight=3 a b*2", "weight=1 c*9"}, expectedOutcomeFractions{"a": 0.25, "b": 0.5, "c": 0.25}
	return []distributionCase{
		{name: "least-request", envoyClusterConfig: least, endpoints: threeToOne, want: quarters},
		{
			name:               "least-request-canary",
			envoyClusterConfig: least,
			endpoints:          []string{"a*95 b*5"},
			want:               expectedOutcomeFractions{"a": 0.95, "b": 0.05},
		},
		{
			name:               "least-request-three",
			envoyClusterConfig: least,
			endpoints:          []string{"a*5 b*3 c*2"},
			want:               expectedOutcomeFractions{"a": 0.5, "b": 0.3, "c": 0.2},
		},
		// The effective weights are 3/(5+1) and 1.
		{
			name:                    "least-request-busy",
			envoyClusterConfig:      least,
			endpoints:               threeToOne,
			activeRequestsByBackend: busy,
			want:                    expectedOutcomeFractions{"a": 1.0 / 3, "b": 2.0 / 3},
		},
		{
			name:                    "least-request-all-busy",
			envoyClusterConfig:      least,
			endpoints:               threeToOne,
			activeRequestsByBackend: map[string]int{"a": 9, "b": 9},
			want:                    quarters,
		},
		// With equal weights, the busy endpoint wins only if it is drawn twice.
		{
			name:                    "least-request-equal-busy",
			envoyClusterConfig:      least,
			endpoints:               []string{"a*2 b*2"},
			activeRequestsByBackend: busy,
			want:                    expectedOutcomeFractions{"a": 0.25, "b": 0.75},
		},
		{name: "round-robin", envoyClusterConfig: robin, endpoints: threeToOne, want: quarters},
		{
			name:                    "round-robin-busy",
			envoyClusterConfig:      robin,
			endpoints:               threeToOne,
			activeRequestsByBackend: busy,
			want:                    quarters,
		},
		// RANDOM ignores endpoint weights.
		{name: "random", envoyClusterConfig: random, endpoints: threeToOne, want: halves},
		{
			name:                    "random-busy",
			envoyClusterConfig:      random,
			endpoints:               threeToOne,
			activeRequestsByBackend: busy,
			want:                    halves,
		},
		{name: "ring-hash", envoyClusterConfig: ring, endpoints: threeToOne, routeActionOverrides: hashed, want: quarters},
		{
			name:                    "ring-hash-busy-without-key",
			envoyClusterConfig:      ring,
			endpoints:               threeToOne,
			activeRequestsByBackend: busy,
			want:                    quarters,
		},
		{
			name:                 "maglev",
			envoyClusterConfig:   newClusterConfigWithLBPolicy("MAGLEV"),
			endpoints:            threeToOne,
			routeActionOverrides: hashed,
			want:                 quarters,
		},
		{
			name:                    "maglev-busy-without-key",
			envoyClusterConfig:      newClusterConfigWithLBPolicy("MAGLEV"),
			endpoints:               threeToOne,
			activeRequestsByBackend: busy,
			want:                    quarters,
		},

		{
			name:               "locality-least-request",
			envoyClusterConfig: localityWeightedPolicy("LEAST_REQUEST"),
			endpoints:          zones,
			want:               zoneShares,
		},
		{
			name:               "locality-round-robin",
			envoyClusterConfig: localityWeightedPolicy("ROUND_ROBIN"),
			endpoints:          zones,
			want:               zoneShares,
		},
		{
			name:                 "locality-maglev",
			envoyClusterConfig:   localityWeightedPolicy("MAGLEV"),
			endpoints:            zones,
			routeActionOverrides: hashed,
			want:                 zoneShares,
		},
		{
			name:               "locality-random",
			envoyClusterConfig: localityWeightedPolicy("RANDOM"),
			endpoints:          zones,
			want:               expectedOutcomeFractions{"a": 0.375, "b": 0.375, "c": 0.25},
		},
		{
			name:               "locality-weights-unused",
			envoyClusterConfig: least,
			endpoints:          []string{"weight=3 a", "weight=1 b"},
			want:               halves,
		},
		// A locality's weight is multiplied by 1.4 times its healthy fraction.
		{
			name:               "locality-unhealthy",
			envoyClusterConfig: localityWeightedPolicy("LEAST_REQUEST"),
			endpoints:          []string{"weight=1 a -b -c -d", "weight=1 e"},
			want:               expectedOutcomeFractions{"a": 0.35 / 1.35, "e": 1 / 1.35},
		},
		{
			name:               "locality-draining",
			envoyClusterConfig: localityWeightedPolicy("LEAST_REQUEST"),
			endpoints:          []string{"weight=1 a ~b ~c ~d", "weight=1 e"},
			want:               expectedOutcomeFractions{"a": 0.5, "e": 0.5},
		},

		{
			name:               "priority-healthy",
			envoyClusterConfig: newClusterWithPanicThreshold(0),
			endpoints:          []string{"a*3 b", "priority=1 c"},
			want:               quarters,
		},
		{
			name:               "priority-spills",
			envoyClusterConfig: newClusterWithPanicThreshold(0),
			endpoints:          []string{"a -b", "priority=1 c"},
			want:               expectedOutcomeFractions{"a": 0.7, "c": 0.3},
		},
		{
			name:               "priority-draining",
			envoyClusterConfig: newClusterWithPanicThreshold(0),
			endpoints:          []string{"a ~b", "priority=1 c"},
			want:               expectedOutcomeFractions{"a": 1},
		},
		{
			name:               "priority-all-short",
			envoyClusterConfig: newClusterWithPanicThreshold(0),
			endpoints:          []string{"a -b -c", "priority=1 d -e -f"},
			want:               expectedOutcomeFractions{"a": 0.5, "d": 0.5},
		},
		// No priority panics while the next one can accept the remaining
		// traffic.
		{
			name:               "panic-avoided",
			envoyClusterConfig: newClusterWithPanicThreshold(50),
			endpoints:          []string{"a -b -c -d", "priority=1 e"},
			want:               expectedOutcomeFractions{"a": 0.35, "e": 0.65},
		},
		{
			name:               "panic-everywhere",
			envoyClusterConfig: newClusterWithPanicThreshold(50),
			endpoints:          []string{"a -b -c", "priority=1 -d"},
			want:               expectedOutcomeFractions{"a": 0.25, "b": 0.25, "c": 0.25, "d": 0.25},
		},

		{
			name: "route-weights",
			want: expectedOutcomeFractions{"a": 0.7, "b": 0.25, "c": 0.05},
			routeOverrides: jsonObject{"route": jsonObject{"weighted_clusters": jsonObject{"clusters": []any{
				jsonObject{"name": "a", "weight": 14}, jsonObject{"name": "b", "weight": 5},
				jsonObject{"name": "c", "weight": 1}, jsonObject{"name": "d", "weight": 0},
			}}}},
		},
		{
			name: "route-fraction",
			want: expectedOutcomeFractions{"a": 0.3, "404": 0.7},
			routeOverrides: jsonObject{"match": jsonObject{
				"path":             "/route-fraction",
				"runtime_fraction": jsonObject{"default_value": fractionalPercent(3000, "TEN_THOUSAND")},
			}},
		},
		{
			name: "fault-abort",
			want: expectedOutcomeFractions{"a": 0.8, "418": 0.2},
			routeOverrides: faultFilterConfig(jsonObject{
				"abort": jsonObject{"http_status": 418, "percentage": fractionalPercent(200_000, "MILLION")},
			}),
		},
		{
			// The access log test also counts these delays.
			name: "fault-delay-and-abort",
			want: expectedOutcomeFractions{"a": 0.6, "418": 0.4},
			routeOverrides: faultFilterConfig(jsonObject{
				"delay": jsonObject{
					"fixed_delay": "0.001s", "percentage": fractionalPercent(delayedRequestPercent, "HUNDRED"),
				},
				"abort": jsonObject{"http_status": 418, "percentage": fractionalPercent(40, "HUNDRED")},
			}),
		},
		{
			name: "mirror",
			want: expectedOutcomeFractions{"a": 1},
			routeActionOverrides: jsonObject{"request_mirror_policies": []any{jsonObject{
				"cluster": "b", "runtime_fraction": jsonObject{
					"default_value": fractionalPercent(mirroredPercent*10_000, "MILLION"),
				},
			}}},
		},
		{
			name:    "tracing",
			headers: []string{"Traceparent", ""},
			classifyResponse: func(r *http.Response) string {
				parent := r.Header.Get("Saw-Traceparent")
				return "flags" + parent[max(len(parent)-3, 0):]
			},
			want: expectedOutcomeFractions{"flags-01": tracedPercent / 100.0, "flags-00": 1 - tracedPercent/100.0},
		},
	}
}
