package collectors

import (
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	alsv3 "github.com/envoyproxy/go-control-plane/envoy/service/accesslog/v3"
	"github.com/open-telemetry/opentelemetry-collector-contrib/receiver/zipkinreceiver"
	"go.opentelemetry.io/collector/component"
	"go.opentelemetry.io/collector/component/componenttest"
	"go.opentelemetry.io/collector/confmap"
	"go.opentelemetry.io/collector/consumer"
	"go.opentelemetry.io/collector/consumer/consumertest"
	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/plog"
	"go.opentelemetry.io/collector/pdata/ptrace"
	"go.opentelemetry.io/collector/receiver"
	"go.opentelemetry.io/collector/receiver/otlpreceiver"
	"google.golang.org/grpc"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

// A collector is an in-process OpenTelemetry collector whose receivers store
// all spans and logs in sinks.
type collector struct {
	zipkinAddr, otlpGRPCAddr, otlpHTTPAddr, otlpTLSAddr string // listen addresses

	spans consumertest.TracesSink
	logs  consumertest.LogsSink
}

type receiverConfig = map[string]any

// startCollector starts a collector with its receivers on free ports.
func startCollector(t *testing.T) *collector {
	t.Helper()
	c := &collector{
		zipkinAddr:   portalloc.ClaimLoopbackAddress(t),
		otlpGRPCAddr: portalloc.ClaimLoopbackAddress(t),
		otlpHTTPAddr: portalloc.ClaimLoopbackAddress(t),
		otlpTLSAddr:  portalloc.ClaimLoopbackAddress(t),
	}
	cert, key := newServerCertificate()
	c.runReceiver(t, zipkinreceiver.NewFactory(), receiverConfig{"endpoint": c.zipkinAddr})
	c.runReceiver(t, otlpreceiver.NewFactory(), receiverConfig{
		"protocols": receiverConfig{
			"grpc": receiverConfig{"endpoint": c.otlpGRPCAddr}, "http": receiverConfig{"endpoint": c.otlpHTTPAddr},
		},
	})
	c.runReceiver(t, otlpreceiver.NewFactory(), receiverConfig{
		"protocols": receiverConfig{
			"http": receiverConfig{"endpoint": c.otlpTLSAddr, "tls": receiverConfig{"cert_pem": cert, "key_pem": key}},
		},
	})
	return c
}

func (c *collector) runReceiver(t *testing.T, f receiver.Factory, config receiverConfig) {
	t.Helper()
	parts, err := startReceiver(f, config, &c.spans, &c.logs)
	testutil.NoError(t, err)
	for _, p := range parts {
		t.Cleanup(func() {
			ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
			defer cancel()
			if err := p.Shutdown(ctx); err != nil {
				t.Error(err)
			}
		})
	}
}

// startReceiver starts an OpenTelemetry collector receiver that passes its
// input to the spans and logs consumers. It returns the started components.
func startReceiver(
	f receiver.Factory, config receiverConfig, spans consumer.Traces, logs consumer.Logs,
) (parts []component.Component, err error) {
	cfg := f.CreateDefaultConfig()
	if err := confmap.NewFromStringMap(config).Unmarshal(cfg); err != nil {
		return nil, err
	}
	set := receiver.Settings{
		ID:                component.NewID(f.Type()),
		TelemetrySettings: componenttest.NewNopTelemetrySettings(),
		BuildInfo:         component.NewDefaultBuildInfo(),
	}
	traces, err := f.CreateTraces(context.Background(), set, cfg, spans)
	if err != nil {
		return nil, err
	}
	parts = append(parts, traces)
	if f.LogsStability() != component.StabilityLevelUndefined {
		l, err := f.CreateLogs(context.Background(), set, cfg, logs)
		if err != nil {
			return nil, err
		}
		parts = append(parts, l)
	}
	for _, p := range parts {
		if err := p.Start(context.Background(), componenttest.NewNopHost()); err != nil {
			return nil, err
		}
	}
	return parts, nil
}

// tcpForwarderPodImage returns a simulated pod application that relays each
// connection to targetAddr. It lets a server that opens its own listener appear
// as a pod in the fake mesh.
func tcpForwarderPodImage(targetAddr string) fake.Image {
	return func(_ *fake.Pod, l net.Listener) {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer func() { _ = c.Close() }()
				up, err := net.Dial("tcp", targetAddr)
				if err != nil {
					return // the client sees a closed connection
				}
				go func() {
					_, _ = io.Copy(up, c) // either side may disconnect
					_ = up.(*net.TCPConn).CloseWrite()
				}()
				_, _ = io.Copy(c, up)
				_ = up.Close()
			}()
		}
	}
}

