package format

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

type record = telemetry.Record

// A compiledCommand is the compiled form of one access log operator, such as
// %RESPONSE_CODE%. It has separate implementations for text and for JSON.
type compiledCommand struct {
	// textOperator is used in text formats, and in JSON values that also
	// contain other text.
	textOperator operator
	// appendJSONValue is used when the command is the entire JSON value.
	appendJSONValue operator
	// getString is a faster equivalent of textOperator for a command that
	// prints a string unchanged. It is nil for other commands.
	getString stringGetter
}

// A stringGetter returns one string from the telemetry record of a request or
// connection, and reports whether the string is present. Most fields of an
// access log line are read this way.
type stringGetter func(*record) (text string, ok bool)

func (g stringGetter) appendTo(dst []byte, r *record) ([]byte, valueKind) {
	s, ok := g(r)
	if !ok {
		return dst, kindAbsent
	}
	return append(dst, s...), kindString
}

func (g stringGetter) compileWithMaxLength(maxBytes int) compiledCommand {
	b := operator(g.appendTo).compileWithMaxLength(maxBytes)
	if maxBytes < 0 {
		b.getString = g
	}
	return b
}

// compileWithMaxLength returns the command that applies the :LENGTH suffix to op.
func (op operator) compileWithMaxLength(maxBytes int) compiledCommand {
	return compiledCommand{
		textOperator:    truncateOperator(op, maxBytes, false),
		appendJSONValue: truncateOperator(op, maxBytes, true),
	}
}

// commandBuilders maps the names of some access log operators to the functions
// that compile them. These operators have two output forms. One is used in
// text, and the other when the operator is the entire value of a JSON field.
// The functions must apply the operator's :LENGTH truncation suffix themselves.
var commandBuilders = map[string]func(formatToken, Options) (compiledCommand, error){
	"UPSTREAM_LOCAL_PORT":  newPortOperatorCompiler(upstreamLocalAddr, upstreamLocalInternalAddr),
	"UPSTREAM_REMOTE_PORT": newPortOperatorCompiler(upstreamRemoteAddr, upstreamRemoteInternalAddr),
	"ENVIRONMENT":          compileEnvironment,
	"QUERY_PARAM":          compileQueryParam,
	"FILTER_STATE": func(p formatToken, o Options) (compiledCommand, error) {
		op, err := compileFilterState(p, o)
		if err == nil && (p.arg == telemetry.GRPCStatsKey || p.arg == telemetry.GRPCStatsKey+":TYPED") {
			return compiledCommand{
				textOperator: truncateOperator(grpcStatsOperator("requestMessageCount", "responseMessageCount"),
					p.maxOutputLength, false),
				appendJSONValue: grpcStatsOperator("request_message_count", "response_message_count"),
			}, nil
		}
		return op.compileWithMaxLength(p.maxOutputLength), err
	},
	"TYPED_CEL": func(p formatToken, o Options) (compiledCommand, error) {
		plain, err := compileCEL(p, o, false)
		if err != nil {
			return compiledCommand{}, err
		}
		o.Report = func(string) {} // do not repeat the same notes
		typed, err := compileCEL(p, o, true)
		return compiledCommand{
			textOperator:    truncateOperator(plain, p.maxOutputLength, false),
			appendJSONValue: truncateOperator(typed, p.maxOutputLength, true),
		}, err
	},
}

// errUnknownOperator must not produce the phrase configwarning.IsUnsupported,
// because istiod would then get no NACK for a misspelled operator.
var errUnknownOperator = errors.New("unknown or not supported")

