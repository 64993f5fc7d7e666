package otlp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"
	"time"

	logspb "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	tracepb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/delivery"
	"github.com/gowaypoint/gowaypoint/telemetry/httpservice"
)

// A fakeCollector is an OTLP collector for tests. Its fields set the error,
// status or body that it returns for every export request.
type fakeCollector struct {
	logspb.UnimplementedLogsServiceServer
	tracepb.UnimplementedTraceServiceServer
	grpcErr           error // returned by the gRPC services
	rejectedItemCount int64 // items reported as rejected
	errorMessage      string

	httpStatus      int
	retryAfter      string
	rawResponseBody []byte // if set, replaces the protobuf response
}

func (c *fakeCollector) logsResponse() *logspb.ExportLogsServiceResponse {
	return &logspb.ExportLogsServiceResponse{
		PartialSuccess: &logspb.ExportLogsPartialSuccess{
			RejectedLogRecords: c.rejectedItemCount,
			ErrorMessage:       c.errorMessage,
		},
	}
}

func (c *fakeCollector) traceResponse() *tracepb.ExportTraceServiceResponse {
	return &tracepb.ExportTraceServiceResponse{
		PartialSuccess: &tracepb.ExportTracePartialSuccess{
			RejectedSpans: c.rejectedItemCount,
			ErrorMessage:  c.errorMessage,
		},
	}
}

func (c *fakeCollector) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	response := proto.Message(c.logsResponse())
	if r.URL.Path == "/v1/traces" {
		response = c.traceResponse()
	}
	body, _ := proto.Marshal(response) // cannot fail: all strings are UTF-8
	if c.rawResponseBody != nil {
		body = c.rawResponseBody
	}
	if c.retryAfter != "" {
		w.Header().Set("Retry-After", c.retryAfter)
	}
	w.WriteHeader(c.httpStatus)
	_, _ = w.Write(body) // the client may have disconnected
}

// logsService and traceService implement the two OTLP gRPC services. They are
// separate types because both methods are named Export.
type (
	logsService  struct{ *fakeCollector }
	traceService struct{ *fakeCollector }
)

func (l logsService) Export(
	context.Context, *logspb.ExportLogsServiceRequest,
) (*logspb.ExportLogsServiceResponse, error) {
	return l.logsResponse(), l.grpcErr
}

func (t traceService) Export(
	context.Context, *tracepb.ExportTraceServiceRequest,
) (*tracepb.ExportTraceServiceResponse, error) {
	return t.traceResponse(), t.grpcErr
}

func newGRPCTransport(t *testing.T, c *fakeCollector) Transport {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	s := grpc.NewServer()
	logspb.RegisterLogsServiceServer(s, logsService{c})
	tracepb.RegisterTraceServiceServer(s, traceService{c})
	go func() { _ = s.Serve(l) }() // returns on Stop
	t.Cleanup(s.Stop)
	conn, err := httpservice.NewGRPC("collector", dialerTo(l.Addr().String()))
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return GRPC{Conn: conn, Headers: metadata.MD{}}
}

func newHTTPTransport(t *testing.T, c *fakeCollector, path string) Transport {
	t.Helper()
	s := httptest.NewServer(c)
	t.Cleanup(s.Close)
	client, err := httpservice.NewFor("collector", path, "", httpservice.Options{
		Dial: func(string) (httpservice.Dialer, error) { return dialerTo(s.Listener.Addr().String()), nil },
	})
	testutil.NoError(t, err)
	return HTTP{client}
}

func dialerTo(addr string) httpservice.Dialer {
	return func(ctx context.Context) (net.Conn, error) { return (&net.Dialer{}).DialContext(ctx, "tcp", addr) }
}

// describeExportResult returns a short description of the export result that
// err represents.
func describeExportResult(err error) string {
	var later *delivery.RetryableError
	var rejected *delivery.Rejected
	switch {
	case err == nil:
		return "taken"
	case errors.As(err, &later):
		return "again after " + later.After.Round(time.Second).String()
	case errors.As(err, &rejected):
		return fmt.Sprintf("%d rejected: %s", rejected.Items, rejected.Why)
	}
	return "refused"
}

