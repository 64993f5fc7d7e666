//go:build envoy

package backendload

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
)

// A countCase is a service and the load to send to it.
type countCase struct {
	serviceConfig
	load load
	// extraConns is the number of connections that gowaypoint opens in addition
	// to Envoy's, for a reason that the list of differences gives.
	extraConns int
}

func (u upstream) String() string {
	words := []string{"HTTP1", "direct"}
	if u.http2 {
		words[0] = "HTTP2"
	}
	if u.inMesh {
		words[1] = "HBONE"
	}
	if u.proxyProtocol {
		words = append(words, "PROXY")
	}
	return strings.Join(strings.Fields(strings.Join(append(words, u.tls, u.discovery), " ")), " ")
}

// transportCases cover each way to reach a backend.
func transportCases() (cases []countCase) {
	add := func(name string, u upstream, l load) {
		cases = append(cases, countCase{serviceConfig: serviceConfig{name: name + " " + u.String(), app: u}, load: l})
	}
	post := request{method: http.MethodPost, body: "hello"}
	usual := all(steady(request{}, post), bursts(request{}), newConnections)
	for _, inMesh := range []bool{true, false} {
		for _, http2 := range []bool{false, true} {
			for _, tls := range []string{"", "TLSv1_2", "TLSv1_3"} {
				add("usual", upstream{inMesh: inMesh, http2: http2, tls: tls}, usual)
			}
			u := upstream{inMesh: inMesh, http2: http2}
			add("updates", u, steadyWith(updateConfiguration, request{}))
			add("cold bursts", u, bursts(request{}))
			u.requestsPerConn = 3
			add("three requests per connection", u, steady(request{}))
			add("usual", upstream{inMesh: inMesh, http2: http2, proxyProtocol: true}, usual)
		}
		add("closing", upstream{inMesh: inMesh, tls: "TLSv1_2"}, steady(request{do: "close"}))
		add("closing", upstream{inMesh: inMesh, tls: "TLSv1_3"}, steady(request{do: "close"}))
		add("updates", upstream{inMesh: inMesh, tls: "TLSv1_3"}, steadyWith(updateConfiguration, request{}))
	}
	add("usual", upstream{discovery: "STRICT_DNS"}, usual)
	add("usual", upstream{discovery: "LOGICAL_DNS", tls: "TLSv1_3"}, usual)
	add("unknown name", upstream{discovery: "STRICT_DNS", unresolvable: true}, steady(request{wantStatus: 503}))
	const tunnel = `"tunneling_config": {"hostname": "app.example:80"}`
	return append(cases,
		countCase{
			serviceConfig: serviceConfig{
				name:   "dynamic DNS",
				app:    upstream{discovery: "DYNAMIC_DNS"},
				filter: `"@type": "~envoy.extensions.filters.http.dynamic_forward_proxy.v3.FilterConfig", ` + dnsCache,
			},
			load: all(bursts(request{}), usual),
		},
		countCase{serviceConfig: serviceConfig{name: "TCP", app: upstream{inMesh: true}, tcp: `"idle_timeout": "60s"`}, load: usual},
		countCase{serviceConfig: serviceConfig{name: "tunnel HTTP1", tcp: tunnel}, load: newConnections},
		countCase{serviceConfig: serviceConfig{name: "tunnel HTTP2", app: upstream{http2: true}, tcp: tunnel}, load: newConnections},
		countCase{
			serviceConfig: serviceConfig{name: "300 calls on a gRPC channel", app: upstream{inMesh: true, http2: true}},
			load:          grpcBurst(300),
			extraConns:    2, // one connection per 100 streams
		})
}

// responseCases cover responses after which a connection is hard to reuse, and
// retries.
func responseCases() (cases []countCase) {
	const retries = `"retry_policy": {"retry_on": "5xx", "num_retries": 2, "retry_back_off": {"base_interval": "0.001s"}}`
	for _, u := range []upstream{{inMesh: true}, {inMesh: true, tls: "TLSv1_3"}, {}, {inMesh: true, http2: true}} {
		add := func(name, route string, requests ...request) {
			cases = append(cases, countCase{
				serviceConfig: serviceConfig{name: name + " " + u.String(), app: u, route: route},
				load:          steady(requests...),
			})
		}
		add("no body", "", request{method: http.MethodHead}, request{status: 204}, request{status: 304}, request{do: "empty"})
		add("errors", "", request{status: 404}, request{status: 500}, request{status: 503, do: "chunked"})
		add("early hints", "", request{do: "hints"})
		add("early response", "", request{method: http.MethodPost, do: "early", body: "hello", status: 401})
		add("retried", retries, request{do: "fail-first"})
		add("retried without a body", retries, request{do: "fail-first empty"})
		add("crash without retries", `"retry_policy": null`, request{}, request{method: http.MethodDelete, do: "crash", wantStatus: 503})
	}
	return cases
}

