// Package otlp sends log records and spans to an OpenTelemetry collector over
// gRPC or HTTP. It classifies each result according to the sections "OTLP/gRPC
// Response" and "OTLP/HTTP Response" of the OTLP specification:
//   - nil: the batch was accepted.
//   - [delivery.RetryableError]: the batch should be retried.
//   - [delivery.Rejected]: the batch was accepted in part, or with a warning.
//   - Any other error: the batch was rejected permanently.
package otlp

import (
	"context"
	"errors"
	"fmt"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	logspb "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	tracepb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/telemetry/delivery"
	"github.com/gowaypoint/gowaypoint/telemetry/httpservice"
)

// A Transport sends OTLP export requests. It is implemented by [Collector],
// [GRPC] and [HTTP].
type Transport interface {
	// export sends request once and decodes the reply into response. method is
	// the full gRPC method name.
	export(ctx context.Context, method string, request, response proto.Message) error
}

// A Collector is an OTLP collector that is specified by an Envoy GrpcService or
// HttpService. Create one with [New].
type Collector struct {
	Timeout time.Duration // time limit for one request
	// Close closes the connection to the collector. The next request opens a
	// new one.
	Close func()

	getTransport func() (Transport, error)
}

// New returns a Collector that exports to the HTTP service h if h is non-nil,
// and to the gRPC service g otherwise. If the service configuration is invalid,
// the error names the invalid field.
func New(g *corev3.GrpcService, h *corev3.HttpService, o httpservice.Options) (*Collector, error) {
	if h != nil {
		client, err := httpservice.New(h, o)
		if err != nil {
			return nil, fmt.Errorf("http_service.%w", err)
		}
		return &Collector{
			Timeout:      client.Timeout,
			Close:        client.Close,
			getTransport: func() (Transport, error) { return HTTP{client}, nil },
		}, nil
	}
	if g == nil {
		return nil, errors.New("grpc_service or http_service is required")
	}
	remote, err := httpservice.NewRemote(g, o)
	if err != nil {
		return nil, fmt.Errorf("grpc_service: %w", err)
	}
	return &Collector{
		Timeout: remote.Timeout,
		Close:   remote.Close,
		getTransport: func() (Transport, error) {
			conn, err := remote.Conn()
			return GRPC{conn, remote.Headers}, err
		},
	}, nil
}

// export implements [Transport].
func (c *Collector) export(ctx context.Context, method string, request, response proto.Message) error {
	transport, err := c.getTransport()
	if err != nil {
		return err
	}
	return transport.export(ctx, method, request, response)
}

// Logs makes one attempt to send the log records in request to an OTLP
// collector, using the given transport. The package documentation explains how
// the returned error distinguishes retryable failures from rejected records.
func Logs(ctx context.Context, transport Transport, request *logspb.ExportLogsServiceRequest) error {
	response := &logspb.ExportLogsServiceResponse{}
	if err := transport.export(ctx, logspb.LogsService_Export_FullMethodName, request, response); err != nil {
		return err
	}
	return partialSuccessError(response.GetPartialSuccess().GetRejectedLogRecords(),
		response.GetPartialSuccess().GetErrorMessage())
}

// Traces makes one attempt to send the spans in request to an OTLP collector,
// using the given transport. The package documentation explains how the
// returned error distinguishes retryable failures from rejected spans.
func Traces(ctx context.Context, transport Transport, request *tracepb.ExportTraceServiceRequest) error {
	response := &tracepb.ExportTraceServiceResponse{}
	if err := transport.export(ctx, tracepb.TraceService_Export_FullMethodName, request, response); err != nil {
		return err
	}
	return partialSuccessError(response.GetPartialSuccess().GetRejectedSpans(),
		response.GetPartialSuccess().GetErrorMessage())
}

func partialSuccessError(items int64, message string) error {
	if items <= 0 && message == "" {
		return nil
	}
	return &delivery.Rejected{Items: int(max(items, 0)), Why: message}
}

// GRPC is the transport for OTLP over gRPC.
type GRPC struct {
	Conn    *httpservice.GRPC
	Headers metadata.MD
}

func (g GRPC) export(ctx context.Context, method string, request, response proto.Message) error {
	err := g.Conn.Invoke(metadata.NewOutgoingContext(ctx, g.Headers), method, request, response,
		grpc.WaitForReady(true))
	if err != nil && ctx.Err() != nil {
		g.Conn.Renew()
	}
	if after, retry := retryDelay(err); retry {
		return &delivery.RetryableError{Err: err, After: after}
	}
	return err
}

// retryDelay reports whether the OTLP specification permits a retry after the
// gRPC error err, and returns the delay that the collector requested, if any.
// RESOURCE_EXHAUSTED is retryable only if it carries RetryInfo, which signals
// that the collector can recover.
func retryDelay(err error) (after time.Duration, retry bool) {
	s := status.Convert(err)
	hasRetryInfo := false
	for _, d := range s.Details() {
		if info, ok := d.(*errdetails.RetryInfo); ok {
			after = max(info.GetRetryDelay().AsDuration(), 0)
			hasRetryInfo = true
		}
	}
	switch s.Code() {
	case codes.Canceled, codes.DeadlineExceeded, codes.Aborted, codes.OutOfRange, codes.Unavailable, codes.DataLoss:
		return after, true
	case codes.ResourceExhausted:
		return after, hasRetryInfo
	}
	return 0, false
}

// HTTP is the transport for OTLP over HTTP, with binary protobuf encoding.
type HTTP struct{ Client *httpservice.Client }

func (h HTTP) export(ctx context.Context, _ string, request, response proto.Message) error {
	body, err := proto.Marshal(request)
	if err != nil {
		return err
	}
	responseBody, err := h.Client.Send(ctx, "application/x-protobuf", body)
	if err != nil {
		return err
	}
	if proto.Unmarshal(responseBody, response) != nil {
		// The status means that the batch was accepted. Some collectors respond
		// with "ok" or an HTML page instead of protobuf.
		proto.Reset(response)
	}
	return nil
}
