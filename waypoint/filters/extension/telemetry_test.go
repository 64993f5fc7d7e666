package extension

import (
	"log/slog"
	"net/http"
	"testing"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/trace"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

func TestMiddlewareGetsSpanFromContext(t *testing.T) {
	var span trace.Span
	f, err := New("a", "a", extend.Middleware("a", func(struct{}) func(http.Handler) http.Handler {
		return func(next http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				span = trace.SpanFromContext(r.Context())
				next.ServeHTTP(w, r)
			})
		}
	}), nil, slog.New(slog.DiscardHandler))
	testutil.NoError(t, err)
	for traceID, want := range map[string]string{
		"0af7651916cd43dd8448eb211c80319c": "0af7651916cd43dd8448eb211c80319c",
		"8448eb211c80319c":                 "00000000000000008448eb211c80319c",
	} {
		x := filtertest.New("GET", "/")
		x.Record.TraceID = traceID
		x.Record.SpanID = "b7ad6b7169203331"
		x.Record.Sampled = true
		if f.Request(x) != filter.Continue {
			t.Fatalf("Request() replied %v, want Continue", x.TakeReply())
		}
		filtertest.GetFakeCallbacks(x).EndRequest()
		got := span.SpanContext()
		if got.TraceID().String() != want {
			t.Errorf("trace ID = %s, want %s", got.TraceID(), want)
		}
		if got.SpanID().String() != x.Record.SpanID {
			t.Errorf("span ID = %s, want %s", got.SpanID(), x.Record.SpanID)
		}
		if !got.IsSampled() {
			t.Errorf("the span of trace %s is not sampled, want it sampled", want)
		}
		// otelhttp creates its span with this provider.
		if span.TracerProvider() != otel.GetTracerProvider() {
			t.Error("the span does not use the global TracerProvider")
		}
	}
}
