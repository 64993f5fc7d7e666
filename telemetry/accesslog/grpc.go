package accesslog

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	datav3 "github.com/envoyproxy/go-control-plane/envoy/data/accesslog/v3"
	grpcv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/grpc/v3"
	alsv3 "github.com/envoyproxy/go-control-plane/envoy/service/accesslog/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/customtag"
	"github.com/gowaypoint/gowaypoint/telemetry/delivery"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/telemetry/httpservice"
)

// An alsSink sends entries to a gRPC access log service
// (envoy.service.accesslog.v3).
type alsSink struct {
	queue      *entryQueue
	config     *grpcv3.HttpGrpcAccessLogConfig // for TCP, only common_config is set
	customTags []customtag.Tag
	isTCP      bool
}

func (a *alsSink) log(r *telemetry.Record) {
	if a.isTCP {
		e := newTCPEntry(r, a.config.GetCommonConfig())
		a.addCustomTags(e.GetCommonProperties(), r)
		a.queue.Put(e)
		return
	}
	e := newHTTPEntry(r, a.config)
	a.addCustomTags(e.GetCommonProperties(), r)
	a.queue.Put(e)
}

// addCustomTags evaluates the custom_tags of common_config for r and adds them
// to p.
func (a *alsSink) addCustomTags(p *datav3.AccessLogCommon, r *telemetry.Record) {
	for i := range a.customTags {
		if v, ok := a.customTags[i].Value(r); ok {
			if p.CustomTags == nil {
				p.CustomTags = map[string]string{}
			}
			p.CustomTags[a.customTags[i].Name] = cloneValidUTF8(v)
		}
	}
}

// compileALSSink compiles an http_grpc logger, or a tcp_grpc logger if tcp is
// true.
func (s *Services) compileALSSink(
	config *grpcv3.HttpGrpcAccessLogConfig, tcp bool, o format.Options, report func(string, ...any),
) (logSink, error) {
	common := config.GetCommonConfig()
	tags, err := customtag.Compile(common.GetCustomTags(), o, report)
	if err != nil {
		return nil, fmt.Errorf("common_config.%w", err)
	}
	if common.GetGrpcStreamRetryPolicy() != nil {
		report("common_config.grpc_stream_retry_policy is ignored; the stream is reopened until the buffered entries expire")
	}
	to, err := httpservice.NewRemote(common.GetGrpcService(), s.clientOptions(o))
	if err != nil {
		return nil, fmt.Errorf("common_config.grpc_service: %w", err)
	}
	// Loggers with the same configuration share a stream. HTTP and TCP loggers
	// never do, because a service may reject a stream that carries both kinds
	// of entries.
	var stream proto.Message = &grpcv3.HttpGrpcAccessLogConfig{CommonConfig: common}
	if tcp {
		stream = &grpcv3.TcpGrpcAccessLogConfig{CommonConfig: common}
	}
	queue, err := s.ensureQueue(stream, func() *entryQueue {
		out := &grpcAccessLogStream{remoteService: to, node: s.opts.Node, logName: common.GetLogName(), isTCP: tcp}
		return s.newQueue(common.GetGrpcService().GetEnvoyGrpc().GetClusterName(), to.Timeout,
			common.GetBufferFlushInterval(), common.GetBufferSizeBytes(), out.send, out.close)
	})
	if err != nil {
		return nil, err
	}
	return &alsSink{queue: queue, config: config, customTags: tags, isTCP: tcp}, nil
}

// A grpcAccessLogStream manages the gRPC stream to one access log service. The
// protocol has no acknowledgments. If the service crashes, the entries that it
// had not yet read are therefore lost but counted as sent, as in Envoy.
type grpcAccessLogStream struct {
	remoteService *httpservice.Remote
	node          *corev3.Node
	logName       string
	isTCP         bool // carries TCP instead of HTTP entries

	conn   *httpservice.GRPC
	stream alsv3.AccessLogService_StreamAccessLogsClient
	cancel context.CancelFunc
	// serverCloseStatus receives the gRPC status when the service closes the
	// stream.
	serverCloseStatus <-chan *status.Status
}