// compileCommand compiles one command token. It returns an error if the command
// is unknown or its argument is invalid.
func compileCommand(p formatToken, o Options) (compiledCommand, error) {
	var op operator
	if b := commandBuilders[p.command]; b != nil {
		return b(p, o)
	}
	if headerOf := headerGetterBuilders[p.command]; headerOf != nil {
		g, err := compileHeaderGetter(p, func(name string) stringGetter {
			return headerOf(name, o.newHeaderLookup(name))
		})
		if err != nil {
			return compiledCommand{}, err
		}
		return g.compileWithMaxLength(p.maxOutputLength), nil
	}
	if v := stringOperatorsByName[p.command]; v != nil {
		if p.hasArg {
			return compiledCommand{}, errors.New("does not accept an argument")
		}
		return v.compileWithMaxLength(p.maxOutputLength), nil
	}
	if plain, ok := noArgOperators[p.command]; ok {
		if p.hasArg {
			return compiledCommand{}, errors.New("does not accept an argument")
		}
		op = plain
	} else if p.command == "COALESCE" {
		// COALESCE cannot be listed in operatorBuilders, because compiling it
		// reads that table.
		var err error
		if op, err = compileCoalesce(p, o); err != nil {
			return compiledCommand{}, err
		}
	} else if newOperator, ok := operatorBuilders[p.command]; ok {
		var err error
		if op, err = newOperator(p, o); err != nil {
			return compiledCommand{}, err
		}
	} else if o.Report != nil && unsupportedCommands[p.command] {
		o.Report("%" + p.command + "% is not supported and prints nothing")
		op = absentOperator
	} else {
		return compiledCommand{}, fmt.Errorf("%s is %w; remove it from the format", p.command, errUnknownOperator)
	}
	return op.compileWithMaxLength(p.maxOutputLength), nil
}

// Operators returns the sorted names of all recognized operators, including
// those that always print nothing in this proxy.
func Operators() []string {
	all := []string{"COALESCE"}
	for _, names := range []iter.Seq[string]{
		maps.Keys(commandBuilders), maps.Keys(headerGetterBuilders), maps.Keys(stringOperatorsByName),
		maps.Keys(noArgOperators), maps.Keys(operatorBuilders), maps.Keys(unsupportedCommands),
	} {
		all = slices.AppendSeq(all, names)
	}
	slices.Sort(all)
	return all
}

// truncateOperator returns an operator that truncates the output of op to
// maxBytes, which implements the :LENGTH suffix. A negative maxBytes means no
// limit. If stringsOnly is true, values of other types are not truncated.
func truncateOperator(op operator, maxBytes int, stringsOnly bool) operator {
	if maxBytes < 0 {
		return op
	}
	return func(dst []byte, r *record) ([]byte, valueKind) {
		start := len(dst)
		dst, k := op(dst, r)
		if len(dst)-start > maxBytes && (k == kindString || !stringsOnly) {
			dst = dst[:start+maxBytes]
			k = kindString
		}
		return dst, k
	}
}

// stringOperator returns an access log operator that prints the string returned
// by getValue. An empty string is treated as absent.
func stringOperator(getValue func(*record) string) operator {
	return func(dst []byte, r *record) ([]byte, valueKind) {
		s := getValue(r)
		if s == "" {
			return dst, kindAbsent
		}
		return append(dst, s...), kindString
	}
}

// withWhitespaceAsUnderscores returns an access log operator that prints the
// string returned by getValue, with whitespace replaced by underscores. The
// value thus remains a single field in a text log.
func withWhitespaceAsUnderscores(getValue func(*record) string) operator {
	return func(dst []byte, r *record) ([]byte, valueKind) {
		s := getValue(r)
		if s == "" {
			return dst, kindAbsent
		}
		start := len(dst)
		dst = append(dst, s...)
		for i, c := range dst[start:] {
			switch c {
			case ' ', '\t', '\n', '\v', '\f', '\r':
				dst[start+i] = '_'
			}
		}
		return dst, kindString
	}
}

func numberOperator(getValue func(*record) uint64) operator {
	return func(dst []byte, r *record) ([]byte, valueKind) { return appendUint(dst, getValue(r)), kindRawJSON }
}

// appendUint appends v in decimal like [strconv.AppendUint], but is faster for
// numbers of up to three digits, which covers most counts and status codes.
func appendUint(dst []byte, v uint64) []byte {
	switch {
	case v < 10:
		return append(dst, byte('0'+v))
	case v < 100:
		return append(dst, byte('0'+v/10), byte('0'+v%10))
	case v < 1000:
		return append(dst, byte('0'+v/100), byte('0'+v/10%10), byte('0'+v%10))
	}
	return strconv.AppendUint(dst, v, 10)
}

