package tracing

import (
	"context"
	"errors"
	"fmt"

	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"

	"github.com/gowaypoint/gowaypoint/telemetry/httpservice"
)

// A zipkinExporter posts spans to a collector in the JSON format of Zipkin's
// API v2.
type zipkinExporter struct {
	collector         *httpservice.Client
	localEndpointJSON []byte // empty if the endpoint has no fields
}

func newZipkinExporter(config *tracev3.ZipkinConfig, o *Options) (*spanExporter, error) {
	if s := config.GetCollectorService(); s == nil {
		switch v := config.GetCollectorEndpointVersion(); v {
		case tracev3.ZipkinConfig_HTTP_JSON, tracev3.ZipkinConfig_DEPRECATED_AND_UNAVAILABLE_DO_NOT_USE:
			// The zero value meant API v1, which no longer exists. Current
			// collectors accept v2 JSON.
		default:
			return nil, fmt.Errorf("collector_endpoint_version %v is not supported; use HTTP_JSON", v)
		}
	}
	var c *httpservice.Client
	var err error
	if s := config.GetCollectorService(); s != nil {
		if c, err = httpservice.New(s, o.clientOptions()); err != nil {
			return nil, fmt.Errorf("collector_service.%w", err)
		}
	} else {
		cluster := config.GetCollectorCluster()
		if cluster == "" {
			return nil, errors.New("collector_cluster is empty")
		}
		c, err = httpservice.NewFor(cluster, config.GetCollectorEndpoint(), config.GetCollectorHostname(),
			o.clientOptions())
		if err != nil {
			return nil, fmt.Errorf("collector_cluster, collector_endpoint: %w", err)
		}
	}
	z := &zipkinExporter{collector: c, localEndpointJSON: zipkinEndpoint{o.ServiceName, o.LocalAddress}.encodeJSON()}
	return &spanExporter{sendBatch: z.send, close: c.Close, exportTimeout: c.Timeout}, nil
}

func (z *zipkinExporter) send(ctx context.Context, batch []finishedSpan) error {
	size := 2
	for i := range batch {
		size += z.estimateSize(&batch[i])
	}
	out := append(make([]byte, 0, size), '[')
	for i := range batch {
		if i > 0 {
			out = append(out, ',')
		}
		out = z.appendSpan(out, &batch[i])
	}
	_, err := z.collector.Send(ctx, "application/json", append(out, ']'))
	return err
}
