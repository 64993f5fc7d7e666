package tracing

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	_ "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"github.com/openzipkin/zipkin-go/model"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

// headerMap implements Carrier and telemetry.Headers.
type headerMap map[string]string

func (h headerMap) Get(name string) (string, bool) {
	v, ok := h[name]
	return v, ok
}
func (h headerMap) Set(name Header, value string) { h[name.String()] = value }
func (h headerMap) Del(name Header)               { delete(h, name.String()) }

const testRequestID = "00000001-0b1c-4f3a-8f7e-1c2b3a4d5e6f" // has the sampling value 1 of 10,000

func collectorDialerTo(addr string) func(string) (Dialer, error) {
	return func(cluster string) (Dialer, error) {
		if cluster == "" {
			return nil, fmt.Errorf("no such cluster")
		}
		return func(ctx context.Context) (net.Conn, error) { return (&net.Dialer{}).DialContext(ctx, "tcp", addr) }, nil
	}
}

// unreachableCollectorDialer returns a dialer whose connections are refused.
func unreachableCollectorDialer(cluster string) (Dialer, error) {
	if _, err := collectorDialerTo("")(cluster); err != nil {
		return nil, err
	}
	return func(context.Context) (net.Conn, error) { return nil, syscall.ECONNREFUSED }, nil
}

func testOptions(dial func(string) (Dialer, error)) Options {
	return Options{
		Dial:         dial,
		ServiceName:  "waypoint.default",
		NodeID:       "waypoint~10.1.1.1~w.default~default.svc.cluster.local",
		LocalAddress: netip.MustParseAddr("10.1.1.1"),
		Format: format.Options{Env: func(name string) (string, bool) {
			v, ok := map[string]string{"POD": "w-1", "OTEL_RESOURCE_ATTRIBUTES": "team=blue, tier = gold"}[name]
			return v, ok
		}},
	}
}

func parseTracingConfig(t *testing.T, src string) *hcmv3.HttpConnectionManager_Tracing {
	t.Helper()
	return testutil.FromJSON(t, &hcmv3.HttpConnectionManager_Tracing{}, src)
}

func newTracer(t *testing.T, p *Provider, src string) *Tracer {
	t.Helper()
	tr, unsupported, err := p.Tracer(parseTracingConfig(t, src), DefaultRequestID)
	if err != nil || len(unsupported) > 0 {
		t.Fatalf("Tracer() error = %v, unsupported settings = %q, want neither", err, unsupported)
	}
	return tr
}

const fullSamplingJSON = `"client_sampling":{"value":100},"random_sampling":{"value":100},"overall_sampling":{"value":100}`

// istioCustomTagsJSON contains a custom tag of each kind, as istiod sends them.
const istioCustomTagsJSON = `,"custom_tags":[
 {"tag":"istio.canonical_revision","literal":{"value":"latest"}},
 {"tag":"istio.source_workload","value":"%FILTER_STATE(downstream_peer_obj:FIELD:workload)%"},
 {"tag":"istio.destination_workload","value":"%FILTER_STATE(upstream_peer_obj:FIELD:workload)%"},
 {"tag":"pod","environment":{"name":"POD"}},{"tag":"nope","environment":{"name":"NOPE","default_value":"dflt"}},
 {"tag":"user","request_header":{"name":"X-User"}},{"tag":"lang","request_header":{"name":"accept-language","default_value":"none"}},{"tag":"gone","request_header":{"name":"x-gone"}},
 {"tag":"istio.authorization.dry_run.allow_policy.result","metadata":{"kind":{"request":{}},"metadata_key":{"key":"envoy.filters.http.rbac","path":[{"key":"istio_dry_run_allow_shadow_engine_result"}]}}},
 {"tag":"code","value":"%RESPONSE_CODE%","value_type":"INT"}]`

func zipkinTracingJSON(extra string) string {
	return `{` + fullSamplingJSON +
		`,"provider":{"name":"envoy.tracers.zipkin","typed_config":{"@type":"type.googleapis.com/envoy.config.trace.v3.ZipkinConfig",
	"collector_cluster":"outbound|9411||zipkin.istio-system.svc.cluster.local","collector_endpoint":"/api/v2/spans","collector_endpoint_version":"HTTP_JSON",
	"trace_id_128bit":true,"shared_span_context":false` + extra + `}}` + istioCustomTagsJSON + `}`
}

type fakeDryRunMetadata struct{}

func (fakeDryRunMetadata) Lookup(s telemetry.MetadataSource, namespace string, path []string) *structpb.Value {
	if s == telemetry.MetadataRequest && namespace == "envoy.filters.http.rbac" &&
		strings.Join(path, ".") == "istio_dry_run_allow_shadow_engine_result" {
		return structpb.NewStringValue("denied")
	}
	return nil
}