// stringOperatorsByName lists the simple access log operators that have no
// argument and print one string, such as %PROTOCOL%. It maps each operator's
// name to a function that reads the string from the request's telemetry.Record.
// An empty string counts as no value.
var stringOperatorsByName = map[string]stringGetter{
	"PROTOCOL":          func(r *record) (string, bool) { return presentIfNonEmpty(string(r.Protocol)) },
	"UPSTREAM_PROTOCOL": func(r *record) (string, bool) { return presentIfNonEmpty(string(r.UpstreamProtocol)) },
	"TRACE_ID":          func(r *record) (string, bool) { return presentIfNonEmpty(r.TraceID) },
	"ROUTE_NAME":        func(r *record) (string, bool) { return presentIfNonEmpty(r.RouteName) },
	"SPAN_ID":           func(r *record) (string, bool) { return presentIfNonEmpty(r.SpanID) },
	"LISTENER_NAME":     func(r *record) (string, bool) { return presentIfNonEmpty(r.Listener) },
	"FILTER_CHAIN_NAME": func(r *record) (string, bool) { return presentIfNonEmpty(r.FilterChain) },
	"CONNECTION_TERMINATION_DETAILS": func(r *record) (string, bool) {
		return presentIfNonEmpty(r.ConnectionTerminationDetails)
	},
	"UPSTREAM_HOST":        func(r *record) (string, bool) { return presentIfNonEmpty(r.UpstreamHost) },
	"UPSTREAM_HOST_NAME":   func(r *record) (string, bool) { return presentIfNonEmpty(r.UpstreamHost) },
	"UPSTREAM_CLUSTER_RAW": func(r *record) (string, bool) { return presentIfNonEmpty(r.UpstreamCluster) },
	"UPSTREAM_CLUSTER": func(r *record) (string, bool) {
		return presentIfNonEmpty(cmp.Or(r.UpstreamClusterAlt, r.UpstreamCluster))
	},
	"UPSTREAM_LOCAL_ADDRESS":   func(r *record) (string, bool) { return presentIfNonEmpty(r.UpstreamLocal()) },
	"UPSTREAM_REMOTE_ADDRESS":  func(r *record) (string, bool) { return presentIfNonEmpty(r.UpstreamRemote()) },
	"DOWNSTREAM_LOCAL_URI_SAN": func(r *record) (string, bool) { return presentIfNonEmpty(r.LocalPrincipal) },
}

func presentIfNonEmpty(s string) (string, bool) { return s, s != "" }

