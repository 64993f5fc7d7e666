package accesslog

import (
	"fmt"
	"sync"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	filev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/file/v3"
	grpcv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/grpc/v3"
	otelv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/open_telemetry/v3"
	streamv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/stream/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/cel"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

// defaultFormat is Envoy's default format, used for a file logger that
// specifies none. istiod always specifies a format.
const defaultFormat = "[%START_TIME%] \"%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %PROTOCOL%\" " +
	"%RESPONSE_CODE% %RESPONSE_FLAGS% %BYTES_RECEIVED% %BYTES_SENT% %DURATION% " +
	"%RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)% \"%REQ(X-FORWARDED-FOR)%\" \"%REQ(USER-AGENT)%\" " +
	"\"%REQ(X-REQUEST-ID)%\" \"%REQ(:AUTHORITY)%\" \"%UPSTREAM_HOST%\"\n"

// Logs is the compiled list of access loggers of one HTTP connection manager,
// TCP proxy or listener. It is immutable and safe for concurrent use. A nil
// *Logs logs nothing.
type Logs struct {
	loggers                 []filteredSink
	optionalFieldsToCollect telemetry.Details
}

type filteredSink struct {
	filter recordFilter // nil matches every record
	sink   logSink
}

// A logSink writes access log entries to one destination, such as a file or a
// gRPC service. Its log method must not block, and must not retain the
// telemetry record that it receives.
type logSink interface {
	log(r *telemetry.Record)
}

// Outputs holds the access log destinations that are shared by the whole
// process.
type Outputs struct {
	Files *Files
	// Services holds the connections to log services. If it is nil, [Compile]
	// disables and reports each logger that requires a service.
	Services *Services
	// Reasons, if true, appends the reason for a policy denial to each line
	// that is written to a file.
	Reasons bool
}

// Compile compiles a list of access_log entries. unsupported describes each
// setting that has no effect, prefixed with the position of its logger in list.
//
// A logger with a malformed filter or a file that cannot be opened is disabled
// and reported in unsupported. Envoy rejects the whole listener in that case,
// but a reported gap in the log is better than an outage.
func Compile(list []*accesslogv3.AccessLog, out Outputs, o format.Options) (logs *Logs, unsupported []string) {
	logs = &Logs{}
	o.Partial = true
	o.Want = func(d telemetry.Details) { logs.optionalFieldsToCollect |= d }
	if o.CEL == nil {
		o.CEL = cel.NewEnv(nil)
	}
	for i, l := range list {
		where := fmt.Sprintf("access_log[%d] %s", i, l.GetName())
		report := func(f string, args ...any) { unsupported = append(unsupported, where+": "+fmt.Sprintf(f, args...)) }
		o.Report = func(note string) { report("log_format: %s", note) }

		to, err := compileSink(l, out, o, report)
		if err != nil {
			report("%v; %s", err, configwarning.LogDisabled)
			continue
		}
		if to == nil {
			report("loggers of type %s %s; %s",
				l.GetTypedConfig().GetTypeUrl(), configwarning.AreUnsupported, configwarning.LogDisabled)
			continue
		}
		f, err := compileFilter(l.GetFilter(), filterOptions{o.CEL, report})
		if err != nil {
			report("filter: %v; %s", err, configwarning.LogDisabled)
			continue
		}
		logs.loggers = append(logs.loggers, filteredSink{f, to})
	}
	return logs, unsupported
}

// compileSink returns the log destination that the typed_config of the access
// logger l describes. It returns nil and a nil error if the logger type is not
// supported.
func compileSink(
	l *accesslogv3.AccessLog, out Outputs, o format.Options, report func(string, ...any),
) (logSink, error) {
	config := l.GetTypedConfig()
	isType := func(m proto.Message) bool { return config.MessageIs(m) }
	file := &filev3.FileAccessLog{}
	stdout := &streamv3.StdoutAccessLog{}
	stderr := &streamv3.StderrAccessLog{}
	http := &grpcv3.HttpGrpcAccessLogConfig{}
	tcp := &grpcv3.TcpGrpcAccessLogConfig{}
	otel := &otelv3.OpenTelemetryAccessLogConfig{}
	switch {
	case isType(file):
		return unmarshalAndCompile(config, file, func() (logSink, error) {
			line, err := compileFileFormat(file, o)
			return out.newLineSink(file.GetPath(), line, err)
		})
	case isType(stdout):
		return unmarshalAndCompile(config, stdout, func() (logSink, error) {
			line, err := compileLogFormat(stdout.GetLogFormat(), o)
			return out.newLineSink("/dev/stdout", line, err)
		})
	case isType(stderr):
		return unmarshalAndCompile(config, stderr, func() (logSink, error) {
			line, err := compileLogFormat(stderr.GetLogFormat(), o)
			return out.newLineSink("/dev/stderr", line, err)
		})
	case isType(http):
		return unmarshalAndCompile(config, http, func() (logSink, error) {
			return out.Services.compileALSSink(http, false, o, report)
		})
	case isType(tcp):
		return unmarshalAndCompile(config, tcp, func() (logSink, error) {
			return out.Services.compileALSSink(&grpcv3.HttpGrpcAccessLogConfig{CommonConfig: tcp.GetCommonConfig()},
				true, o, report)
		})
	case isType(otel):
		return unmarshalAndCompile(config, otel, func() (logSink, error) {
			return out.Services.compileOTLPSink(otel, o, report)
		})
	}
	return nil, nil
}

func unmarshalAndCompile(config *anypb.Any, m proto.Message, compile func() (logSink, error)) (logSink, error) {
	if err := config.UnmarshalTo(m); err != nil {
		return nil, err
	}
	return compile()
}

// A lineSink is an access logger that writes one formatted line per request or
// connection to a file.
type lineSink struct {
	lineFormat format.Line
	file       *File
}

func (o *Outputs) newLineSink(path string, line format.Line, err error) (logSink, error) {
	if err != nil {
		return nil, err
	}
	if o.Reasons {
		line = formatterWithDenialReason{line}
	}
	file, err := o.Files.Open(path)
	if err != nil {
		return nil, fmt.Errorf("path: %w", err)
	}
	return &lineSink{line, file}, nil
}

func (l *lineSink) log(r *telemetry.Record) {
	b := lineBufferPool.Get().(*[]byte)
	*b = l.lineFormat.Append((*b)[:0], r)
	l.file.write(*b)
	if cap(*b) <= 64<<10 { // do not pool unusually large buffers
		lineBufferPool.Put(b)
	}
}

// compileFileFormat compiles the log_format of a file logger, or one of the
// three deprecated fields that preceded it. The oldest JSON form, json_format,
// prints numbers as JSON numbers like the other forms, whereas Envoy converts
// all of its values to strings.
func compileFileFormat(c *filev3.FileAccessLog, o format.Options) (format.Line, error) {
	var json *structpb.Struct
	switch c.GetAccessLogFormat().(type) {
	case *filev3.FileAccessLog_Format:
		return compileLogFormat(&corev3.SubstitutionFormatString{
			Format: &corev3.SubstitutionFormatString_TextFormat{TextFormat: c.GetFormat()},
		}, o) //nolint:staticcheck // deprecated but still valid
	case *filev3.FileAccessLog_JsonFormat:
		json = c.GetJsonFormat() //nolint:staticcheck // deprecated but still valid
	case *filev3.FileAccessLog_TypedJsonFormat:
		json = c.GetTypedJsonFormat() //nolint:staticcheck // deprecated but still valid
	default:
		return compileLogFormat(c.GetLogFormat(), o)
	}
	return compileLogFormat(&corev3.SubstitutionFormatString{
		Format: &corev3.SubstitutionFormatString_JsonFormat{JsonFormat: json},
	}, o)
}

func compileLogFormat(f *corev3.SubstitutionFormatString, o format.Options) (format.Line, error) {
	if f.GetFormat() == nil {
		o.OmitEmpty = f.GetOmitEmptyValues()
		return format.Compile(defaultFormat, o)
	}
	line, err := format.FromProto(f, o)
	if err != nil {
		return nil, fmt.Errorf("log_format: %w", err)
	}
	return line, nil
}

var lineBufferPool = sync.Pool{New: func() any {
	b := make([]byte, 0, 1024)
	return &b
}}

// Log writes r to each logger whose filter matches it. It does not block.
func (l *Logs) Log(r *telemetry.Record) {
	if l == nil {
		return
	}
	for i := range l.loggers {
		e := &l.loggers[i]
		if e.filter != nil && !e.filter(r) {
			continue
		}
		e.sink.log(r)
	}
}

// Wanted returns the set of optional request details, such as the explanation
// of an authorization decision, that must be collected because an access log
// format prints them.
func (l *Logs) Wanted() telemetry.Details {
	if l == nil {
		return 0
	}
	return l.optionalFieldsToCollect
}

// Empty reports whether l has no access loggers. If so, the caller does not
// need to build a [telemetry.Record] for logging.
func (l *Logs) Empty() bool { return l == nil || len(l.loggers) == 0 }
