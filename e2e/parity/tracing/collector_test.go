//go:build envoy

package tracing

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	authv3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
	coltracepb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	rpcstatus "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
)

var _ = gzip.Name // registers gzip for the gRPC collector

// connectSpanEventName is the name of the event that is added to a request's
// span if the request opened a new connection. The comparison ignores this
// event, because it cannot be predicted which requests open a connection.
const connectSpanEventName = "connect"

// A span is a trace span that a collector received, in a form that is the same
// for Zipkin and OTLP. Envoy and gowaypoint must produce the same properties
// and tags.
type span struct {
	traceID, id, parentID string
	properties            map[string]string // name, kind, status, service, resource attributes
	tags                  map[string]string
}

// startCollectors starts Zipkin, OTLP/HTTP and OTLP/gRPC trace collectors for
// the proxy ut. It returns their addresses, keyed by cluster name.
func startCollectors(t *testing.T, ut *sidebyside.ProxyUnderTest, rec *trafficRecorder) map[string]net.Addr {
	t.Helper()
	web, rpc := ut.Listen(), ut.Listen()
	mux := http.NewServeMux()
	mux.HandleFunc("POST /api/v2/spans", func(w http.ResponseWriter, r *http.Request) {
		var list []zipkinSpan
		if err := json.NewDecoder(r.Body).Decode(&list); err != nil {
			t.Errorf("%s sent invalid Zipkin JSON: %v", ut.Name, err)
		}
		for i := range list {
			n := list[i].toSpan()
			n.properties["sent to"] = r.Host + r.URL.String()
			rec.recordSpan(n)
		}
		w.WriteHeader(http.StatusAccepted)
	})
	mux.HandleFunc("POST /v1/traces", func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		m := &coltracepb.ExportTraceServiceRequest{}
		if err == nil {
			err = proto.Unmarshal(body, m)
		}
		if err != nil {
			t.Errorf("%s sent invalid OTLP: %v", ut.Name, err)
		}
		recordOTLPSpans(m, rec, r.Host+r.URL.String())
		w.Header().Set("Content-Type", "application/x-protobuf")
	})
	mux.HandleFunc("/authz/", func(_ http.ResponseWriter, r *http.Request) {
		rec.recordExtAuthzCheck(r.Header.Get(testCaseNameHeader), r.Header)
	})
	server := &http.Server{Handler: mux}
	go func() { _ = server.Serve(web) }()
	g := grpc.NewServer()
	coltracepb.RegisterTraceServiceServer(g, &traceService{recorder: rec})
	authv3.RegisterAuthorizationServer(g, &authzServer{recorder: rec})
	go func() { _ = g.Serve(rpc) }()
	t.Cleanup(func() {
		_ = server.Close()
		g.Stop()
	})
	return map[string]net.Addr{zipkinCluster: web.Addr(), otlpHTTPCluster: web.Addr(), otlpGRPCCluster: rpc.Addr()}
}

type traceService struct {
	coltracepb.UnimplementedTraceServiceServer
	recorder *trafficRecorder
}

func (s *traceService) Export(
	_ context.Context, m *coltracepb.ExportTraceServiceRequest,
) (*coltracepb.ExportTraceServiceResponse, error) {
	recordOTLPSpans(m, s.recorder, "gRPC")
	return &coltracepb.ExportTraceServiceResponse{}, nil
}

// An authzServer is an ext_authz service that records the metadata of each
// check request and allows the request.
type authzServer struct {
	authv3.UnimplementedAuthorizationServer
	recorder *trafficRecorder
}

func (a *authzServer) Check(ctx context.Context, r *authv3.CheckRequest) (*authv3.CheckResponse, error) {
	md, _ := metadata.FromIncomingContext(ctx)
	a.recorder.recordExtAuthzCheck(r.GetAttributes().GetRequest().GetHttp().GetHeaders()[testCaseNameHeader],
		http.Header(md))
	return &authv3.CheckResponse{Status: &rpcstatus.Status{}}, nil
}

// A zipkinSpan is a span in Zipkin's v2 JSON format. It is based only on the
// specification (https://zipkin.io/zipkin-api/#/default/post_spans), not on the
// proxy's encoder.
type zipkinSpan struct {
	TraceID, ID, ParentID, Name, Kind string
	Timestamp, Duration               int64
	Shared                            bool
	LocalEndpoint                     struct{ ServiceName, IPv4 string }
	Annotations                       []struct{ Value string }
	Tags                              map[string]string
}

func (z *zipkinSpan) toSpan() *span {
	f := map[string]string{
		"name": z.Name, "kind": z.Kind, "service": z.LocalEndpoint.ServiceName, "address": z.LocalEndpoint.IPv4,
		"shared":    fmt.Sprint(z.Shared),
		"has times": fmt.Sprint(z.Timestamp > 0 && z.Duration > 0),
	}
	for _, a := range z.Annotations {
		// gowaypoint appends a duration to the name.
		if name, _, _ := strings.Cut(a.Value, " "); name != connectSpanEventName {
			f["annotation "+name] = "yes"
		}
	}
	return &span{z.TraceID, z.ID, z.ParentID, f, z.Tags}
}

func recordOTLPSpans(m *coltracepb.ExportTraceServiceRequest, rec *trafficRecorder, destination string) {
	for _, r := range m.GetResourceSpans() {
		for _, scope := range r.GetScopeSpans() {
			for _, s := range scope.GetSpans() {
				n := spanFromOTLP(s)
				n.properties["sent to"] = destination
				for _, a := range r.GetResource().GetAttributes() {
					n.properties["resource "+a.GetKey()] = formatAnyValue(a.GetValue())
				}
				n.properties["scope"] = scope.GetScope().GetName()
				rec.recordSpan(n)
			}
		}
	}
}

func spanFromOTLP(s *tracepb.Span) *span {
	n := &span{
		traceID:  hex.EncodeToString(s.GetTraceId()),
		id:       hex.EncodeToString(s.GetSpanId()),
		parentID: hex.EncodeToString(s.GetParentSpanId()),
		tags:     map[string]string{},
	}
	n.properties = map[string]string{
		"name": s.GetName(), "kind": strings.TrimPrefix(s.GetKind().String(), "SPAN_KIND_"),
		"tracestate": s.GetTraceState(),
		"status": strings.TrimPrefix(s.GetStatus().GetCode().String(), "STATUS_CODE_") + " " +
			s.GetStatus().GetMessage(),
		"has times": fmt.Sprint(s.GetStartTimeUnixNano() > 0 && s.GetEndTimeUnixNano() > s.GetStartTimeUnixNano()),
	}
	for _, e := range s.GetEvents() {
		if e.GetName() != connectSpanEventName {
			n.properties["event "+e.GetName()] = "yes"
		}
	}
	for _, a := range s.GetAttributes() {
		n.tags[a.GetKey()] = formatAnyValue(a.GetValue())
	}
	return n
}

// formatAnyValue returns v as a string. The result includes the type unless v
// is a string.
func formatAnyValue(v *commonpb.AnyValue) string {
	if s, ok := v.GetValue().(*commonpb.AnyValue_StringValue); ok {
		return s.StringValue
	}
	return v.String()
}
