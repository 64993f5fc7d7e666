package accesslog

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	datav3 "github.com/envoyproxy/go-control-plane/envoy/data/accesslog/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/open_telemetry/v3"
	alsv3 "github.com/envoyproxy/go-control-plane/envoy/service/accesslog/v3"
	logspb "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

// fakeCollector implements the gRPC access log service and the OTLP logs
// service, and records the requests that it receives.
type fakeCollector struct {
	alsv3.UnimplementedAccessLogServiceServer
	logspb.UnimplementedLogsServiceServer

	mu                       sync.Mutex
	streamIDs                []*alsv3.StreamAccessLogsMessage_Identifier
	httpEntries              []*datav3.HTTPAccessLogEntry
	tcpEntries               []*datav3.TCPAccessLogEntry
	batchCount               int
	exportRequests           []*logspb.ExportLogsServiceRequest
	headers                  metadata.MD
	unblockReads             chan struct{} // if set, blocks reads until closed
	busyResponsesLeft        atomic.Int32  // exports to fail before accepting one
	rejectedRecordsPerExport int64         // records to reject in each export
}

func (c *fakeCollector) StreamAccessLogs(s alsv3.AccessLogService_StreamAccessLogsServer) error {
	for {
		if c.unblockReads != nil {
			<-c.unblockReads
		}
		m, err := s.Recv()
		if err != nil {
			return nil //nolint:nilerr // the client closed the stream
		}
		c.mu.Lock()
		c.batchCount++
		if id := m.GetIdentifier(); id != nil {
			c.streamIDs = append(c.streamIDs, id)
		}
		c.httpEntries = append(c.httpEntries, m.GetHttpLogs().GetLogEntry()...)
		c.tcpEntries = append(c.tcpEntries, m.GetTcpLogs().GetLogEntry()...)
		c.mu.Unlock()
	}
}

func (c *fakeCollector) Export(
	ctx context.Context, r *logspb.ExportLogsServiceRequest,
) (*logspb.ExportLogsServiceResponse, error) {
	if c.busyResponsesLeft.Add(-1) >= 0 {
		return nil, status.Error(codes.Unavailable, "busy")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.exportRequests = append(c.exportRequests, r)
	c.headers, _ = metadata.FromIncomingContext(ctx)
	if c.rejectedRecordsPerExport == 0 {
		return &logspb.ExportLogsServiceResponse{}, nil
	}
	return &logspb.ExportLogsServiceResponse{
		PartialSuccess: &logspb.ExportLogsPartialSuccess{
			RejectedLogRecords: c.rejectedRecordsPerExport,
			ErrorMessage:       "too old",
		},
	}, nil
}

// ServeHTTP implements OTLP over HTTP.
func (c *fakeCollector) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	m := &logspb.ExportLogsServiceRequest{}
	body, err := io.ReadAll(r.Body)
	if err != nil || proto.Unmarshal(body, m) != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	resp, err := c.Export(r.Context(), m)
	if err != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	b, _ := proto.Marshal(resp) // cannot fail: all strings are UTF-8
	w.Header().Set("Content-Type", "application/x-protobuf")
	_, _ = w.Write(b) // the client may have disconnected
}

// entryCount returns the total number of ALS entries and OTLP log records
// received.
func (c *fakeCollector) entryCount() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := len(c.httpEntries) + len(c.tcpEntries)
	for _, e := range c.exportRequests {
		n += len(e.GetResourceLogs()[0].GetScopeLogs()[0].GetLogRecords())
	}
	return n
}

// serveGRPCOrHTTP serves c on l until stop is called. It uses HTTP if overHTTP
// is true, and gRPC otherwise.
func (c *fakeCollector) serveGRPCOrHTTP(t *testing.T, l net.Listener, overHTTP bool) (stop func()) {
	t.Helper()
	if !overHTTP {
		return c.serveGRPC(t, l).Stop
	}
	s := &http.Server{Handler: c, ReadHeaderTimeout: time.Minute}
	go func() { _ = s.Serve(l) }() // returns on Close
	return func() { _ = s.Close() }
}

func (c *fakeCollector) serveGRPC(t *testing.T, l net.Listener) *grpc.Server {
	t.Helper()
	s := grpc.NewServer()
	alsv3.RegisterAccessLogServiceServer(s, c)
	logspb.RegisterLogsServiceServer(s, c)
	go func() { _ = s.Serve(l) }() // returns on Stop
	t.Cleanup(s.Stop)
	return s
}

// newTestServices returns a Services that dials addr for every cluster whose
// name contains "logs". Other clusters do not exist.
func newTestServices(t *testing.T, addr string, o ServiceOptions) *Services {
	t.Helper()
	o.Node = &corev3.Node{Id: "waypoint~1", Cluster: "waypoint.default", Locality: &corev3.Locality{Zone: "z1"}}
	o.Dial = func(cluster string) (Dialer, error) {
		if !strings.Contains(cluster, "logs") {
			return nil, fmt.Errorf("no such cluster")
		}
		return func(ctx context.Context) (net.Conn, error) { return (&net.Dialer{}).DialContext(ctx, "tcp", addr) }, nil
	}
	return NewServices(o)
}

