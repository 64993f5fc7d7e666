//go:build envoy

package accesslog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	alsv3 "github.com/envoyproxy/go-control-plane/envoy/service/accesslog/v3"
	logspb "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	// These imports register the protobuf types that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/grpc/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/open_telemetry/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
)

// grpcServiceLoggers returns the HTTP and TCP gRPC access loggers and an
// OpenTelemetry logger. All of them send to the same [logService].
func grpcServiceLoggers() []any {
	tags := []any{
		jsonObject{"tag": "literal", "literal": jsonObject{"value": "l"}},
		jsonObject{"tag": "missing", "request_header": jsonObject{"name": "x-none"}},
		jsonObject{"tag": "default", "request_header": jsonObject{"name": "x-none", "default_value": "d"}},
		jsonObject{"tag": "header", "request_header": jsonObject{"name": "x-twice"}},
		jsonObject{"tag": "format", "value": "%REQ(:METHOD)% %REQ(x-none)%"},
		jsonObject{
			"tag": "route", "metadata": jsonObject{
				"kind":         jsonObject{"route": jsonObject{}},
				"metadata_key": jsonObject{"key": "test", "path": []any{jsonObject{"key": "deep"}}},
			},
		},
	}
	common := func(name string) jsonObject {
		return jsonObject{"log_name": name, "transport_api_version": "V3", "buffer_flush_interval": "0.3s",
			"custom_tags":  tags,
			"grpc_service": jsonObject{"envoy_grpc": jsonObject{"cluster_name": "logs"}},
			"filter_state_objects_to_log": []any{
				"my.text", "io.istio.peer_principal", "envoy.filters.http.grpc_stats", "none",
			}}
	}
	const kind = "type.googleapis.com/envoy.extensions.access_loggers."
	text := func(s string) jsonObject { return jsonObject{"string_value": s} }
	otel := common("otel")
	delete(otel, "custom_tags")
	delete(otel, "filter_state_objects_to_log")
	return []any{
		jsonObject{"name": "http",
			"typed_config": jsonObject{"@type": kind + "grpc.v3.HttpGrpcAccessLogConfig",
				"common_config":                       common("http"),
				"additional_request_headers_to_log":   []any{"X-Twice", "x-odd", "x-empty", "x-none", ":path"},
				"additional_response_headers_to_log":  []any{":status", "Content-Type", "x-none"},
				"additional_response_trailers_to_log": []any{"grpc-status", "x-none"}}},
		jsonObject{
			"name": "tcp", "typed_config": jsonObject{
				"@type": kind + "grpc.v3.TcpGrpcAccessLogConfig", "common_config": common("tcp"),
			},
		},
		jsonObject{
			"name": "otel", "typed_config": jsonObject{"@type": kind + "open_telemetry.v3.OpenTelemetryAccessLogConfig",
				"common_config":               otel,
				"custom_tags":                 tags,
				"filter_state_objects_to_log": []any{"my.text", "io.istio.peer_principal", "none"},
				"body":                        text("%REQ(:METHOD)% %REQ(x-none)%"),
				"attributes": jsonObject{"values": []any{
					jsonObject{"key": "port", "value": text("%DOWNSTREAM_REMOTE_PORT%")},
					jsonObject{"key": "code", "value": text("%RESPONSE_CODE%")},
					jsonObject{"key": "none", "value": text("%REQ(x-none)%")},
					jsonObject{"key": "metadata", "value": text("%METADATA(ROUTE:test:deep)%")},
					jsonObject{
						"key": "list",
						"value": jsonObject{
							"array_value": jsonObject{"values": []any{text("%PROTOCOL%"), text("plain")}},
						},
					},
					jsonObject{
						"key": "map", "value": jsonObject{
							"kvlist_value": jsonObject{
								"values": []any{jsonObject{"key": "%PROTOCOL%", "value": text("%PROTOCOL%")}},
							},
						},
					},
				}}},
		},
	}
}

// A logService is an access log service and OpenTelemetry collector that stores
// the entries that it receives.
type logService struct {
	alsv3.UnimplementedAccessLogServiceServer
	logspb.UnimplementedLogsServiceServer
	mu sync.Mutex
	// entries holds the flattened fields of each entry, keyed by logger name
	// and client port.
	entries map[string]map[string]string
}

// logServiceByProxy maps the name of each compared proxy to the *logService
// that receives its access logs.
var logServiceByProxy sync.Map

func startLogService(ut *sidebyside.ProxyUnderTest) string {
	l := ut.Listen()
	service := &logService{entries: map[string]map[string]string{}}
	logServiceByProxy.Store(ut.Name, service)
	server := grpc.NewServer()
	alsv3.RegisterAccessLogServiceServer(server, service)
	logspb.RegisterLogsServiceServer(server, service)
	go func() { _ = server.Serve(l) }() // returns when the listener closes
	return l.Addr().String()
}

func (s *logService) StreamAccessLogs(stream alsv3.AccessLogService_StreamAccessLogsServer) error {
	name := ""
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return stream.SendAndClose(&alsv3.StreamAccessLogsResponse{})
		}
		if err != nil {
			return err
		}
		if m.GetIdentifier() != nil {
			name = m.GetIdentifier().GetLogName()
		}
		for _, e := range m.GetHttpLogs().GetLogEntry() {
			s.storeLogEntry(name,
				e.GetCommonProperties().GetDownstreamRemoteAddress().GetSocketAddress().GetPortValue(), e)
		}
		for _, e := range m.GetTcpLogs().GetLogEntry() {
			s.storeLogEntry(name,
				e.GetCommonProperties().GetDownstreamRemoteAddress().GetSocketAddress().GetPortValue(), e)
		}
	}
}

