package accesslog

import (
	"encoding/hex"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	datav3 "github.com/envoyproxy/go-control-plane/envoy/data/accesslog/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/open_telemetry/v3"
	logspb "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

// TestALSEntriesMatchEnvoy verifies that an access log service receives the
// proxy's identifier once per stream, and entries with Envoy's fields. HTTP and
// TCP entries must use separate streams.
func TestALSEntriesMatchEnvoy(t *testing.T) {
	l, c := listenLoopback(t), &fakeCollector{}
	c.serveGRPC(t, l)
	s := newTestServices(t, l.Addr().String(), ServiceOptions{})
	// A second listener with the same logger shares the stream.
	mustCompileLoggers(t, s, httpALSLoggerJSON)
	logs := mustCompileLoggers(t, s, httpALSLoggerJSON, tcpALSLoggerJSON)
	r := sampleRecord()
	logs.Log(&r)
	// Close waits only a second for the service to read its entries.
	testutil.WaitFor(t, "both entries", func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return len(c.httpEntries) > 0 && len(c.tcpEntries) > 0
	})
	s.Close(t.Context())

	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.streamIDs) != 2 || len(c.httpEntries) != 1 || len(c.tcpEntries) != 1 {
		t.Fatalf("%d streams, %d HTTP and %d TCP entries, want 2, 1 and 1; counts %+v", len(c.streamIDs),
			len(c.httpEntries), len(c.tcpEntries), s.Counts())
	}
	for _, id := range c.streamIDs {
		if id.GetNode().GetId() != "waypoint~1" || !strings.HasSuffix(id.GetLogName(), "_envoy_accesslog") {
			t.Errorf("identifier = %v, want node waypoint~1 and an Envoy log name", id)
		}
	}
	e := c.httpEntries[0]
	p := e.GetCommonProperties()
	for name, ok := range map[string]bool{
		"protocol": e.GetProtocolVersion() == datav3.HTTPAccessLogEntry_HTTP11,
		"method":   e.GetRequest().GetRequestMethod() == corev3.RequestMethod_POST,
		"path":     e.GetRequest().GetPath() == "/a\uFFFD", "authority": e.GetRequest().GetAuthority() == "reviews",
		"request id":      e.GetRequest().GetRequestId() == "id-1",
		"user agent":      e.GetRequest().GetUserAgent() == "curl",
		"request header":  e.GetRequest().GetRequestHeaders()["x-team"] == "blue",
		"body bytes":      e.GetRequest().GetRequestBodyBytes() == 11 && e.GetResponse().GetResponseBodyBytes() == 22,
		"header bytes":    e.GetRequest().GetRequestHeadersBytes() == 24,
		"code":            e.GetResponse().GetResponseCode().GetValue() == 503,
		"details":         e.GetResponse().GetResponseCodeDetails() == "via_upstream",
		"response header": e.GetResponse().GetResponseHeaders()["content-type"] == "text/plain",
		"trailer":         e.GetResponse().GetResponseTrailers()["x-sum"] == "1",
		"flags": p.GetResponseFlags().GetUpstreamConnectionFailure() &&
			p.GetResponseFlags().GetUnauthorizedDetails() != nil && !p.GetResponseFlags().GetNoRouteFound(),
		"client":   p.GetDownstreamRemoteAddress().GetSocketAddress().GetPortValue() == 4321,
		"endpoint": p.GetUpstreamRemoteAddress().GetEnvoyInternalAddress().GetEndpointId() == "10.0.0.2:8080",
		"start":    p.GetStartTime().AsTime().Equal(r.Start),
		"duration": p.GetDuration().AsDuration() == 3*time.Millisecond,
		"first byte": p.GetTimeToFirstUpstreamTxByte().AsDuration() == time.Millisecond &&
			p.GetTimeToLastRxByte() == nil,
		"cluster": p.GetUpstreamCluster() == "c" && p.GetUpstreamRequestAttemptCount() == 2,
		"metadata": p.GetMetadata().
			GetFilterMetadata()["envoy.filters.http.rbac"].GetFields()["shadow"].GetStringValue() == "denied",
		"state": len(p.GetFilterStateObjects()) == 2 && p.GetFilterStateObjects()["upstream_peer"] != nil &&
			p.GetFilterStateObjects()["io.istio.peer_principal"] != nil,
		"tags":     len(p.GetCustomTags()) == 1 && p.GetCustomTags()["team"] == "blue",
		"log type": p.GetAccessLogType() == datav3.AccessLogType_DownstreamEnd,
	} {
		if !ok {
			t.Errorf("%s is wrong in %v", name, e)
		}
	}
	var peer structpb.Struct
	err := p.GetFilterStateObjects()["upstream_peer"].UnmarshalTo(&peer)
	if err != nil || peer.Fields["workload"].GetStringValue() != "reviews-v1" {
		t.Errorf("upstream_peer is %v, %v", &peer, err)
	}
	if got := c.tcpEntries[0].GetConnectionProperties(); got.GetReceivedBytes() != 11 || got.GetSentBytes() != 22 {
		t.Errorf("TCP properties = %v, want 11 bytes received and 22 sent", got)
	}
	if got := s.Counts(); got != (ServiceCounts{Sent: 2}) {
		t.Errorf("Counts() = %+v, want 2 sent", got)
	}
}

