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
	to     *queue
	config *grpcv3.HttpGrpcAccessLogConfig // of TCP: only its common_config
	tags   []customtag.Tag
	tcp    bool
}

func (a *alsSink) log(r *telemetry.Record) {
	if a.tcp {
		e := tcpEntry(r, a.config.GetCommonConfig())
		a.tag(e.GetCommonProperties(), r)
		a.to.Put(e)
		return
	}
	e := httpEntry(r, a.config)
	a.tag(e.GetCommonProperties(), r)
	a.to.Put(e)
}

// tag adds the tags of common_config.
func (a *alsSink) tag(p *datav3.AccessLogCommon, r *telemetry.Record) {
	for i := range a.tags {
		if v, ok := a.tags[i].Value(r); ok {
			if p.CustomTags == nil {
				p.CustomTags = map[string]string{}
			}
			p.CustomTags[a.tags[i].Name] = utf8(v)
		}
	}
}

// als compiles an http_grpc or a tcp_grpc logger.
func (s *Services) als(config *grpcv3.HttpGrpcAccessLogConfig, tcp bool, o format.Options, report func(string, ...any)) (sink, error) {
	common := config.GetCommonConfig()
	tags, err := customtag.Compile(common.GetCustomTags(), o, report)
	if err != nil {
		return nil, fmt.Errorf("common_config.%w", err)
	}
	if common.GetGrpcStreamRetryPolicy() != nil {
		report("common_config.grpc_stream_retry_policy is ignored; the stream is reopened until the buffered entries expire")
	}
	to, err := httpservice.NewRemote(common.GetGrpcService(), s.options(o))
	if err != nil {
		return nil, fmt.Errorf("common_config.grpc_service: %w", err)
	}
	// Loggers with the same configuration share a stream, but HTTP and TCP do not: a service may refuse both on one.
	var stream proto.Message = &grpcv3.HttpGrpcAccessLogConfig{CommonConfig: common}
	if tcp {
		stream = &grpcv3.TcpGrpcAccessLogConfig{CommonConfig: common}
	}
	queue, err := s.get(stream, func() *queue {
		out := &alsOutput{to: to, node: s.opts.Node, logName: common.GetLogName(), tcp: tcp}
		return s.newQueue(common.GetGrpcService().GetEnvoyGrpc().GetClusterName(), to.Timeout, common.GetBufferFlushInterval(), common.GetBufferSizeBytes(), out.send, out.close)
	})
	if err != nil {
		return nil, err
	}
	return &alsSink{to: queue, config: config, tags: tags, tcp: tcp}, nil
}

// alsOutput is one stream to an access log service. The service acknowledges nothing: what it had not read when it died is lost, and counts as
// sent, as in Envoy.
type alsOutput struct {
	to      *httpservice.Remote
	node    *corev3.Node
	logName string
	tcp     bool // what kind of entries the stream carries

	conn   *httpservice.GRPC
	stream alsv3.AccessLogService_StreamAccessLogsClient
	cancel context.CancelFunc
	ended  <-chan *status.Status // has the reason when the service has ended the stream
}

func (o *alsOutput) send(ctx context.Context, batch []proto.Message) error {
	m := &alsv3.StreamAccessLogsMessage{}
	if err := o.refused(); err != nil {
		return err
	}
	if o.stream == nil {
		if err := o.open(ctx); err != nil {
			return &delivery.Later{Err: err}
		}
		m.Identifier = &alsv3.StreamAccessLogsMessage_Identifier{Node: o.node, LogName: o.logName}
	}
	if o.tcp {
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
		o.drop()
		o.conn.Renew()
		return &delivery.Later{Err: ctx.Err()}
	}
	if err != nil { // it was not sent: the stream had ended, and its reader is about to say why
		select {
		case why := <-o.ended:
			err = refusal(why)
		case <-ctx.Done():
			err = nil
		}
		o.drop()
		if err != nil {
			return err
		}
		return &delivery.Later{Err: errEnded}
	}
	return nil
}

var errEnded = errors.New("log service closed the stream")

// refused forgets a stream that the service has ended since the last batch: Send would only learn it one batch later. A service that does not
// want the entries ends each stream at once, and its reason is the error.
func (o *alsOutput) refused() error {
	if o.stream == nil {
		return nil
	}
	select {
	case why := <-o.ended:
		o.drop()
		return refusal(why)
	default:
		return nil
	}
}

// refusal is the error of a service that does not want the entries. One that ends a stream for another reason restarts, or has enough of it.
func refusal(why *status.Status) error {
	switch why.Code() {
	case codes.Unimplemented, codes.Unauthenticated, codes.PermissionDenied, codes.InvalidArgument, codes.NotFound:
		return why.Err()
	}
	return nil
}

func (o *alsOutput) open(ctx context.Context) error {
	conn, err := o.to.Conn()
	if err != nil {
		return err
	}
	streamCtx, cancel := context.WithCancel(metadata.NewOutgoingContext(context.Background(), o.to.Headers))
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
	o.ended = ended
	go func() { // the service answers nothing until it ends the stream
		ended <- status.Convert(stream.RecvMsg(&alsv3.StreamAccessLogsResponse{}))
		cancel()
	}()
	return nil
}

func (o *alsOutput) drop() {
	o.cancel()
	o.stream = nil
}

// farewell is how long a service may take to read the rest of a stream that ends.
const farewell = time.Second

func (o *alsOutput) close() {
	if o.stream != nil {
		_ = o.stream.CloseSend() // what was sent is on its way; the service ends the stream when it has read it
		select {
		case <-o.ended:
		case <-time.After(farewell):
		}
		o.drop()
	}
	o.to.Close()
}

// methodOf is the request method as an enumerator; METHOD_UNSPECIFIED for one that has none.
func methodOf(method string) corev3.RequestMethod {
	return corev3.RequestMethod(corev3.RequestMethod_value[strings.ToUpper(method)])
}