const (
	grpcServiceJSON = `"grpc_service":{"envoy_grpc":{"cluster_name":"outbound|9000||logs.default.svc"},"initial_metadata":[{"key":"X-Tenant","value":"blue"}]}`

	httpALSLoggerJSON = `{"name":"envoy.access_loggers.http_grpc","typed_config":{"@type":"type.googleapis.com/envoy.extensions.access_loggers.grpc.v3.HttpGrpcAccessLogConfig",
		"common_config":{"log_name":"http_envoy_accesslog",` + grpcServiceJSON +
		`,"transport_api_version":"V3","buffer_flush_interval":"0.02s",
			"filter_state_objects_to_log":["downstream_peer","upstream_peer","io.istio.peer_principal","none"],"custom_tags":[{"tag":"team","request_header":{"name":"x-team"}}]},
		"additional_request_headers_to_log":["X-Team"],"additional_response_headers_to_log":["content-type"],"additional_response_trailers_to_log":["x-sum"]}}`
	tcpALSLoggerJSON = `{"name":"envoy.tcp_grpc_access_log","typed_config":{"@type":"type.googleapis.com/envoy.extensions.access_loggers.grpc.v3.TcpGrpcAccessLogConfig",
		"common_config":{"log_name":"tcp_envoy_accesslog",` + grpcServiceJSON + `,"buffer_flush_interval":"0.02s"}}}`
	otelLoggerJSON = `{"name":"envoy.access_loggers.open_telemetry","typed_config":{"@type":"type.googleapis.com/envoy.extensions.access_loggers.open_telemetry.v3.OpenTelemetryAccessLogConfig",
		"common_config":{"log_name":"otel_envoy_accesslog",` + grpcServiceJSON +
		`,"buffer_flush_interval":"0.02s","filter_state_objects_to_log":["upstream_peer"]},
		"body":{"string_value":"%REQ(:METHOD)% %RESPONSE_CODE% %REQ(none)%"},
		"attributes":{"values":[{"key":"path","value":{"string_value":"%REQ(:PATH)%"}},{"key":"n","value":{"int_value":"7"}},
			{"key":"peer","value":{"kvlist_value":{"values":[{"key":"name","value":{"string_value":"%FILTER_STATE(upstream_peer:FIELD:workload)%"}}]}}}]}}}`
)

// otelHTTPLoggerJSON is otelLoggerJSON with an HTTP service in place of the
// gRPC service.
var otelHTTPLoggerJSON = strings.NewReplacer(grpcServiceJSON+`,`, ``,
	`"body":`, `"http_service":{"http_uri":{"uri":"http://logs/v1/logs","cluster":"outbound|4318||logs.default.svc","timeout":"60s"}},"body":`).Replace(otelLoggerJSON)

type fakeHeaders map[string]string

func (h fakeHeaders) Get(name string) (string, bool) {
	v, ok := h[name]
	return v, ok
}
func (h fakeHeaders) Lines(yield func(string, string) bool) {
	for k, v := range h {
		if !yield(k, v) {
			return
		}
	}
}

type fakeRequestMetadata struct{}

func (fakeRequestMetadata) Lookup(telemetry.MetadataSource, string, []string) *structpb.Value {
	return nil
}
func (fakeRequestMetadata) Namespaces(yield func(string, *structpb.Struct) bool) {
	yield("envoy.filters.http.rbac", &structpb.Struct{
		Fields: map[string]*structpb.Value{"shadow": structpb.NewStringValue("denied")},
	})
}

func sampleRecord() telemetry.Record {
	return telemetry.Record{
		Start:               time.Unix(1_700_000_000, 5),
		Duration:            telemetry.MillisOf(3 * time.Millisecond),
		Protocol:            telemetry.HTTP11,
		Method:              "POST",
		Path:                "/a\xff",
		Authority:           "reviews",
		RequestID:           "id-1",
		ResponseCode:        503,
		ResponseCodeDetails: "via_upstream",
		RequestHeaders:      fakeHeaders{"x-team": "blue", "user-agent": "curl"},
		ResponseHeaders:     fakeHeaders{"content-type": "text/plain"},
		ResponseTrailers:    fakeHeaders{"x-sum": "1"},
		Flags: telemetry.FlagsOf(telemetry.FlagUpstreamConnectionFailure,
			telemetry.FlagUnauthorizedExternalService),
		DownstreamRemote: netip.MustParseAddrPort("10.0.0.1:4321"),
		DownstreamLocal:  netip.MustParseAddrPort("10.96.0.1:80"),
		UpstreamHost:     "envoy://connect_originate/10.0.0.2:8080",
		UpstreamAddress:  netip.MustParseAddrPort("10.0.0.2:8080"),
		UpstreamCluster:  "c",
		Attempts:         2,
		BytesReceived:    11,
		BytesSent:        22,
		PeerPrincipal:    "spiffe://x",
		Destination:      &telemetry.Peer{Workload: "reviews-v1"},
		TraceID:          "0102030405060708090a0b0c0d0e0f10",
		SpanID:           "0102030405060708",
		Metadata:         fakeRequestMetadata{},
		Timing:           telemetry.Timing{UpstreamFirstTx: telemetry.At(time.Millisecond)},
	}
}

func mustCompileLoggers(t *testing.T, s *Services, loggers ...string) *Logs {
	t.Helper()
	var list []*accesslogv3.AccessLog
	for _, l := range loggers {
		list = append(list, parseAccessLog(t, l))
	}
	logs, unsupported := Compile(list, Outputs{Services: s}, format.Options{})
	if len(unsupported) > 0 {
		t.Fatalf("unsupported settings = %v, want none", unsupported)
	}
	return logs
}

func listenLoopback(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	return l
}