// TestOTLPLogsOverGRPC verifies that a collector receives the formatted body
// and attributes, the trace and span IDs, the proxy's resource attributes and
// the configured headers.
func TestOTLPLogsOverGRPC(t *testing.T) {
	l, c := listenLoopback(t), &fakeCollector{}
	c.serveGRPC(t, l)
	s := newTestServices(t, l.Addr().String(), ServiceOptions{})
	r := sampleRecord()
	// Send a single batch on Close.
	log := mustCompileLoggers(t, s, strings.Replace(otelLoggerJSON, `"0.02s"`, `"60s"`, 1))
	log.Log(&r)
	old := sampleRecord()
	old.TraceID = old.TraceID[16:] // early Zipkin IDs had 64 bits
	log.Log(&old)
	s.Close(t.Context())
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.exportRequests) != 1 || len(c.exportRequests[0].GetResourceLogs()) != 1 {
		t.Fatalf("got exports %v, counts %+v, want one export with one resource", c.exportRequests, s.Counts())
	}
	rl := c.exportRequests[0].GetResourceLogs()[0]
	rec := rl.GetScopeLogs()[0].GetLogRecords()[0]
	attrs := map[string]string{}
	for _, a := range rec.GetAttributes() {
		attrs[a.GetKey()] = a.GetValue().String()
	}
	resource := map[string]string{}
	for _, a := range rl.GetResource().GetAttributes() {
		resource[a.GetKey()] = a.GetValue().GetStringValue()
	}
	for name, ok := range map[string]bool{
		"body":  rec.GetBody().GetStringValue() == "POST 503 -",
		"time":  rec.GetTimeUnixNano() == uint64(r.Start.UnixNano()),
		"trace": len(rec.GetTraceId()) == 16 && len(rec.GetSpanId()) == 8,
		"id of 64 bits": hex.EncodeToString(rl.GetScopeLogs()[0].GetLogRecords()[1].GetTraceId()) == "0000000000000000"+
			old.TraceID,
		"path": strings.Contains(attrs["path"], "/a\uFFFD") && strings.Contains(attrs["n"], "7") &&
			strings.Contains(attrs["peer"], "reviews-v1"),
		"state": strings.Contains(attrs["upstream_peer"], "reviews-v1"),
		"resource": resource["log_name"] == "otel_envoy_accesslog" && resource["node_name"] == "waypoint~1" &&
			resource["cluster_name"] == "waypoint.default" && resource["zone_name"] == "z1",
		"headers": len(c.headers.Get("x-tenant")) == 1 &&
			c.headers.Get(":authority")[0] == "logs.default.svc:9000",
	} {
		if !ok {
			t.Errorf("%s is wrong in %v %v %v", name, rl, resource, c.headers)
		}
	}
}

