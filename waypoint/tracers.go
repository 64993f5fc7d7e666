package waypoint

import (
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/telemetry/tracing"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// A tracerCache lets connection managers with the same tracing settings share a
// tracer. istiod repeats the same custom tags for every Service, and they take
// several kilobytes each time that they are compiled.
type tracerCache struct {
	provider *tracing.Provider
	tracers  filter.WeakMap[tracerKey, tracing.Tracer]
}

type tracerKey struct {
	serialized string
	requestID  tracing.RequestIDConfig
}

// compile is like [tracing.Provider.Tracer]. It does not cache settings that have
// notes or errors, because every manager must report those.
func (tc *tracerCache) compile(
	c *hcmv3.HttpConnectionManager_Tracing, id tracing.RequestIDConfig,
) (*tracing.Tracer, []string, error) {
	serialized, err := proto.MarshalOptions{Deterministic: true}.Marshal(c)
	if c == nil || err != nil {
		return tc.provider.Tracer(c, id)
	}
	key := tracerKey{string(serialized), id}
	if t := tc.tracers.Lookup(key); t != nil {
		return t, nil, nil
	}
	t, notes, err := tc.provider.Tracer(c, id)
	if err != nil || len(notes) > 0 {
		return t, notes, err
	}
	t, err = tc.tracers.GetOrCreate(key, func() (*tracing.Tracer, error) { return t, nil })
	return t, nil, err
}