// noArgOperators holds the access log operators that have no argument, such as
// %RESPONSE_CODE%. Those that only print a string field are in
// stringOperatorsByName instead.
var noArgOperators = map[string]operator{
	"RESPONSE_CODE":  numberOperator(func(r *record) uint64 { return uint64(r.ResponseCode) }),
	"BYTES_RECEIVED": numberOperator(func(r *record) uint64 { return r.BytesReceived }),
	"BYTES_SENT":     numberOperator(func(r *record) uint64 { return r.BytesSent }),
	"DURATION":       newMillisecondsLogOperator(func(r *record) telemetry.Millis { return r.Duration }),
	"REQUEST_DURATION": sinceStartOperator(func(t *telemetry.Timing) telemetry.RelativeTime {
		return t.DownstreamLastRx
	}),
	"REQUEST_TX_DURATION": sinceStartOperator(func(t *telemetry.Timing) telemetry.RelativeTime {
		return t.UpstreamLastTx
	}),
	"RESPONSE_DURATION": sinceStartOperator(func(t *telemetry.Timing) telemetry.RelativeTime {
		return t.UpstreamFirstRx
	}),
	"RESPONSE_TX_DURATION": newMillisecondsLogOperator(func(r *record) telemetry.Millis {
		return r.Timing.DownstreamLastTx.After(r.Timing.UpstreamFirstRx)
	}),
	"ROUNDTRIP_DURATION":    absentOperator,     // HTTP/3 only, as in Envoy
	"BYTES_RETRANSMITTED":   appendConstantZero, // HTTP/3 only, as in Envoy
	"PACKETS_RETRANSMITTED": appendConstantZero,
	"DOWNSTREAM_CX_RTT":     absentOperator, // HTTP/3 only, as in Envoy
	// This applies only to TCP sessions on a TLS listener, which a waypoint
	// does not have.
	"DOWNSTREAM_HANDSHAKE_DURATION":           absentOperator,
	"UPSTREAM_CONNECTION_POOL_READY_DURATION": newMillisecondsLogOperator((*record).PoolReady),
	"CONNECTION_ID":                           numberOperator(func(r *record) uint64 { return r.ConnectionID }),
	"STREAM_ID":                               streamIDOperator,
	"UNIQUE_ID":                               appendUniqueID,
	"ACCESS_LOG_TYPE":                         appendAccessLogType,
	"CUSTOM_FLAGS":                            appendEmpty, // no filter sets custom flags
	"ROUTE_RESOLUTION_COUNT":                  numberOperator(func(r *record) uint64 { return uint64(r.Routings) }),
	"UPSTREAM_CONNECTION_ID":                  appendUpstreamConnID,
	"UPSTREAM_CONNECTION_IDS_ATTEMPTED":       appendUpstreamConnIDs,
	"LOCAL_REPLY_BODY":                        appendLocalReplyBody,
	"VIRTUAL_CLUSTER_NAME":                    absentOperator, // istiod configures none

	"UPSTREAM_TRANSPORT_FAILURE_REASON": withWhitespaceAsUnderscores(func(r *record) string {
		return r.UpstreamTransportFailureReason
	}),
	"RESPONSE_FLAGS": func(dst []byte, r *record) ([]byte, valueKind) {
		return r.Flags.Append(dst), kindString
	},
	"RESPONSE_FLAGS_LONG": func(dst []byte, r *record) ([]byte, valueKind) {
		return r.Flags.AppendLong(dst), kindString
	},

	"UPSTREAM_WIRE_BYTES_RECEIVED":   numberOperator(func(r *record) uint64 { return r.UpstreamWireBytesReceived }),
	"UPSTREAM_WIRE_BYTES_SENT":       numberOperator(func(r *record) uint64 { return r.UpstreamWireBytesSent }),
	"DOWNSTREAM_WIRE_BYTES_RECEIVED": numberOperator(func(r *record) uint64 { return r.WireBytesReceived }),
	"DOWNSTREAM_WIRE_BYTES_SENT":     numberOperator(func(r *record) uint64 { return r.WireBytesSent }),
	"UPSTREAM_REQUEST_ATTEMPT_COUNT": numberOperator(func(r *record) uint64 { return uint64(r.Attempts) }),

	"REQUEST_HEADERS_BYTES": numberOperator(func(r *record) uint64 {
		return uint64(telemetry.HeaderSize(r.RequestHeaders))
	}),
	"RESPONSE_HEADERS_BYTES": numberOperator(func(r *record) uint64 {
		return uint64(telemetry.HeaderSize(r.ResponseHeaders))
	}),
	"RESPONSE_TRAILERS_BYTES": numberOperator(func(r *record) uint64 {
		return uint64(telemetry.HeaderSize(r.ResponseTrailers))
	}),
	"DOWNSTREAM_HEADER_BYTES_RECEIVED":              numberOperator(headerBytesReceived),
	"DOWNSTREAM_HEADER_BYTES_SENT":                  numberOperator(headerBytesSent),
	"DOWNSTREAM_DECOMPRESSED_HEADER_BYTES_RECEIVED": numberOperator(headerBytesReceived),
	"DOWNSTREAM_DECOMPRESSED_HEADER_BYTES_SENT":     numberOperator(headerBytesSent),
	"UPSTREAM_HEADER_BYTES_RECEIVED":                numberOperator(upstreamHeaderBytesReceived),
	"UPSTREAM_HEADER_BYTES_SENT":                    numberOperator(upstreamHeaderBytesSent),
	"UPSTREAM_DECOMPRESSED_HEADER_BYTES_RECEIVED":   numberOperator(upstreamHeaderBytesReceived),
	"UPSTREAM_DECOMPRESSED_HEADER_BYTES_SENT":       numberOperator(upstreamHeaderBytesSent),

	"DOWNSTREAM_DETECTED_CLOSE_TYPE": connectionCloseTypeOperator(func(r *record) bool { return r.Protocol != "" }),
	"UPSTREAM_DETECTED_CLOSE_TYPE":   connectionCloseTypeOperator(func(r *record) bool { return r.UpstreamHost != "" }),

	"UPSTREAM_HOST_NAME_WITHOUT_PORT":            appendHostWithoutPort,
	"UPSTREAM_HOSTS_ATTEMPTED":                   attemptedHostsOperator(formatAddressAsIs),
	"UPSTREAM_HOSTS_ATTEMPTED_WITHOUT_PORT":      attemptedHostsOperator(stripIPPort),
	"UPSTREAM_HOST_NAMES_ATTEMPTED":              attemptedHostsOperator(formatAddressAsIs),
	"UPSTREAM_HOST_NAMES_ATTEMPTED_WITHOUT_PORT": attemptedHostsOperator(stripPort),
	"UPSTREAM_REMOTE_ADDRESS_ENDPOINT_ID":        appendEndpointID,

	"DOWNSTREAM_LOCAL_ADDRESS":  addressOperator(addressWithPort, downstreamLocalAddr),
	"DOWNSTREAM_LOCAL_PORT":     addressOperator(addressPortOnly, downstreamLocalAddr),
	"DOWNSTREAM_REMOTE_ADDRESS": addressOperator(addressWithPort, downstreamRemoteAddr),
	"DOWNSTREAM_REMOTE_PORT":    addressOperator(addressPortOnly, downstreamRemoteAddr),
	// Inside a tunnel, Envoy prints envoy://internal_client_address/ and
	// envoy://main_internal/ for these operators, which is not useful.
	"DOWNSTREAM_DIRECT_REMOTE_ADDRESS": addressOperator(addressWithPort, downstreamDirectRemoteAddr),
	"DOWNSTREAM_DIRECT_REMOTE_PORT":    addressOperator(addressPortOnly, downstreamDirectRemoteAddr),
	"DOWNSTREAM_DIRECT_LOCAL_ADDRESS":  addressOperator(addressWithPort, downstreamLocalAddr),
	"DOWNSTREAM_DIRECT_LOCAL_PORT":     addressOperator(addressPortOnly, downstreamLocalAddr),
	// Downstream addresses are always IP addresses, which have no endpoint ID.
	"DOWNSTREAM_LOCAL_ADDRESS_ENDPOINT_ID":        appendEmpty,
	"DOWNSTREAM_DIRECT_LOCAL_ADDRESS_ENDPOINT_ID": appendEmpty,

	// The connection inside a tunnel has no TLS, so Envoy prints "-" for all of
	// these operators. This proxy prints the identities of the HBONE
	// connection, because those are the ones that users of the operators want.
	"DOWNSTREAM_PEER_URI_SAN": peerURISANOperator(),

	"DOWNSTREAM_TLS_VERSION":                 downstreamTLSOperator((*telemetry.TLS).Version),
	"DOWNSTREAM_TLS_CIPHER":                  downstreamTLSOperator(tlsCipherName),
	"DOWNSTREAM_TLS_GROUP":                   downstreamTLSOperator(tlsGroupName),
	"DOWNSTREAM_TLS_SESSION_ID":              absentOperator, // TLS 1.3 has no session IDs
	"DOWNSTREAM_PEER_SUBJECT":                peerCertOperator(certSubject),
	"DOWNSTREAM_PEER_ISSUER":                 peerCertOperator(certIssuer),
	"DOWNSTREAM_PEER_SERIAL":                 peerCertOperator(certSerial),
	"DOWNSTREAM_PEER_DNS_SAN":                peerCertOperator(certDNSSANs),
	"DOWNSTREAM_PEER_IP_SAN":                 peerCertOperator(certIPSANs),
	"DOWNSTREAM_PEER_EMAIL_SAN":              peerCertOperator(certEmailSANs),
	"DOWNSTREAM_PEER_CERT":                   peerCertOperator(telemetry.PEMText),
	"DOWNSTREAM_PEER_FINGERPRINT_256":        peerCertOperator(telemetry.SHA256Text),
	"DOWNSTREAM_PEER_FINGERPRINT_1":          peerCertOperator(telemetry.SHA1Text),
	"DOWNSTREAM_PEER_CHAIN_FINGERPRINTS_256": peerChainOperator(telemetry.SHA256Text),
	"DOWNSTREAM_PEER_CHAIN_FINGERPRINTS_1":   peerChainOperator(telemetry.SHA1Text),
	"DOWNSTREAM_PEER_CHAIN_SERIALS":          peerChainOperator(certSerial),
	"DOWNSTREAM_PEER_ISSUER_FINGERPRINT_256": issuerCertOperator(telemetry.SHA256Text),
	"DOWNSTREAM_PEER_ISSUER_SERIAL":          issuerCertOperator(certSerial),

	"UPSTREAM_SERVER_NAME":    upstreamTLSOperator(func(t *telemetry.TLS) string { return t.State.ServerName }),
	"UPSTREAM_TLS_VERSION":    upstreamTLSOperator((*telemetry.TLS).Version),
	"UPSTREAM_TLS_CIPHER":     upstreamTLSOperator(tlsCipherName),
	"UPSTREAM_TLS_GROUP":      upstreamTLSOperator(tlsGroupName),
	"UPSTREAM_TLS_SESSION_ID": absentOperator, // TLS 1.3 has no session IDs
	"UPSTREAM_PEER_SUBJECT":   upstreamCertOperator(certSubject),
	"UPSTREAM_PEER_ISSUER":    upstreamCertOperator(certIssuer),
	"UPSTREAM_PEER_CERT":      upstreamCertOperator(telemetry.PEMText),
	"UPSTREAM_PEER_URI_SAN": upstreamCertOperator(func(c *x509.Certificate) string {
		return joinWithCommas(c.URIs, (*url.URL).String)
	}),
	"UPSTREAM_PEER_DNS_SAN": upstreamCertOperator(certDNSSANs),
	"UPSTREAM_PEER_IP_SAN":  upstreamCertOperator(certIPSANs),
}