func (s *grpcAccessLogStream) send(ctx context.Context, batch []proto.Message) error {
	m := &alsv3.StreamAccessLogsMessage{}
	if err := s.discardStreamIfServerClosed(); err != nil {
		return err
	}
	if s.stream == nil {
		if err := s.open(ctx); err != nil {
			return &delivery.RetryableError{Err: err}
		}
		m.Identifier = &alsv3.StreamAccessLogsMessage_Identifier{Node: s.node, LogName: s.logName}
	}
	if s.isTCP {
		list := &alsv3.StreamAccessLogsMessage_TCPAccessLogEntries{}
		for _, e := range batch {
			list.LogEntry = append(list.LogEntry, e.(*datav3.TCPAccessLogEntry))
		}
		m.LogEntries = &alsv3.StreamAccessLogsMessage_TcpLogs{TcpLogs: list}
	} else {
		list := &alsv3.StreamAccessLogsMessage_HTTPAccessLogEntries{}
		for _, e := range batch {
			list.LogEntry = append(list.LogEntry, e.(*datav3.HTTPAccessLogEntry))
		}
		m.LogEntries = &alsv3.StreamAccessLogsMessage_HttpLogs{HttpLogs: list}
	}
	stop := context.AfterFunc(ctx, s.cancel) // Send blocks if the service stops reading
	err := s.stream.Send(m)
	if !stop() {
		s.abort()
		s.conn.Renew()
		return &delivery.RetryableError{Err: ctx.Err()}
	}
	// The batch was not sent because the stream had ended. The receiving
	// goroutine is about to deliver the status.
	if err != nil {
		select {
		case st := <-s.serverCloseStatus:
			err = rejectionError(st)
		case <-ctx.Done():
			err = nil
		}
		s.abort()
		if err != nil {
			return err
		}
		return &delivery.RetryableError{Err: errStreamClosed}
	}
	return nil
}

var errStreamClosed = errors.New("log service closed the stream")

// discardStreamIfServerClosed checks, before a batch is sent, whether the
// access log service has closed the gRPC stream. If so, it discards the stream
// so that a new one is opened. Without this check, Send would notice the
// closure only one batch later.
//
// It returns an error if the service's status shows that it rejected the log
// entries.
func (s *grpcAccessLogStream) discardStreamIfServerClosed() error {
	if s.stream == nil {
		return nil
	}
	select {
	case st := <-s.serverCloseStatus:
		s.abort()
		return rejectionError(st)
	default:
		return nil
	}
}

// rejectionError returns st as an error if it means that the log service
// rejects the entries. It returns nil for any other status, such as that of a
// service that is restarting or no longer wants to keep the stream open.
func rejectionError(st *status.Status) error {
	switch st.Code() {
	case codes.Unimplemented, codes.Unauthenticated, codes.PermissionDenied, codes.InvalidArgument, codes.NotFound:
		return st.Err()
	}
	return nil
}

func (s *grpcAccessLogStream) open(ctx context.Context) error {
	conn, err := s.remoteService.Conn()
	if err != nil {
		return err
	}
	streamCtx, cancel := context.WithCancel(metadata.NewOutgoingContext(context.Background(), s.remoteService.Headers))
	stop := context.AfterFunc(ctx, cancel)
	stream, err := alsv3.NewAccessLogServiceClient(conn).StreamAccessLogs(streamCtx, grpc.WaitForReady(true))
	if !stop() {
		cancel()
		conn.Renew()
		if err == nil { // the stream opened just as ctx ended
			err = ctx.Err()
		}
		return err // explains why the connection failed
	}
	if err != nil {
		cancel()
		return err
	}
	s.conn = conn
	s.stream = stream
	s.cancel = cancel
	ended := make(chan *status.Status, 1)
	s.serverCloseStatus = ended
	// The service sends no response until it closes the stream.
	go func() {
		ended <- status.Convert(stream.RecvMsg(&alsv3.StreamAccessLogsResponse{}))
		cancel()
	}()
	return nil
}

func (s *grpcAccessLogStream) abort() {
	s.cancel()
	s.stream = nil
}

// closeStreamTimeout is how long the proxy waits for an access log service to
// read the remaining entries when it closes the stream.
const closeStreamTimeout = time.Second

func (s *grpcAccessLogStream) close() {
	if s.stream != nil {
		// Entries already sent are still in flight. The service closes the
		// stream after it has read them.
		_ = s.stream.CloseSend()
		select {
		case <-s.serverCloseStatus:
		case <-time.After(closeStreamTimeout):
		}
		s.abort()
	}
	s.remoteService.Close()
}

// requestMethodProto returns Envoy's enum value for an HTTP method, or
// METHOD_UNSPECIFIED if the enum has no such method.
func requestMethodProto(method string) corev3.RequestMethod {
	return corev3.RequestMethod(corev3.RequestMethod_value[strings.ToUpper(method)])
}
