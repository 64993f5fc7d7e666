// Package otlp hands log records and spans to an OpenTelemetry collector, over gRPC or HTTP, and says what became of them by the rules of
// OTLP's specification (sections "OTLP/gRPC Response" and "OTLP/HTTP Response"): taken, to be sent again (a [delivery.Later]), taken but for
// some (a [delivery.Rejected]), or refused.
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

// Way leads to a collector: a [Collector], [GRPC] or [HTTP].
type Way interface {
	// export makes one attempt. method is gRPC's full name.
	export(ctx context.Context, method string, request, response proto.Message) error
}

// Collector is one that a configuration names.
type Collector struct {
	Timeout time.Duration // of one request
	// Close ends the connection; the next request makes another one.
	Close func()

	getTransport func() (Way, error)
}

// New finds the way to a collector by whichever service is there. The error names the field.
func New(g *corev3.GrpcService, h *corev3.HttpService, o httpservice.Options) (*Collector, error) {
	if h != nil {
		client, err := httpservice.New(h, o)
		if err != nil {
			return nil, fmt.Errorf("http_service.%w", err)
		}
		return &Collector{
			Timeout: client.Timeout, Close: client.Close,
			getTransport: func() (Way, error) { return HTTP{client}, nil },
		}, nil
	}
	if g == nil {
		return nil, errors.New("grpc_service or http_service is required")
	}
	remote, err := httpservice.NewRemote(g, o)
	if err != nil {
		return nil, fmt.Errorf("grpc_service: %w", err)
	}
	return &Collector{Timeout: remote.Timeout, Close: remote.Close, getTransport: func() (Way, error) {
		conn, err := remote.Conn()
		return GRPC{conn, remote.Headers}, err
	}}, nil
}

// export implements [Way].
func (c *Collector) export(ctx context.Context, method string, request, response proto.Message) error {
	transport, err := c.getTransport()
	if err != nil {
		return err
	}
	return transport.export(ctx, method, request, response)
}

// Logs sends log records once.
func Logs(ctx context.Context, transport Way, request *logspb.ExportLogsServiceRequest) error {
	response := &logspb.ExportLogsServiceResponse{}
	if err := transport.export(ctx, logspb.LogsService_Export_FullMethodName, request, response); err != nil {
		return err
	}
	return partialSuccessError(response.GetPartialSuccess().GetRejectedLogRecords(),
		response.GetPartialSuccess().GetErrorMessage())
}

// Traces sends spans once.
func Traces(ctx context.Context, transport Way, request *tracepb.ExportTraceServiceRequest) error {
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

// GRPC is OTLP over gRPC.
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
		return &delivery.Later{Err: err, After: after}
	}
	return err
}

// retryable tells whether the specification has a client send the same again, and after how long. A collector that has no room says with
// RetryInfo that it will have some; without, it never will.
func retryDelay(err error) (after time.Duration, retry bool) {
	s := status.Convert(err)
	hasRetryInfo := false
	for _, d := range s.Details() {
		if info, ok := d.(*errdetails.RetryInfo); ok {
			after, hasRetryInfo = max(info.GetRetryDelay().AsDuration(), 0), true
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

// HTTP is OTLP over HTTP, in protobuf's binary form.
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
		proto.Reset(response) // the status says that all was taken; some answer "ok", or a page
	}
	return nil
}
