package waypoint

import (
	"testing"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/tracing"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

func TestTracerCache(t *testing.T) {
	t.Parallel()
	type settings = hcmv3.HttpConnectionManager_Tracing
	cache := &tracerCache{provider: tracing.NewProvider(tracing.Options{})}
	compile := func(c *settings, id tracing.RequestIDConfig) *tracing.Tracer {
		tracer, _, err := cache.compile(c, id)
		testutil.NoError(t, err)
		return tracer
	}
	first := compile(&settings{}, tracing.DefaultRequestID)
	if compile(&settings{}, tracing.DefaultRequestID) != first {
		t.Error("equal settings got different tracers")
	}
	if compile(&settings{Verbose: true}, tracing.DefaultRequestID) == first {
		t.Error("different tracing settings got the same tracer")
	}
	if compile(&settings{}, tracing.RequestIDConfig{}) == first {
		t.Error("different request ID settings got the same tracer")
	}
	if tracer := compile(nil, tracing.DefaultRequestID); tracer != nil {
		t.Errorf("tracer without settings = %v, want nil", tracer)
	}
	for range 2 {
		_, notes, _ := cache.compile(&settings{SpawnUpstreamSpan: wrapperspb.Bool(true)}, tracing.DefaultRequestID)
		if len(notes) != 1 {
			t.Errorf("notes = %q, want one for the unsupported setting", notes)
		}
	}
}