func sampleTelemetryRecord() *telemetry.Record {
	return &telemetry.Record{
		Start:              time.Now().Add(-time.Second),
		Duration:           telemetry.MillisOf(15 * time.Millisecond),
		Protocol:           telemetry.HTTP11,
		Method:             "GET",
		Scheme:             "http",
		Authority:          "reviews:8000",
		Path:               "/reviews/1",
		RequestID:          testRequestID,
		ResponseCode:       200,
		RequestHeaders:     headerMap{"user-agent": "curl/8", "x-user": "alice"},
		BytesReceived:      3,
		BytesSent:          357,
		DownstreamRemote:   netip.MustParseAddrPort("10.244.0.5:41522"),
		UpstreamHost:       "10.244.1.7:8000",
		UpstreamAddress:    netip.MustParseAddrPort("10.244.1.7:8000"),
		UpstreamCluster:    "inbound-vip|8000|http|reviews.default.svc.cluster.local",
		UpstreamClusterAlt: "reviews",
		Source:             &telemetry.Peer{Workload: "curl"},
		Metadata:           fakeDryRunMetadata{},
		Timing: telemetry.Timing{
			TunnelStart:     telemetry.Before(250 * time.Microsecond),
			PolicyStart:     telemetry.At(10 * time.Microsecond),
			PolicyEnd:       telemetry.At(15 * time.Microsecond),
			PoolWait:        telemetry.At(20 * time.Microsecond),
			PoolReady:       telemetry.At(2 * time.Millisecond),
			ConnectStart:    telemetry.At(20 * time.Microsecond),
			ConnectEnd:      telemetry.At(2 * time.Millisecond),
			UpstreamFirstTx: telemetry.At(2 * time.Millisecond),
			UpstreamFirstRx: telemetry.At(12 * time.Millisecond),
			UpstreamLastRx:  telemetry.At(14 * time.Millisecond),
		},
	}
}

// wantSpanTimingEvents lists the span events expected for
// sampleTelemetryRecord. Each has the name of a phase, its end time and its
// duration.
const wantSpanTimingEvents = "tunnel_wait 0s 250µs|policy 15µs 5µs|pool_wait 20µs 0s|connect 2ms " +
	"1.98ms|first_byte 12ms " +
	"10ms|body 14ms 2ms"

var wantSpanTags = map[string]string{
	"node_id": "waypoint~10.1.1.1~w.default~default.svc.cluster.local", "guid:x-request-id": testRequestID,
	"http.url":    "http://reviews:8000/reviews/1",
	"http.method": "GET", "downstream_cluster": "-", "user_agent": "curl/8", "http.protocol": "HTTP/1.1",
	"peer.address": "10.244.0.5",
	"request_size": "3", "response_size": "357", "component": "proxy",
	"upstream_cluster":      "inbound-vip|8000|http|reviews.default.svc.cluster.local",
	"upstream_cluster.name": "reviews", "upstream_address": "10.244.1.7:8000", "http.status_code": "200",
	"response_flags":           "-",
	"istio.canonical_revision": "latest", "istio.source_workload": "curl", "pod": "w-1", "nope": "dflt",
	"user": "alice", "lang": "none",
	"istio.authorization.dry_run.allow_policy.result": "denied", "code": "200",
}

func compareTags(t *testing.T, got, want map[string]string) {
	t.Helper()
	for k, v := range want {
		if got[k] != v {
			t.Errorf("tag %s = %q, want %q", k, got[k], v)
		}
	}
	for k := range got {
		if _, ok := want[k]; !ok {
			t.Errorf("unexpected tag %s = %q", k, got[k])
		}
	}
}

// A zipkinServer is an HTTP server that decodes the spans that it receives with
// zipkin-go's model.
type zipkinServer struct {
	*httptest.Server
	mu             sync.Mutex
	spans          []model.SpanModel
	requests       []*http.Request
	responseStatus int
}

func startZipkin(t *testing.T) *zipkinServer {
	z := &zipkinServer{responseStatus: http.StatusAccepted}
	z.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var spans []model.SpanModel
		if err := json.NewDecoder(r.Body).Decode(&spans); err != nil {
			t.Error(err)
		}
		z.mu.Lock()
		defer z.mu.Unlock()
		z.spans = append(z.spans, spans...)
		z.requests = append(z.requests, r)
		w.WriteHeader(z.responseStatus)
	}))
	t.Cleanup(z.Close)
	return z
}

func closeProvider(t *testing.T, p *Provider) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testutil.WaitLimit)
	defer cancel()
	p.Close(ctx)
}

// newSingleBatchProvider returns a Provider that sends its few spans to addr in one batch,
// when it is closed. A pause of the test cannot split that batch.
func newSingleBatchProvider(addr string) *Provider {
	p := NewProvider(testOptions(collectorDialerTo(addr)))
	p.flushInterval = time.Hour
	return p
}