// connectionCloseTypeOperator returns an access log operator for the type of
// connection close. The operator prints "Normal" if hasValue returns true for
// the request, and has no value otherwise.
//
// It never prints other types, such as a reset, because they are not known when
// the log line is written. After an HTTP request, the connections are still
// open. After a TCP session, the proxy closes the upstream connection itself
// and does not know how the client closed its side.
func connectionCloseTypeOperator(hasValue func(*record) bool) operator {
	return func(dst []byte, r *record) ([]byte, valueKind) {
		if !hasValue(r) {
			return dst, kindAbsent
		}
		return append(dst, "Normal"...), kindString
	}
}

func headerBytesReceived(r *record) uint64         { return r.HeaderBytesReceived }
func headerBytesSent(r *record) uint64             { return r.HeaderBytesSent }
func upstreamHeaderBytesReceived(r *record) uint64 { return r.UpstreamHeaderBytesReceived }
func upstreamHeaderBytesSent(r *record) uint64     { return r.UpstreamHeaderBytesSent }

// operatorBuilders maps each command that requires or accepts an argument to
// the function that compiles it.
var operatorBuilders = map[string]func(formatToken, Options) (operator, error){
	"PATH":                  compilePath,
	"RESPONSE_CODE_DETAILS": compileResponseCodeDetails,
	"GRPC_STATUS":           compileGRPCStatus,
	"GRPC_STATUS_NUMBER": func(p formatToken, o Options) (operator, error) {
		p.arg = "NUMBER"
		p.hasArg = true
		return compileGRPCStatus(p, o)
	},
	"XFCC_VALUE":                          compileXFCCValue,
	"START_TIME":                          newTimeOperatorCompiler(false, startTime),
	"START_TIME_LOCAL":                    newTimeOperatorCompiler(true, startTime),
	"EMIT_TIME":                           newTimeOperatorCompiler(false, logEmitTime),
	"EMIT_TIME_LOCAL":                     newTimeOperatorCompiler(true, logEmitTime),
	"COMMON_DURATION":                     compileCommonDuration,
	"QUERY_PARAMS":                        compileQueryParams,
	"REQUESTED_SERVER_NAME":               compileRequestedServerName,
	"DOWNSTREAM_PEER_CERT_V_START":        certValidityOperatorBuilder(downstreamConnTLS, certNotBefore),
	"DOWNSTREAM_PEER_CERT_V_END":          certValidityOperatorBuilder(downstreamConnTLS, certNotAfter),
	"UPSTREAM_PEER_CERT_V_START":          certValidityOperatorBuilder(upstreamConnTLS, certNotBefore),
	"UPSTREAM_PEER_CERT_V_END":            certValidityOperatorBuilder(upstreamConnTLS, certNotAfter),
	"UPSTREAM_LOCAL_ADDRESS_WITHOUT_PORT": newIPOperatorCompiler(upstreamLocalAddr, upstreamLocalInternalAddr),
	"UPSTREAM_REMOTE_ADDRESS_WITHOUT_PORT": newIPOperatorCompiler(upstreamRemoteAddr,
		upstreamRemoteInternalAddr),
	"DOWNSTREAM_LOCAL_ADDRESS_WITHOUT_PORT":        newIPOperatorCompiler(downstreamLocalAddr, noEnvoyInternalAddress),
	"DOWNSTREAM_DIRECT_LOCAL_ADDRESS_WITHOUT_PORT": newIPOperatorCompiler(downstreamLocalAddr, noEnvoyInternalAddress),
	"DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT":       newIPOperatorCompiler(downstreamRemoteAddr, noEnvoyInternalAddress),
	"DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT": newIPOperatorCompiler(downstreamDirectRemoteAddr,
		noEnvoyInternalAddress),
	"HOSTNAME": func(p formatToken, o Options) (operator, error) {
		if p.hasArg {
			return nil, errors.New("does not accept an argument")
		}
		return stringOperator(func(*record) string { return o.Hostname }), nil
	},
	"DYNAMIC_METADATA": func(p formatToken, o Options) (operator, error) {
		return compileMetadataPath(telemetry.MetadataRequest, p.arg, o)
	},
	"CLUSTER_METADATA": func(p formatToken, o Options) (operator, error) {
		return compileMetadataPath(telemetry.MetadataCluster, p.arg, o)
	},
	"UPSTREAM_METADATA": func(p formatToken, o Options) (operator, error) {
		return compileMetadataPath(telemetry.MetadataUpstreamHost, p.arg, o)
	},
	"METADATA": compileMetadata,
	"CEL":      func(p formatToken, o Options) (operator, error) { return compileCEL(p, o, false) },
	// This is the filter state of upstream connections. Envoy provides it only
	// in the router's upstream log.
	"UPSTREAM_FILTER_STATE": func(p formatToken, o Options) (operator, error) {
		_, err := compileFilterState(p, o)
		return absentOperator, err
	},
}

