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

// alsSink logs to an access log service (envoy.service.accesslog.v3).
type alsSink struct {
	queue  *entryQueue
	config *grpcv3.HttpGrpcAccessLogConfig // of TCP: only its common_config
	tags   []customtag.Tag
	isTCP  bool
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

// tag adds the tags of common_config.
func (a *alsSink) addCustomTags(p *datav3.AccessLogCommon, r *telemetry.Record) {
	for i := range a.tags {
		if v, ok := a.tags[i].Value(r); ok {
			if p.CustomTags == nil {
				p.CustomTags = map[string]string{}
			}
			p.CustomTags[a.tags[i].Name] = cloneValidUTF8(v)
		}
	}
}

// als compiles an http_grpc or a tcp_grpc logger.
func (s *Services) compileALSSink(
	config *grpcv3.HttpGrpcAccessLogConfig, tcp bool, o format.Options, report func(string, ...any),
) (sink, error) {
	common := config.GetCommonConfig()
	tags, err := customtag.Compile(common.GetCustomTags(), o, report)
	if err != nil {
		return nil, fmt.Errorf("common_config.%w", err)
	}
	if common.GetGrpcStreamRetryPolicy() != nil {
		report("common_config.grpc_stream_retry_policy is ignored; the stream is reopened until the buffered " +
			"entries expire")
	}
	to, err := httpservice.NewRemote(common.GetGrpcService(), s.clientOptions(o))
	if err != nil {
		return nil, fmt.Errorf("common_config.grpc_service: %w", err)
	}
	// Loggers with the same configuration share a stream, but HTTP and TCP do not: a service may refuse both on one.
	var stream proto.Message = &grpcv3.HttpGrpcAccessLogConfig{CommonConfig: common}
	if tcp {
		stream = &grpcv3.TcpGrpcAccessLogConfig{CommonConfig: common}
	}
	queue, err := s.getOrCreateQueue(stream, func() *entryQueue {
		out := &alsStream{remote: to, node: s.opts.Node, logName: common.GetLogName(), isTCP: tcp}
		return s.newQueue(common.GetGrpcService().GetEnvoyGrpc().GetClusterName(), to.Timeout,
			common.GetBufferFlushInterval(), common.GetBufferSizeBytes(), out.send, out.close)
	})
	if err != nil {
		return nil, err
	}
	return &alsSink{queue: queue, config: config, tags: tags, isTCP: tcp}, nil
}

// alsOutput is one stream to an access log service. The service acknowledges nothing: what it had not read when it died is lost, and counts as
// sent, as in Envoy.
type alsStream struct {
	remote  *httpservice.Remote
	node    *corev3.Node
	logName string
	isTCP   bool // what kind of entries the stream carries

	conn      *httpservice.GRPC
	stream    alsv3.AccessLogService_StreamAccessLogsClient
	cancel    context.CancelFunc
	endStatus <-chan *status.Status // has the reason when the service has ended the stream
}

func (o *alsStream) send(ctx context.Context, batch []proto.Message) error {
	m := &alsv3.StreamAccessLogsMessage{}
	if err := o.checkEnded(); err != nil {
		return err
	}
	if o.stream == nil {
		if err := o.open(ctx); err != nil {
			return &delivery.Later{Err: err}
		}
		m.Identifier = &alsv3.StreamAccessLogsMessage_Identifier{Node: o.node, LogName: o.logName}
	}
	if o.isTCP {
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
	stop := context.AfterFunc(ctx, o.cancel) // a service that does not read blocks Send
	err := o.stream.Send(m)
	if !stop() {
		o.abort()
		o.conn.Renew()
		return &delivery.Later{Err: ctx.Err()}
	}
	if err != nil { // it was not sent: the stream had ended, and its reader is about to say why
		select {
		case st := <-o.endStatus:
			err = rejectionError(st)
		case <-ctx.Done():
			err = nil
		}
		o.abort()
		if err != nil {
			return err
		}
		return &delivery.Later{Err: errStreamClosed}
	}
	return nil
}

var errStreamClosed = errors.New("log service closed the stream")

// refused forgets a stream that the service has ended since the last batch: Send would only learn it one batch later. A service that does not
// want the entries ends each stream at once, and its reason is the error.
func (o *alsStream) checkEnded() error {
	if o.stream == nil {
		return nil
	}
	select {
	case st := <-o.endStatus:
		o.abort()
		return rejectionError(st)
	default:
		return nil
	}
}

// refusal is the error of a service that does not want the entries. One that ends a stream for another reason restarts, or has enough of it.
func rejectionError(st *status.Status) error {
	switch st.Code() {
	case codes.Unimplemented, codes.Unauthenticated, codes.PermissionDenied, codes.InvalidArgument, codes.NotFound:
		return st.Err()
	}
	return nil
}

func (o *alsStream) open(ctx context.Context) error {
	conn, err := o.remote.Conn()
	if err != nil {
		return err
	}
	streamCtx, cancel := context.WithCancel(metadata.NewOutgoingContext(context.Background(), o.remote.Headers))
	stop := context.AfterFunc(ctx, cancel)
	stream, err := alsv3.NewAccessLogServiceClient(conn).StreamAccessLogs(streamCtx, grpc.WaitForReady(true))
	if !stop() {
		cancel()
		conn.Renew()
		if err == nil { // it came just then
			err = ctx.Err()
		}
		return err // which says why there is no connection
	}
	if err != nil {
		cancel()
		return err
	}
	o.conn, o.stream, o.cancel = conn, stream, cancel
	ended := make(chan *status.Status, 1)
	o.endStatus = ended
	go func() { // the service answers nothing until it ends the stream
		ended <- status.Convert(stream.RecvMsg(&alsv3.StreamAccessLogsResponse{}))
		cancel()
	}()
	return nil
}

func (o *alsStream) abort() {
	o.cancel()
	o.stream = nil
}

// farewell is how long a service may take to read the rest of a stream that ends.
const closeStreamTimeout = time.Second

func (o *alsStream) close() {
	if o.stream != nil {
		_ = o.stream.CloseSend() // what was sent is on its way; the service ends the stream when it has read it
		select {
		case <-o.endStatus:
		case <-time.After(closeStreamTimeout):
		}
		o.abort()
	}
	o.remote.Close()
}

// methodOf is the request method as an enumerator; METHOD_UNSPECIFIED for one that has none.
func requestMethodProto(method string) corev3.RequestMethod {
	return corev3.RequestMethod(corev3.RequestMethod_value[strings.ToUpper(method)])
}
