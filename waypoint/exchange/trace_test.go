package exchange

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/tracing"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// newZipkinTracer returns a tracer that exports to a fake Zipkin collector. The
// spans function closes the tracer and returns the names of the collected
// spans.
func newZipkinTracer(t *testing.T) (_ *tracing.Tracer, spans func() []string) {
	t.Helper()
	var mu sync.Mutex
	var names []string
	collect := func(c net.Conn) {
		defer func() { _ = c.Close() }()
		r, err := http.ReadRequest(bufio.NewReader(c))
		var batch []struct{ Name string }
		if err == nil {
			err = json.NewDecoder(r.Body).Decode(&batch)
		}
		if err != nil {
			t.Error(err)
		}
		mu.Lock()
		for _, s := range batch {
			names = append(names, s.Name)
		}
		mu.Unlock()
		fmt.Fprint(c, "HTTP/1.1 202 Accepted\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
	}
	p := tracing.NewProvider(tracing.Options{Dial: func(string) (tracing.Dialer, error) {
		return func(context.Context) (net.Conn, error) {
			local, remote := net.Pipe()
			go collect(remote)
			return local, nil
		}, nil
	}})
	config := testutil.Any(&tracev3.ZipkinConfig{CollectorCluster: "zipkin", CollectorEndpoint: "/"})
	tracer, _, err := p.Tracer(&hcmv3.HttpConnectionManager_Tracing{
		Provider: &tracev3.Tracing_Http{ConfigType: &tracev3.Tracing_Http_TypedConfig{TypedConfig: config}},
	}, tracing.DefaultRequestID)
	testutil.NoError(t, err)
	return tracer, func() []string {
		p.Close(context.Background())
		// Otherwise the garbage collector would close the tracer outside of
		// simulated time.
		runtime.KeepAlive(tracer)
		time.Sleep(time.Hour)
		mu.Lock()
		defer mu.Unlock()
		return names
	}
}

// TestTracePropagationAndSpanName verifies that the proxy forwards trace
// headers upstream. It also verifies the span name, which comes from the
// x-envoy-decorator-operation request header if present, and otherwise from the
// route's decorator.
func TestTracePropagationAndSpanName(t *testing.T) {
	const (
		id     = "00000001-0000-4000-8000-000000000000"
		marked = "00000001-0000-9000-8000-000000000000"
		parent = " x-b3-traceid:000000000000000a x-b3-spanid:000000000000000b"
	)
	for _, c := range []struct {
		decorator, request string
		span               string // empty if the request is not sampled
		want               string // response operation, then upstream headers
	}{
		{
			`{"operation":"route"}`, "x-request-id:" + id + parent, "route",
			`operation:route "GET / a x-request-id:` + marked + " x-b3-sampled:1",
		},
		{
			`{"operation":"route"}`, "x-request-id:" + id + parent + " x-envoy-decorator-operation:gateway", "gateway",
			`length:72 "GET / a x-request-id:` + marked + " x-b3-sampled:1",
		},
		{
			`{"operation":"quiet","propagate":false}`, "x-request-id:" + id + parent, "quiet",
			`length:72 "GET / a x-request-id:` + marked + " x-b3-sampled:1",
		},
		{
			`{"operation":"never"}`, "x-request-id:" + id + parent + " x-b3-sampled:0", "",
			`operation:never "GET / a x-request-id:` + marked + " x-b3-sampled:0",
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			tracer, spans := newZipkinTracer(t)
			w := newTestEnv(t)
			w.compileRoute(`"decorator":`+c.decorator+`,"route":{"cluster":"c"}`, "")
			w.httpManager.Tracer = tracer
			w.responseHeadersToPrint = []string{"x-envoy-decorator-operation"}
			w.endpointScript = []string{"echoes-headers x-request-id x-b3-sampled"}
			var callout message.Head
			var e *exchange
			w.httpManager.Filters = []compiled.Filter{
				compiled.NewFilter(requestFilterFunc(func(x *filter.Exchange) filter.Action {
					x.InjectTrace(&callout)
					return filter.Continue
				})),
			}
			w.httpManager.AccessLogs = []filter.AccessLogger{accessLogFunc(func(r *telemetry.Record) {
				e = (*exchange)(r.Metadata.(*accessLogMetadata))
				if r.TraceID != "000000000000000a" {
					t.Errorf(`%s: TraceID = %q, want "000000000000000a"`, c.request, r.TraceID)
				}
				if r.SpanID != "000000000000000b" {
					t.Errorf(`%s: SpanID = %q, want "000000000000000b"`, c.request, r.SpanID)
				}
				if r.RequestID != marked {
					t.Errorf("%s: RequestID = %q, want %q", c.request, r.RequestID, marked)
				}
				if want := c.span != ""; r.Sampled != want {
					t.Errorf("%s: Sampled = %v, want %v", c.request, r.Sampled, want)
				}
				if (r.Wanted == telemetry.WantPolicyTime) != r.Sampled {
					t.Errorf("%s: Wanted = %v with Sampled = %v, want WantPolicyTime exactly when sampled",
						c.request, r.Wanted, r.Sampled)
				}
			})}
			if got := w.sendRequests([]string{"GET / " + c.request}); !strings.Contains(got, c.want) {
				t.Errorf("GET with %s = %s, want it to contain %q", c.request, got, c.want)
			}
			if got := callout.Fields.Value(header.XB3TraceID); got != "000000000000000a" {
				t.Errorf("trace ID of the callout = %q, want 000000000000000a", got)
			}
			if got := strings.Join(spans(), " "); got != c.span {
				t.Errorf("%s: spans = %q, want %q", c.request, got, c.span)
			}
			checkExchangeCleared(t, e)
		})
	}
}

// TestRepeatedHeadersInLogsAndTraces verifies how a header with several values
// is read. Access logs get the values joined with commas, unless they
// explicitly look up the first value. Tracing gets only the first value, except
// for tracestate, whose values are joined.
func TestRepeatedHeadersInLogsAndTraces(t *testing.T) {
	h := &message.Head{Authority: "a", Fields: parseHeaderFields(strings.Fields("b3:1 b3:2 tracestate:3 tracestate:4"))}
	value := func(v string, _ bool) string { return v }
	j, c := (*headerView)(h), (*traceCarrier)(h)
	if got := fmt.Sprint([]string{value(j.Get("b3")), value(j.First("b3")), value(HeaderGetter("b3")(j)),
		value(HeaderGetter("b3")(c)), value(c.Get("b3")), value(c.Get("tracestate"))}); got != "[1,2 1 1 1 1 3,4]" {
		t.Errorf("header values = %v, want [1,2 1 1 1 1 3,4]", got)
	}
	c.Del(tracing.B3)
	c.Set(tracing.Tracestate, "5")
	if formatHeaderFields(&h.Fields) != " tracestate:5" {
		t.Errorf("headers after Set() = %q, want only tracestate:5", formatHeaderFields(&h.Fields))
	}
	for _, name := range []string{"host", "connection", "upgrade", "x-mine"} {
		if HeaderGetter(name) != nil {
			t.Errorf("HeaderGetter(%q) returned a getter, want nil", name)
		}
	}
}