// unsupportedCommands is the set of Envoy 1.40 operators that this package does
// not implement.
var unsupportedCommands = func() map[string]bool {
	m := map[string]bool{}
	for _, name := range strings.Fields(`
		ROUTE_RESOLUTION_TIME_US FILE_CONTENT SECRET TLS_JA3_FINGERPRINT TLS_JA4_FINGERPRINT
		DOWNSTREAM_TRANSPORT_FAILURE_REASON DOWNSTREAM_LOCAL_CLOSE_REASON UPSTREAM_LOCAL_CLOSE_REASON
		DOWNSTREAM_PEER_OTHERNAME_SAN DOWNSTREAM_LOCAL_OTHERNAME_SAN DOWNSTREAM_LOCAL_SUBJECT DOWNSTREAM_LOCAL_DNS_SAN
		DOWNSTREAM_LOCAL_IP_SAN DOWNSTREAM_LOCAL_EMAIL_SAN
		UPSTREAM_LOCAL_URI_SAN UPSTREAM_LOCAL_DNS_SAN UPSTREAM_LOCAL_IP_SAN`) {
		m[name] = true
	}
	return m
}()

func compileEnvironment(p formatToken, o Options) (compiledCommand, error) {
	if p.arg == "" {
		return compiledCommand{}, errors.New("requires a variable name: ENVIRONMENT(NAME)")
	}
	// Envoy prints "-" for an unset variable, even in JSON and with
	// omit_empty_values.
	op := constantOperator("-")
	if o.Env != nil {
		if v, ok := o.Env(p.arg); ok {
			// The environment is constant for the life of the process, so it is
			// read only once.
			op = truncateOperator(constantOperator(v), p.maxOutputLength, false)
		}
	}
	return compiledCommand{textOperator: op, appendJSONValue: op}, nil
}