func (s *logService) Export(
	_ context.Context, q *logspb.ExportLogsServiceRequest,
) (*logspb.ExportLogsServiceResponse, error) {
	for _, r := range q.GetResourceLogs() {
		for _, scope := range r.GetScopeLogs() {
			for _, record := range scope.GetLogRecords() {
				s.storeLogEntry("otel", record.GetAttributes()[0].GetValue().GetStringValue(), record)
			}
		}
	}
	return &logspb.ExportLogsServiceResponse{}, nil
}

func (s *logService) storeLogEntry(name string, port any, m proto.Message) {
	fields := map[string]string{}
	b, err := protojson.Marshal(m)
	var v any
	if err = errors.Join(err, json.Unmarshal(b, &v)); err != nil {
		fields["error"] = err.Error()
	}
	flattenJSON(fields, "", v)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.entries[fmt.Sprint(name, " ", port)] = fields
}

// areAllFailedRequestsLogged reports whether each gRPC access logger of the
// proxy ut has delivered an entry for each of the given failed requests.
func areAllFailedRequestsLogged(ut *sidebyside.ProxyUnderTest, all []faultCase, ports map[string]int) bool {
	v, _ := logServiceByProxy.Load(ut.Name)
	service := v.(*logService)
	service.mu.Lock()
	defer service.mu.Unlock()
	for _, f := range all {
		for _, logger := range []string{"http", "tcp", "otel"} {
			if !malformedRequestNamePattern.MatchString(f.name) &&
				service.entries[fmt.Sprint(logger, " ", ports[f.name])] == nil {
				return false
			}
		}
	}
	return true
}

// flattenJSON stores each leaf value of the decoded JSON value v in the map
// leaves, under its dotted path, such as
// commonProperties.responseFlags.noRouteFound. The path of an attribute
// contains the attribute's key instead of its index.
func flattenJSON(leaves map[string]string, at string, v any) {
	switch v := v.(type) {
	case jsonObject:
		for name, inner := range v {
			flattenJSON(leaves, at+"."+name, inner)
		}
	case []any:
		for i, inner := range v {
			name := fmt.Sprint(i)
			if pair, ok := inner.(jsonObject); ok && pair["key"] != nil {
				name = fmt.Sprint(pair["key"])
				inner = pair["value"]
			}
			flattenJSON(leaves, at+"."+name, inner)
		}
	default:
		leaves[strings.TrimPrefix(at, ".")] = fmt.Sprint(v)
	}
}

// nondeterministicFieldPattern matches the fields that are compared only for
// presence. These are times, IDs, ports, and sizes that depend on compression
// or timing.
var nondeterministicFieldPattern = regexp.MustCompile(
	`(?i)time|duration$|bytes|traceid|spanid|streamid|requestid|portvalue|^attributes\.port`)

// compareLogServiceEntries compares the access log entries that Envoy and
// gowaypoint sent to their gRPC log services.
func compareLogServiceEntries(
	t *testing.T, all []faultCase, lab *sidebyside.Lab, ports map[*sidebyside.ProxyUnderTest]map[string]int,
) {
	known := sidebyside.ReadExpectedDifferences(t, "testdata/services.txt")
	fields := func(ut *sidebyside.ProxyUnderTest, logger, name string) map[string]string {
		v, _ := logServiceByProxy.Load(ut.Name)
		service := v.(*logService)
		service.mu.Lock()
		defer service.mu.Unlock()
		out := map[string]string{}
		for path, value := range service.entries[fmt.Sprint(logger, " ", ports[ut][name])] {
			if nondeterministicFieldPattern.MatchString(path) {
				value = "…"
			}
			out[path] = ut.NormalizeLoopbackIPsInText(value)
		}
		return out
	}
	for _, f := range all {
		if malformedRequestNamePattern.MatchString(f.name) {
			continue
		}
		for _, logger := range []string{"http", "tcp", "otel"} {
			envoyFields, waypointFields := fields(lab.Envoy, logger, f.name), fields(lab.Waypoint, logger, f.name)
			if len(envoyFields) == 0 {
				t.Errorf("%s: Envoy sent no entry to %s, want one", f.name, logger)
			}
			paths := map[string]bool{}
			for path := range envoyFields {
				paths[path] = true
			}
			for path := range waypointFields {
				paths[path] = true
			}
			for _, path := range slices.Sorted(maps.Keys(paths)) {
				a, b := valueOrDash(envoyFields, path), valueOrDash(waypointFields, path)
				if a == b || known.MarkSeenIfExpected(f.name, logger+"."+path, a, b) {
					continue
				}
				if *printDifferences {
					fmt.Printf("%s | %s.%s | %s | %s\n", f.name, logger, path, a, b)
				} else {
					t.Errorf("%s: %s.%s = %s, want Envoy's %s", f.name, logger, path, b, a)
				}
			}
		}
	}
	known.CheckAllSeen(t)
}

func valueOrDash(fields map[string]string, path string) string {
	if v, ok := fields[path]; ok {
		return v
	}
	return "-"
}