// TestOTLPLogsOverHTTP verifies that a batch is sent again to an HTTP collector
// that is restarting. It also checks custom tags and the resource attributes
// from the environment.
func TestOTLPLogsOverHTTP(t *testing.T) {
	requests, export := 0, &logspb.ExportLogsServiceRequest{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if requests++; requests == 1 {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		body, err := io.ReadAll(r.Body)
		if err == nil {
			err = proto.Unmarshal(body, export)
		}
		if err != nil {
			t.Errorf("reading the export request: %v", err)
			return
		}
		if got := r.Header.Get("Content-Type"); got != "application/x-protobuf" {
			t.Errorf(`Content-Type = %q, want "application/x-protobuf"`, got)
		}
		if r.URL.Path != "/v1/logs" {
			t.Errorf(`path = %q, want "/v1/logs"`, r.URL.Path)
		}
		if got := r.Header.Get("X-Tenant"); got != "blue" {
			t.Errorf(`X-Tenant = %q, want "blue"`, got)
		}
	}))
	defer server.Close()
	s := newTestServices(t, server.Listener.Addr().String(), ServiceOptions{})
	logger := strings.NewReplacer(grpcServiceJSON+`,`, ``, `"body":`,
		`"http_service":{"http_uri":{"uri":"http://logs/v1/logs","cluster":"outbound|4318||logs.default.svc","timeout":"60s"},
		"request_headers_to_add":[{"header":{"key":"X-Tenant","value":"blue"}}]},
		"resource_detectors":[{"name":"envoy.tracers.opentelemetry.resource_detectors.environment"}],"resource_attributes":{"values":[{"key":"own","value":{"string_value":"yes"}}]},
		"custom_tags":[{"tag":"team","request_header":{"name":"x-team"}},{"tag":"none","request_header":{"name":"x-none"}},{"tag":"code","value":"%RESPONSE_CODE%"}],"body":`).Replace(otelLoggerJSON)
	env := func(name string) (string, bool) {
		return "service.version=7, tier=gold", name == "OTEL_RESOURCE_ATTRIBUTES"
	}
	logs, unsupported := Compile([]*accesslogv3.AccessLog{parseAccessLog(t, logger)}, Outputs{Services: s},
		format.Options{Env: env})
	if len(unsupported) > 0 {
		t.Fatalf("unsupported settings = %v, want none", unsupported)
	}
	r := sampleRecord()
	logs.Log(&r)
	s.Close(t.Context())
	if got := s.Counts(); got != (ServiceCounts{Sent: 1}) || requests != 2 {
		t.Fatalf("got counts %+v, %d requests, want 1 sent in 2 requests", got, requests)
	}
	rl := export.GetResourceLogs()[0]
	values := map[string]string{"body": rl.GetScopeLogs()[0].GetLogRecords()[0].GetBody().GetStringValue()}
	for _, a := range append(rl.GetScopeLogs()[0].GetLogRecords()[0].GetAttributes(),
		rl.GetResource().GetAttributes()...) {
		values[a.GetKey()] = a.GetValue().GetStringValue()
	}
	for key, want := range map[string]string{
		"body": "POST 503 -", "team": "blue", "code": "503", "none": "", "tier": "gold", "service.version": "7",
		"own": "yes", "node_name": "waypoint~1",
	} {
		if got := values[key]; got != want {
			t.Errorf("%s is %q, want %q, in %v", key, got, want, values)
		}
	}
}

func TestInvalidServiceConfigIsReported(t *testing.T) {
	s := newTestServices(t, "127.0.0.1:1", ServiceOptions{})
	for _, c := range []struct{ log, want string }{
		{
			strings.Replace(httpALSLoggerJSON, "logs.default.svc", "x", 1),
			`common_config.grpc_service: envoy_grpc.cluster_name "outbound|9000||x": no such cluster`,
		},
		{
			strings.Replace(httpALSLoggerJSON, `"envoy_grpc":{"cluster_name":"outbound|9000||logs.default.svc"}`,
				`"google_grpc":{"target_uri":"x","stat_prefix":"x"}`, 1), "google_grpc is not supported",
		},
		{strings.Replace(otelLoggerJSON, "%REQ(:PATH)%", "%NOPE%", 1), "log_format: operator %NOPE%"},
	} {
		_, unsupported := Compile([]*accesslogv3.AccessLog{parseAccessLog(t, c.log)}, Outputs{Services: s},
			format.Options{})
		if !strings.Contains(strings.Join(unsupported, "\n"), c.want) {
			t.Errorf("reported %q, want %q in it", unsupported, c.want)
		}
	}
	logs, unsupported := Compile([]*accesslogv3.AccessLog{parseAccessLog(t, httpALSLoggerJSON)}, Outputs{},
		format.Options{})
	if len(unsupported) == 0 || !logs.Empty() {
		t.Error("Compile() without service outputs returned a logger, want it reported as unsupported")
	}
}