func appendUpstreamConnID(dst []byte, r *record) ([]byte, valueKind) {
	if r.Link == nil {
		return append(dst, '0'), kindRawJSON
	}
	return strconv.AppendUint(dst, r.Link.ID, 10), kindRawJSON
}

func appendUpstreamConnIDs(dst []byte, r *record) ([]byte, valueKind) {
	dst = append(dst, r.EarlierLinks...)
	if r.Link != nil {
		return strconv.AppendUint(dst, r.Link.ID, 10), kindString
	}
	if r.EarlierLinks == "" {
		return dst, kindAbsent
	}
	return dst[:len(dst)-1], kindString
}

func compilePath(p formatToken, _ Options) (operator, error) {
	query, source, _ := strings.Cut(p.arg, ":")
	source, _, _ = strings.Cut(source, ":") // Envoy ignores the rest
	query = cmp.Or(query, "WQ")
	source = cmp.Or(source, "ORIG_OR_PATH")
	if query != "WQ" && query != "NQ" {
		return nil, fmt.Errorf("invalid argument %q: expected WQ or NQ", query)
	}
	var name, alt string
	switch source {
	case "ORIG":
		name = "x-envoy-original-path"
	case "PATH":
		name = ":path"
	case "ORIG_OR_PATH":
		name = "x-envoy-original-path"
		alt = ":path"
	default:
		return nil, fmt.Errorf("invalid argument %q: expected ORIG, PATH or ORIG_OR_PATH", source)
	}
	return func(dst []byte, r *record) ([]byte, valueKind) {
		v, ok := r.RequestHeader(name)
		if alt != "" && (!ok || r.IgnoresOriginalPath) {
			v, ok = r.RequestHeader(alt)
		}
		if !ok {
			return dst, kindAbsent
		}
		if query == "NQ" {
			v, _, _ = strings.Cut(v, "?")
		}
		return append(dst, v...), kindString
	}, nil
}