// A receivedSpan is a span that a receiver accepted, with the service name of
// its resource.
type receivedSpan struct {
	ptrace.Span
	serviceName string
}

// attribute returns the named attribute as a string, or "" if the span does not
// have it.
func (s receivedSpan) attribute(name string) string {
	v, ok := s.Attributes().Get(name)
	if !ok {
		return ""
	}
	return v.AsString()
}

func (c *collector) allSpans() (list []receivedSpan) {
	for _, t := range c.spans.AllTraces() {
		for _, r := range t.ResourceSpans().All() {
			service, _ := r.Resource().Attributes().Get("service.name")
			for _, scope := range r.ScopeSpans().All() {
				for _, s := range scope.Spans().All() {
					list = append(list, receivedSpan{s, service.AsString()})
				}
			}
		}
	}
	return list
}

// waitForTrace waits until the receivers have exactly n spans of trace id, and
// returns them.
func (c *collector) waitForTrace(t *testing.T, id pcommon.TraceID, n int) (list []receivedSpan) {
	t.Helper()
	testutil.Eventually(t, fmt.Sprintf("%d spans of trace %s", n, id), func() error {
		list = nil
		for _, s := range c.allSpans() {
			if s.TraceID() == id {
				list = append(list, s)
			}
		}
		if len(list) != n {
			return fmt.Errorf("got %d spans, want %d", len(list), n)
		}
		return nil
	})
	return list
}

// logRecords returns the log records received so far.
func (c *collector) logRecords() (list []plog.LogRecord) {
	for _, l := range c.logs.AllLogs() {
		for _, r := range l.ResourceLogs().All() {
			for _, s := range r.ScopeLogs().All() {
				for _, rec := range s.LogRecords().All() {
					list = append(list, rec)
				}
			}
		}
	}
	return list
}

// An accessLogService implements Envoy's gRPC access log service and records
// the messages that it receives.
type accessLogService struct {
	alsv3.UnimplementedAccessLogServiceServer
	addr string

	mu       sync.Mutex
	messages []*alsv3.StreamAccessLogsMessage
}

func startLogService(t *testing.T) *accessLogService {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	s, g := &accessLogService{addr: l.Addr().String()}, grpc.NewServer()
	alsv3.RegisterAccessLogServiceServer(g, s)
	go func() { _ = g.Serve(l) }() // returns after Stop
	t.Cleanup(g.Stop)
	return s
}

func (s *accessLogService) StreamAccessLogs(stream alsv3.AccessLogService_StreamAccessLogsServer) error {
	id := ""
	for {
		m, err := stream.Recv()
		if err != nil {
			return nil //nolint:nilerr // the client disconnected
		}
		if m.GetIdentifier() != nil {
			id = m.GetIdentifier().GetLogName()
		}
		m.Identifier = &alsv3.StreamAccessLogsMessage_Identifier{LogName: id, Node: m.GetIdentifier().GetNode()}
		s.mu.Lock()
		s.messages = append(s.messages, m)
		s.mu.Unlock()
	}
}

func (s *accessLogService) allMessages() []*alsv3.StreamAccessLogsMessage {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]*alsv3.StreamAccessLogsMessage(nil), s.messages...)
}

func newServerCertificate() (cert, key string) {
	c := testpki.SelfSigned(x509.Certificate{
		Subject:  pkix.Name{CommonName: "otel"},
		DNSNames: []string{"otel.obs.svc.cluster.local"},
	})
	return string(c.PEM()), string(c.KeyPEM())
}