// helperCases cover the other servers that a request makes the proxy call.
func helperCases() (cases []countCase) {
	const (
		filters  = `"@type": "~envoy.extensions.filters.http.`
		service  = `"grpc_service": {"envoy_grpc": {"cluster_name": "HELPER"}, "timeout": "30s"}`
		uri      = `{"uri": "http://helper/keys", "cluster": "HELPER", "timeout": "30s"}`
		tracing  = `"tracing": {"random_sampling": {"value": 100}, "provider": {"name": "tracer", "typed_config": {"@type": "~envoy.config.trace.v3.`
		logger   = `"access_log": [{"name": "logger", "typed_config": {"@type": "~envoy.extensions.access_loggers.`
		logsToIt = `"common_config": {"log_name": "log", ` + service + `}`
	)
	get := steady(request{})
	for _, inMesh := range []bool{true, false} {
		add := func(c serviceConfig, http2 bool, l load) {
			c.helper = &upstream{inMesh: inMesh, http2: http2}
			c.name += " " + c.helper.String()
			cases = append(cases, countCase{serviceConfig: c, load: l})
		}
		for _, http2 := range []bool{false, true} {
			add(serviceConfig{name: "mirror", route: `"request_mirror_policies": [{"cluster": "HELPER"}]`},
				http2, steadyWith(awaitMirror, request{}, request{method: http.MethodPost, body: "hello"}))
		}
		add(serviceConfig{name: "ext_authz", filter: filters + `ext_authz.v3.ExtAuthz", "http_service": {"server_uri": ` + uri + `}`}, false, get)
		add(serviceConfig{name: "ext_authz", filter: filters + `ext_authz.v3.ExtAuthz", ` + service}, true, all(bursts(request{}), get))
		add(serviceConfig{
			name: "JWKS",
			filter: filters + `jwt_authn.v3.JwtAuthentication", "rules": [{"match": {"prefix": "/"}, "requires": {"provider_name": "p"}}],
				"providers": {"p": {"issuer": "test", "remote_jwks": {"http_uri": ` + uri + `}}}`,
		}, false, all(bursts(request{authorized: true}), steady(request{authorized: true})))
		add(serviceConfig{
			name:  "rate limit",
			route: `"rate_limits": [{"actions": [{"generic_key": {"descriptor_value": "all"}}]}]`,
			filter: filters + `ratelimit.v3.RateLimit", "domain": "d", "timeout": "30s", "failure_mode_deny": true,
				"rate_limit_service": {` + service + `}`,
		}, true, all(bursts(request{}), get))
		add(serviceConfig{
			name:    "Zipkin",
			manager: tracing + `ZipkinConfig", "collector_cluster": "HELPER", "collector_endpoint": "/spans", "collector_endpoint_version": "HTTP_JSON"}}}`,
		}, false, all(get, awaitCollector))
		add(serviceConfig{name: "OTLP spans", manager: tracing + `OpenTelemetryConfig", ` + service + `}}}`}, true, all(get, awaitCollector))
		add(serviceConfig{name: "gRPC log", manager: logger + `grpc.v3.HttpGrpcAccessLogConfig", ` + logsToIt + `}}]`}, true, all(get, awaitCollector))
		add(serviceConfig{
			name:    "OTLP log",
			manager: logger + `open_telemetry.v3.OpenTelemetryAccessLogConfig", "body": {"string_value": "%REQ(:PATH)%"}, ` + logsToIt + `}}]`,
		}, true, all(get, awaitCollector))
	}
	return cases
}

// counts holds what one backend has received.
type counts struct{ conns, handshakes, requests int }

func (b *backend) counts() counts {
	return counts{int(b.conns.Load()), int(b.handshakes.Load()), int(b.requests.Load())}
}

// checkCount fails if gowaypoint caused noticeably more of something than Envoy.
// slack allows for events that depend on timing.
func checkCount(t *testing.T, what string, envoy, ours, slack int) {
	t.Helper()
	if ours > envoy+slack {
		t.Errorf("%s = %d, want at most Envoy's %d plus %d", what, ours, envoy, slack)
	}
}

// TestBackendsSeeNoMoreThanWithEnvoy verifies that gowaypoint causes no more
// connections, full TLS handshakes, requests and DNS queries than Envoy.
func TestBackendsSeeNoMoreThanWithEnvoy(t *testing.T) {
	cases := append(append(transportCases(), responseCases()...), helperCases()...)
	var configs []serviceConfig
	for _, c := range cases {
		configs = append(configs, c.serviceConfig)
	}
	envoySide, ourSide := startSides(t, configs)
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			envoy, ours := envoySide.services[c.name], ourSide.services[c.name]
			var wg sync.WaitGroup
			for _, s := range []*service{envoy, ours} {
				wg.Go(func() {
					if err := c.load(s); err != nil {
						t.Errorf("%s: %v", s.Name, err)
					}
				})
			}
			wg.Wait()
			want, got := envoy.backend.counts(), ours.backend.counts()
			summary := fmt.Sprintf("application: Envoy %+v, ours %+v", want, got)
			checkCount(t, "connections", want.conns, got.conns, 1+c.extraConns)
			checkCount(t, "full handshakes", want.handshakes, got.handshakes, 1)
			checkCount(t, "requests", want.requests, got.requests, 0)
			if c.helper != nil {
				// Mirrored requests and exports overlap by chance, and timers
				// decide the size of a batch.
				want, got = envoy.helperBackend.counts(), ours.helperBackend.counts()
				summary += fmt.Sprintf("; helper: Envoy %+v, ours %+v", want, got)
				checkCount(t, "the helper's connections", want.conns, got.conns, 3)
				batches := 0
				if c.manager != "" {
					batches = 5
				}
				checkCount(t, "the helper's requests", want.requests, got.requests, batches)
			}
			if c.app.discovery != "" {
				want, got := envoy.dns.count(envoy.hostname), ours.dns.count(ours.hostname)
				summary += fmt.Sprintf("; DNS queries: Envoy %d, ours %d", want, got)
				checkCount(t, "DNS queries", want, got, 0)
			}
			t.Log(summary)
		})
	}
	// The tunnels of all cases stay open. gowaypoint puts 100 on a connection.
	want, got := int(envoySide.hboneConns.Load()), int(ourSide.hboneConns.Load())
	t.Logf("HBONE connections: Envoy %d, ours %d", want, got)
	checkCount(t, "HBONE connections", want, got, 4)
}