// compileResponseCodeDetails compiles %RESPONSE_CODE_DETAILS%. Whitespace is
// replaced with underscores unless the argument is ALLOW_WHITESPACES. Any other
// argument is ignored, as in Envoy.
func compileResponseCodeDetails(p formatToken, _ Options) (operator, error) {
	getValue := func(r *record) string { return r.ResponseCodeDetails }
	if p.arg == "ALLOW_WHITESPACES" {
		return stringOperator(getValue), nil
	}
	return withWhitespaceAsUnderscores(getValue), nil
}

// grpcStatusNames holds the CAMEL_STRING and SNAKE_STRING names that
// %GRPC_STATUS% prints, indexed by gRPC status code.
var grpcStatusNames = [...]struct{ camel, snake string }{
	{"OK", "OK"}, {"Canceled", "CANCELLED"}, {"Unknown", "UNKNOWN"}, {"InvalidArgument", "INVALID_ARGUMENT"},
	{"DeadlineExceeded", "DEADLINE_EXCEEDED"}, {"NotFound", "NOT_FOUND"}, {"AlreadyExists", "ALREADY_EXISTS"},
	{"PermissionDenied", "PERMISSION_DENIED"}, {"ResourceExhausted", "RESOURCE_EXHAUSTED"},
	{"FailedPrecondition", "FAILED_PRECONDITION"}, {"Aborted", "ABORTED"}, {"OutOfRange", "OUT_OF_RANGE"},
	{"Unimplemented", "UNIMPLEMENTED"}, {"Internal", "INTERNAL"}, {"Unavailable", "UNAVAILABLE"},
	{"DataLoss", "DATA_LOSS"}, {"Unauthenticated", "UNAUTHENTICATED"},
}

func compileGRPCStatus(p formatToken, _ Options) (operator, error) {
	form := p.arg
	switch form {
	case "":
		form = "CAMEL_STRING"
	case "CAMEL_STRING", "SNAKE_STRING", "NUMBER":
	default:
		return nil, fmt.Errorf("invalid argument %q: expected CAMEL_STRING, SNAKE_STRING or NUMBER", form)
	}
	return func(dst []byte, r *record) ([]byte, valueKind) {
		code, ok := r.GRPCCode()
		switch {
		case !ok || !r.GRPC:
			return dst, kindAbsent
		case form == "NUMBER":
			return strconv.AppendInt(dst, int64(code), 10), kindRawJSON
		case code < 0 || code >= len(grpcStatusNames):
			// No name; Envoy prints the number.
			return strconv.AppendInt(dst, int64(code), 10), kindString
		case form == "SNAKE_STRING":
			return append(dst, grpcStatusNames[code].snake...), kindString
		}
		return append(dst, grpcStatusNames[code].camel...), kindString
	}, nil
}