// TestRetryableGRPCCodes verifies that the retryable gRPC codes are those in
// the table of the OTLP specification.
func TestRetryableGRPCCodes(t *testing.T) {
	c := &fakeCollector{}
	transport := newGRPCTransport(t, c)
	for code, want := range map[codes.Code]string{
		codes.OK: "taken", codes.Canceled: "again", codes.Unknown: "refused", codes.InvalidArgument: "refused",
		codes.DeadlineExceeded: "again",
		codes.NotFound:         "refused", codes.AlreadyExists: "refused", codes.PermissionDenied: "refused",
		codes.Unauthenticated:   "refused",
		codes.ResourceExhausted: "refused", codes.FailedPrecondition: "refused", codes.Aborted: "again",
		codes.OutOfRange:    "again",
		codes.Unimplemented: "refused", codes.Internal: "refused", codes.Unavailable: "again", codes.DataLoss: "again",
	} {
		for _, delay := range []time.Duration{0, 7 * time.Second} {
			s, want := status.New(code, "it says"), want
			if delay > 0 && code != codes.OK {
				var err error
				if s, err = s.WithDetails(&errdetails.RetryInfo{RetryDelay: durationpb.New(delay)}); err != nil {
					t.Fatal(err)
				}
				if code == codes.ResourceExhausted { // retryable only with RetryInfo
					want = "again"
				}
			}
			if want == "again" {
				want += " after " + delay.String()
			}
			c.grpcErr = s.Err()
			got := describeExportResult(Logs(t.Context(), transport, &logspb.ExportLogsServiceRequest{}))
			if got != want {
				t.Errorf("logs, %v with a delay of %v: %s, want %s", code, delay, got, want)
			}
			if got := describeExportResult(Traces(t.Context(), transport,
				&tracepb.ExportTraceServiceRequest{})); got != want {
				t.Errorf("traces, %v with a delay of %v: %s, want %s", code, delay, got, want)
			}
		}
	}
}

func TestRetryableHTTPStatuses(t *testing.T) {
	c := &fakeCollector{}
	transport := newHTTPTransport(t, c, "/v1/logs")
	soon := time.Now().Add(30 * time.Second).UTC().Format(http.TimeFormat)
	for _, k := range []struct {
		status int
		after  string
		want   string
	}{
		{200, "", "taken"}, {202, "", "taken"}, {302, "", "refused"}, {400, "", "refused"}, {401, "5", "refused"},
		{404, "", "refused"}, {408, "", "refused"},
		{413, "", "refused"}, {429, "", "again after 0s"}, {429, "7", "again after 7s"}, {500, "", "refused"},
		{501, "", "refused"}, {502, "", "again after 0s"},
		{503, "soon", "again after 0s"}, {503, "-5", "again after 0s"},
		{503, "Mon, 02 Jan 2006 15:04:05 GMT", "again after 0s"}, {504, "600", "again after 10m0s"},
	} {
		c.httpStatus = k.status
		c.retryAfter = k.after
		got := describeExportResult(Logs(t.Context(), transport, &logspb.ExportLogsServiceRequest{}))
		if got != k.want {
			t.Errorf("%d, Retry-After %q: %s, want %s", k.status, k.after, got, k.want)
		}
	}
	c.httpStatus = 503
	c.retryAfter = soon
	var later *delivery.RetryableError
	err := Logs(t.Context(), transport, &logspb.ExportLogsServiceRequest{})
	if !errors.As(err, &later) {
		t.Fatalf("Retry-After %s: Logs() = %v, want a RetryableError", soon, err)
	}
	if later.After < 20*time.Second || later.After > 30*time.Second {
		t.Errorf("Retry-After %s: After = %v, want 20s to 30s", soon, later.After)
	}
}

// TestPartialSuccessIsReported verifies that partial_success is read over both
// protocols, for logs and spans. A body that is not a valid OTLP response must
// not override a successful status.
func TestPartialSuccessIsReported(t *testing.T) {
	for want, c := range map[string]*fakeCollector{
		"taken": {}, "3 rejected: too old": {rejectedItemCount: 3, errorMessage: "too old"},
		"0 rejected: use v2": {errorMessage: "use v2"}, "2 rejected: ": {rejectedItemCount: 2},
	} {
		c.httpStatus = http.StatusOK
		g := newGRPCTransport(t, c)
		for name, err := range map[string]error{
			"logs over gRPC":   Logs(t.Context(), g, &logspb.ExportLogsServiceRequest{}),
			"traces over gRPC": Traces(t.Context(), g, &tracepb.ExportTraceServiceRequest{}),
			"logs over HTTP": Logs(t.Context(), newHTTPTransport(t, c, "/v1/logs"),
				&logspb.ExportLogsServiceRequest{}),
			"traces over HTTP": Traces(t.Context(), newHTTPTransport(t, c, "/v1/traces"),
				&tracepb.ExportTraceServiceRequest{}),
		} {
			if got := describeExportResult(err); got != want {
				t.Errorf("%s: export result = %s, want %s", name, got, want)
			}
		}
	}
	for _, body := range []string{"", "ok", "{}", "<html></html>"} {
		c := &fakeCollector{httpStatus: http.StatusOK, rawResponseBody: []byte(body)}
		err := Logs(t.Context(), newHTTPTransport(t, c, "/v1/logs"), &logspb.ExportLogsServiceRequest{})
		if err != nil {
			t.Errorf("Logs() with response %s failed: %v", strconv.Quote(body), err)
		}
	}
}
