package format

import (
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

// built is the operator of one command, for the two places where it may stand.
type built struct {
	text operator // in text, and in JSON beside other text
	json operator // alone in a JSON value
	has  value    // what text prints, of a command that prints a value as it is; else nil
}

// value is a text that a record has, or that is not there. Most of a log's line is made of these.
type value func(*record) (text string, ok bool)

func (v value) operator(dst []byte, r *record) ([]byte, kind) {
	s, ok := v(r)
	if !ok {
		return dst, absent
	}
	return append(dst, s...), text
}

func (v value) built(max int) built {
	b := built{text: limit(v.operator, max, false), json: limit(v.operator, max, true)}
	if max < 0 {
		b.has = v
	}
	return b
}

// twofold are the operators that print something else in text than alone in a JSON value. They see to their length themselves.
var twofold = map[string]func(part, Options) (built, error){
	"UPSTREAM_LOCAL_PORT":  upstreamPort(upstreamLocal, upstreamLocalInternal),
	"UPSTREAM_REMOTE_PORT": upstreamPort(upstreamRemote, upstreamInternal),
	"ENVIRONMENT":          environment,
	"QUERY_PARAM":          queryParam,
	"FILTER_STATE": func(p part, o Options) (built, error) {
		op, err := filterStateOperator(p, o)
		if err == nil && (p.arg == telemetry.GRPCStatsKey || p.arg == telemetry.GRPCStatsKey+":TYPED") {
			return built{text: limit(grpcStats("requestMessageCount", "responseMessageCount"), p.max, false),
				json: grpcStats("request_message_count", "response_message_count")}, nil
		}
		return built{text: limit(op, p.max, false), json: limit(op, p.max, true)}, err
	},
	"TYPED_CEL": func(p part, o Options) (built, error) {
		plain, err := celOperator(p, o, false)
		if err != nil {
			return built{}, err
		}
		o.Report = func(string) {} // the same notes again
		typed, err := celOperator(p, o, true)
		return built{text: limit(plain, p.max, false), json: limit(typed, p.max, true)}, err
	},
}

// build makes the operator of one command.
func build(p part, o Options) (built, error) {
	var op operator
	if b := twofold[p.command]; b != nil {
		return b(p, o)
	}
	if headerOf := headerCommands[p.command]; headerOf != nil {
		v, err := header(p, func(name string) value { return headerOf(name, o.finder(name)) })
		if err != nil {
			return built{}, err
		}
		return v.built(p.max), nil
	}
	if v := fields[p.command]; v != nil {
		if p.hasArg {
			return built{}, errors.New("does not accept an argument")
		}
		return v.built(p.max), nil
	}
	if plain, ok := plainOperators[p.command]; ok {
		if p.hasArg {
			return built{}, errors.New("does not accept an argument")
		}
		op = plain
	} else if p.command == "COALESCE" { // not in the table, which it reads
		var err error
		if op, err = coalesce(p, o); err != nil {
			return built{}, err
		}
	} else if newOperator, ok := argumentOperators[p.command]; ok {
		var err error
		if op, err = newOperator(p, o); err != nil {
			return built{}, err
		}
	} else if o.Report != nil && envoyOnly[p.command] {
		o.Report("%" + p.command + "% is not supported and prints nothing")
		op = nothing
	} else {
		return built{}, fmt.Errorf("%s is unknown or not supported; remove it from the format", p.command)
	}
	return built{text: limit(op, p.max, false), json: limit(op, p.max, true)}, nil
}

// Operators are the names of all operators, sorted, those that print nothing here included.
func Operators() []string {
	all := []string{"COALESCE"}
	for _, names := range []iter.Seq[string]{maps.Keys(twofold), maps.Keys(headerCommands), maps.Keys(fields), maps.Keys(plainOperators), maps.Keys(argumentOperators), maps.Keys(envoyOnly)} {
		all = slices.AppendSeq(all, names)
	}
	slices.Sort(all)
	return all
}

// limit cuts an operator's output to max bytes (:LENGTH); in JSON text alone is cut.
func limit(op operator, max int, json bool) operator {
	if max < 0 {
		return op
	}
	return func(dst []byte, r *record) ([]byte, kind) {
		start := len(dst)
		dst, k := op(dst, r)
		if len(dst)-start > max && (k == text || !json) {
			dst, k = dst[:start+max], text
		}
		return dst, k
	}
}

// str makes an operator of a text field; empty is absent.
func str(get func(*record) string) operator {
	return func(dst []byte, r *record) ([]byte, kind) {
		s := get(r)
		if s == "" {
			return dst, absent
		}
		return append(dst, s...), text
	}
}

// underscored is str with blanks replaced, so that a reason stays one field of a text log.
func underscored(get func(*record) string) operator {
	return func(dst []byte, r *record) ([]byte, kind) {
		s := get(r)
		if s == "" {
			return dst, absent
		}
		start := len(dst)
		dst = append(dst, s...)
		for i, c := range dst[start:] {
			switch c {
			case ' ', '\t', '\n', '\v', '\f', '\r':
				dst[start+i] = '_'
			}
		}
		return dst, text
	}
}

func number(get func(*record) uint64) operator {
	return func(dst []byte, r *record) ([]byte, kind) { return appendUint(dst, get(r)), literal }
}

// appendUint is [strconv.AppendUint], quicker for what most counts and codes are: three digits at most.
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

// fields are the commands without an argument whose value is a text in the record; empty is absent.
var fields = map[string]value{
	"PROTOCOL":                       func(r *record) (string, bool) { return present(string(r.Protocol)) },
	"UPSTREAM_PROTOCOL":              func(r *record) (string, bool) { return present(string(r.UpstreamProtocol)) },
	"TRACE_ID":                       func(r *record) (string, bool) { return present(r.TraceID) },
	"ROUTE_NAME":                     func(r *record) (string, bool) { return present(r.RouteName) },
	"SPAN_ID":                        func(r *record) (string, bool) { return present(r.SpanID) },
	"LISTENER_NAME":                  func(r *record) (string, bool) { return present(r.Listener) },
	"FILTER_CHAIN_NAME":              func(r *record) (string, bool) { return present(r.FilterChain) },
	"CONNECTION_TERMINATION_DETAILS": func(r *record) (string, bool) { return present(r.ConnectionTerminationDetails) },
	"UPSTREAM_HOST":                  func(r *record) (string, bool) { return present(r.UpstreamHost) },
	"UPSTREAM_HOST_NAME":             func(r *record) (string, bool) { return present(r.UpstreamHost) },
	"UPSTREAM_CLUSTER_RAW":           func(r *record) (string, bool) { return present(r.UpstreamCluster) },
	"UPSTREAM_CLUSTER":               func(r *record) (string, bool) { return present(orElse(r.UpstreamClusterAlt, r.UpstreamCluster)) },
	"UPSTREAM_LOCAL_ADDRESS":         func(r *record) (string, bool) { return present(r.UpstreamLocal()) },
	"UPSTREAM_REMOTE_ADDRESS":        func(r *record) (string, bool) { return present(r.UpstreamRemote()) },
	"DOWNSTREAM_LOCAL_URI_SAN":       func(r *record) (string, bool) { return present(r.LocalPrincipal) },
}

func present(s string) (string, bool) { return s, s != "" }

// plainOperators are the other commands without an argument.
var plainOperators = map[string]operator{
	"RESPONSE_CODE":                           number(func(r *record) uint64 { return uint64(r.ResponseCode) }),
	"BYTES_RECEIVED":                          number(func(r *record) uint64 { return r.BytesReceived }),
	"BYTES_SENT":                              number(func(r *record) uint64 { return r.BytesSent }),
	"DURATION":                                millis(func(r *record) telemetry.Millis { return r.Duration }),
	"REQUEST_DURATION":                        since(func(t *telemetry.Timing) telemetry.Moment { return t.DownstreamLastRx }),
	"REQUEST_TX_DURATION":                     since(func(t *telemetry.Timing) telemetry.Moment { return t.UpstreamLastTx }),
	"RESPONSE_DURATION":                       since(func(t *telemetry.Timing) telemetry.Moment { return t.UpstreamFirstRx }),
	"RESPONSE_TX_DURATION":                    millis(func(r *record) telemetry.Millis { return r.Timing.DownstreamLastTx.After(r.Timing.UpstreamFirstRx) }),
	"ROUNDTRIP_DURATION":                      nothing, // HTTP/3 only, in Envoy too
	"BYTES_RETRANSMITTED":                     zero,    // likewise
	"PACKETS_RETRANSMITTED":                   zero,
	"DOWNSTREAM_CX_RTT":                       nothing, // likewise
	"DOWNSTREAM_HANDSHAKE_DURATION":           nothing, // of TCP sessions on a TLS listener, which a waypoint has not
	"UPSTREAM_CONNECTION_POOL_READY_DURATION": millis((*record).PoolReady),
	"CONNECTION_ID":                           number(func(r *record) uint64 { return r.ConnectionID }),
	"STREAM_ID":                               streamID,
	"UNIQUE_ID":                               uniqueID,
	"ACCESS_LOG_TYPE":                         logType,
	"CUSTOM_FLAGS":                            empty, // no filter sets any
	"ROUTE_RESOLUTION_COUNT":                  number(func(r *record) uint64 { return uint64(r.Routings) }),
	"UPSTREAM_CONNECTION_ID":                  linkID,
	"UPSTREAM_CONNECTION_IDS_ATTEMPTED":       linkIDs,
	"LOCAL_REPLY_BODY":                        localReply,
	"VIRTUAL_CLUSTER_NAME":                    nothing, // istiod makes none

	"UPSTREAM_TRANSPORT_FAILURE_REASON": underscored(func(r *record) string { return r.UpstreamTransportFailureReason }),
	"RESPONSE_FLAGS":                    func(dst []byte, r *record) ([]byte, kind) { return r.Flags.Append(dst), text },
	"RESPONSE_FLAGS_LONG":               func(dst []byte, r *record) ([]byte, kind) { return r.Flags.AppendLong(dst), text },

	"UPSTREAM_WIRE_BYTES_RECEIVED":   number(func(r *record) uint64 { return r.UpstreamWireBytesReceived }),
	"UPSTREAM_WIRE_BYTES_SENT":       number(func(r *record) uint64 { return r.UpstreamWireBytesSent }),
	"DOWNSTREAM_WIRE_BYTES_RECEIVED": number(func(r *record) uint64 { return r.WireBytesReceived }),
	"DOWNSTREAM_WIRE_BYTES_SENT":     number(func(r *record) uint64 { return r.WireBytesSent }),
	"UPSTREAM_REQUEST_ATTEMPT_COUNT": number(func(r *record) uint64 { return uint64(r.Attempts) }),

	"REQUEST_HEADERS_BYTES":                         number(func(r *record) uint64 { return uint64(telemetry.HeaderSize(r.RequestHeaders)) }),
	"RESPONSE_HEADERS_BYTES":                        number(func(r *record) uint64 { return uint64(telemetry.HeaderSize(r.ResponseHeaders)) }),
	"RESPONSE_TRAILERS_BYTES":                       number(func(r *record) uint64 { return uint64(telemetry.HeaderSize(r.ResponseTrailers)) }),
	"DOWNSTREAM_HEADER_BYTES_RECEIVED":              number(headerBytesReceived),
	"DOWNSTREAM_HEADER_BYTES_SENT":                  number(headerBytesSent),
	"DOWNSTREAM_DECOMPRESSED_HEADER_BYTES_RECEIVED": number(headerBytesReceived),
	"DOWNSTREAM_DECOMPRESSED_HEADER_BYTES_SENT":     number(headerBytesSent),
	"UPSTREAM_HEADER_BYTES_RECEIVED":                number(upstreamHeaderBytesReceived),
	"UPSTREAM_HEADER_BYTES_SENT":                    number(upstreamHeaderBytesSent),
	"UPSTREAM_DECOMPRESSED_HEADER_BYTES_RECEIVED":   number(upstreamHeaderBytesReceived),
	"UPSTREAM_DECOMPRESSED_HEADER_BYTES_SENT":       number(upstreamHeaderBytesSent),

	"DOWNSTREAM_DETECTED_CLOSE_TYPE": closeType(func(r *record) bool { return r.Protocol != "" }),
	"UPSTREAM_DETECTED_CLOSE_TYPE":   closeType(func(r *record) bool { return r.UpstreamHost != "" }),

	"UPSTREAM_HOST_NAME_WITHOUT_PORT":            hostWithoutPort,
	"UPSTREAM_HOSTS_ATTEMPTED":                   attempted(asIs),
	"UPSTREAM_HOSTS_ATTEMPTED_WITHOUT_PORT":      attempted(ipWithoutPort),
	"UPSTREAM_HOST_NAMES_ATTEMPTED":              attempted(asIs),
	"UPSTREAM_HOST_NAMES_ATTEMPTED_WITHOUT_PORT": attempted(stripPort),
	"UPSTREAM_REMOTE_ADDRESS_ENDPOINT_ID":        endpointID,

	"DOWNSTREAM_LOCAL_ADDRESS":  address(withPort, downstreamLocal),
	"DOWNSTREAM_LOCAL_PORT":     address(onlyPort, downstreamLocal),
	"DOWNSTREAM_REMOTE_ADDRESS": address(withPort, downstreamRemote),
	"DOWNSTREAM_REMOTE_PORT":    address(onlyPort, downstreamRemote),
	// Inside a tunnel Envoy prints envoy://internal_client_address/ and envoy://main_internal/ here, which tells nobody anything.
	"DOWNSTREAM_DIRECT_REMOTE_ADDRESS":            address(withPort, directRemote),
	"DOWNSTREAM_DIRECT_REMOTE_PORT":               address(onlyPort, directRemote),
	"DOWNSTREAM_DIRECT_LOCAL_ADDRESS":             address(withPort, downstreamLocal),
	"DOWNSTREAM_DIRECT_LOCAL_PORT":                address(onlyPort, downstreamLocal),
	"DOWNSTREAM_LOCAL_ADDRESS_ENDPOINT_ID":        empty, // of IP addresses, which these always are
	"DOWNSTREAM_DIRECT_LOCAL_ADDRESS_ENDPOINT_ID": empty,

	// Inside a tunnel there is no TLS of its own: Envoy prints "-" for all of these. The identities are those of the HBONE
	// connection, which is what whoever asks for them wants to see.
	"DOWNSTREAM_PEER_URI_SAN": peerURISAN(),

	"DOWNSTREAM_TLS_VERSION":                 handshake((*telemetry.TLS).Version),
	"DOWNSTREAM_TLS_CIPHER":                  handshake(cipher),
	"DOWNSTREAM_TLS_GROUP":                   handshake(group),
	"DOWNSTREAM_TLS_SESSION_ID":              nothing, // TLS 1.3 has none
	"DOWNSTREAM_PEER_SUBJECT":                ofPeer(subject),
	"DOWNSTREAM_PEER_ISSUER":                 ofPeer(issuer),
	"DOWNSTREAM_PEER_SERIAL":                 ofPeer(serial),
	"DOWNSTREAM_PEER_DNS_SAN":                ofPeer(dns),
	"DOWNSTREAM_PEER_IP_SAN":                 ofPeer(ips),
	"DOWNSTREAM_PEER_EMAIL_SAN":              ofPeer(emails),
	"DOWNSTREAM_PEER_CERT":                   ofPeer(telemetry.PEMText),
	"DOWNSTREAM_PEER_FINGERPRINT_256":        ofPeer(telemetry.SHA256Text),
	"DOWNSTREAM_PEER_FINGERPRINT_1":          ofPeer(telemetry.SHA1Text),
	"DOWNSTREAM_PEER_CHAIN_FINGERPRINTS_256": ofChain(telemetry.SHA256Text),
	"DOWNSTREAM_PEER_CHAIN_FINGERPRINTS_1":   ofChain(telemetry.SHA1Text),
	"DOWNSTREAM_PEER_CHAIN_SERIALS":          ofChain(serial),
	"DOWNSTREAM_PEER_ISSUER_FINGERPRINT_256": ofIssuer(telemetry.SHA256Text),
	"DOWNSTREAM_PEER_ISSUER_SERIAL":          ofIssuer(serial),

	"UPSTREAM_SERVER_NAME":    upstreamTLS(func(t *telemetry.TLS) string { return t.State.ServerName }),
	"UPSTREAM_TLS_VERSION":    upstreamTLS((*telemetry.TLS).Version),
	"UPSTREAM_TLS_CIPHER":     upstreamTLS(cipher),
	"UPSTREAM_TLS_GROUP":      upstreamTLS(group),
	"UPSTREAM_TLS_SESSION_ID": nothing, // TLS 1.3 has none
	"UPSTREAM_PEER_SUBJECT":   ofUpstreamPeer(subject),
	"UPSTREAM_PEER_ISSUER":    ofUpstreamPeer(issuer),
	"UPSTREAM_PEER_CERT":      ofUpstreamPeer(telemetry.PEMText),
	"UPSTREAM_PEER_URI_SAN":   ofUpstreamPeer(func(c *x509.Certificate) string { return joined(c.URIs, (*url.URL).String) }),
	"UPSTREAM_PEER_DNS_SAN":   ofUpstreamPeer(dns),
	"UPSTREAM_PEER_IP_SAN":    ofUpstreamPeer(ips),
}

// closeType is how a connection ended. Of a request it is "Normal", since its line is written while the connections go on, and so is that
// of a session to its endpoint, which the proxy ends. How a session's client ended is not known.
func closeType(there func(*record) bool) operator {
	return func(dst []byte, r *record) ([]byte, kind) {
		if !there(r) {
			return dst, absent
		}
		return append(dst, "Normal"...), text
	}
}

func headerBytesReceived(r *record) uint64         { return r.HeaderBytesReceived }
func headerBytesSent(r *record) uint64             { return r.HeaderBytesSent }
func upstreamHeaderBytesReceived(r *record) uint64 { return r.UpstreamHeaderBytesReceived }
func upstreamHeaderBytesSent(r *record) uint64     { return r.UpstreamHeaderBytesSent }

// argumentOperators are the commands that need an argument, or may have one.
var argumentOperators = map[string]func(part, Options) (operator, error){
	"PATH":                  pathOperator,
	"RESPONSE_CODE_DETAILS": detailsOperator,
	"GRPC_STATUS":           grpcStatusOperator,
	"GRPC_STATUS_NUMBER": func(p part, o Options) (operator, error) {
		p.arg, p.hasArg = "NUMBER", true
		return grpcStatusOperator(p, o)
	},
	"XFCC_VALUE":                                    clientCert,
	"START_TIME":                                    timeOperator(false, started),
	"START_TIME_LOCAL":                              timeOperator(true, started),
	"EMIT_TIME":                                     timeOperator(false, now),
	"EMIT_TIME_LOCAL":                               timeOperator(true, now),
	"COMMON_DURATION":                               commonDuration,
	"QUERY_PARAMS":                                  queryParams,
	"REQUESTED_SERVER_NAME":                         serverName,
	"DOWNSTREAM_PEER_CERT_V_START":                  validity(downstreamTLS, notBefore),
	"DOWNSTREAM_PEER_CERT_V_END":                    validity(downstreamTLS, notAfter),
	"UPSTREAM_PEER_CERT_V_START":                    validity(linkTLS, notBefore),
	"UPSTREAM_PEER_CERT_V_END":                      validity(linkTLS, notAfter),
	"UPSTREAM_LOCAL_ADDRESS_WITHOUT_PORT":           masked(upstreamLocal, upstreamLocalInternal),
	"UPSTREAM_REMOTE_ADDRESS_WITHOUT_PORT":          masked(upstreamRemote, upstreamInternal),
	"DOWNSTREAM_LOCAL_ADDRESS_WITHOUT_PORT":         masked(downstreamLocal, noInternal),
	"DOWNSTREAM_DIRECT_LOCAL_ADDRESS_WITHOUT_PORT":  masked(downstreamLocal, noInternal),
	"DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT":        masked(downstreamRemote, noInternal),
	"DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT": masked(directRemote, noInternal),
	"HOSTNAME": func(p part, o Options) (operator, error) {
		if p.hasArg {
			return nil, errors.New("does not accept an argument")
		}
		return str(func(*record) string { return o.Hostname }), nil
	},
	"DYNAMIC_METADATA": func(p part, o Options) (operator, error) {
		return metadataOperator(telemetry.MetadataRequest, p.arg, o)
	},
	"CLUSTER_METADATA": func(p part, o Options) (operator, error) {
		return metadataOperator(telemetry.MetadataCluster, p.arg, o)
	},
	"UPSTREAM_METADATA": func(p part, o Options) (operator, error) {
		return metadataOperator(telemetry.MetadataUpstreamHost, p.arg, o)
	},
	"METADATA": anyMetadataOperator,
	"CEL":      func(p part, o Options) (operator, error) { return celOperator(p, o, false) },
	// Of connections to endpoints; Envoy has it in the router's own log alone.
	"UPSTREAM_FILTER_STATE": func(p part, o Options) (operator, error) {
		_, err := filterStateOperator(p, o)
		return nothing, err
	},
}

// envoyOnly are the operators of Envoy 1.40 that are not built here.
var envoyOnly = func() map[string]bool {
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

func environment(p part, o Options) (built, error) {
	if p.arg == "" {
		return built{}, errors.New("requires a variable name: ENVIRONMENT(NAME)")
	}
	op := constant("-") // Envoy's value of a variable that is not set, in JSON and with omit_empty_values, too
	if o.Env != nil {
		if v, ok := o.Env(p.arg); ok {
			op = limit(constant(v), p.max, false) // constant for the life of the process, so it is read once
		}
	}
	return built{text: op, json: op}, nil
}

func linkID(dst []byte, r *record) ([]byte, kind) {
	if r.Link == nil {
		return append(dst, '0'), literal
	}
	return strconv.AppendUint(dst, r.Link.ID, 10), literal
}

func linkIDs(dst []byte, r *record) ([]byte, kind) {
	dst = append(dst, r.EarlierLinks...)
	if r.Link != nil {
		return strconv.AppendUint(dst, r.Link.ID, 10), text
	}
	if r.EarlierLinks == "" {
		return dst, absent
	}
	return dst[:len(dst)-1], text
}

func orElse(a, b string) string {
	if a != "" {
		return a
	}
	return b
}

func pathOperator(p part, _ Options) (operator, error) {
	query, source, _ := strings.Cut(p.arg, ":")
	source, _, _ = strings.Cut(source, ":") // Envoy passes over the rest
	query, source = orElse(query, "WQ"), orElse(source, "ORIG_OR_PATH")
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
		name, alt = "x-envoy-original-path", ":path"
	default:
		return nil, fmt.Errorf("invalid argument %q: expected ORIG, PATH or ORIG_OR_PATH", source)
	}
	return func(dst []byte, r *record) ([]byte, kind) {
		v, ok := r.RequestHeader(name)
		if !ok && alt != "" {
			v, ok = r.RequestHeader(alt)
		}
		if !ok {
			return dst, absent
		}
		if query == "NQ" {
			v, _, _ = strings.Cut(v, "?")
		}
		return append(dst, v...), text
	}, nil
}

// detailsOperator is %RESPONSE_CODE_DETAILS(ALLOW_WHITESPACES)%; any other argument has no effect, as in Envoy.
func detailsOperator(p part, _ Options) (operator, error) {
	get := func(r *record) string { return r.ResponseCodeDetails }
	if p.arg == "ALLOW_WHITESPACES" {
		return str(get), nil
	}
	return underscored(get), nil
}

// grpcNames are the status names in the three forms that GRPC_STATUS can print.
var grpcNames = [...]struct{ camel, snake string }{
	{"OK", "OK"}, {"Canceled", "CANCELLED"}, {"Unknown", "UNKNOWN"}, {"InvalidArgument", "INVALID_ARGUMENT"},
	{"DeadlineExceeded", "DEADLINE_EXCEEDED"}, {"NotFound", "NOT_FOUND"}, {"AlreadyExists", "ALREADY_EXISTS"},
	{"PermissionDenied", "PERMISSION_DENIED"}, {"ResourceExhausted", "RESOURCE_EXHAUSTED"},
	{"FailedPrecondition", "FAILED_PRECONDITION"}, {"Aborted", "ABORTED"}, {"OutOfRange", "OUT_OF_RANGE"},
	{"Unimplemented", "UNIMPLEMENTED"}, {"Internal", "INTERNAL"}, {"Unavailable", "UNAVAILABLE"},
	{"DataLoss", "DATA_LOSS"}, {"Unauthenticated", "UNAUTHENTICATED"},
}

func grpcStatusOperator(p part, _ Options) (operator, error) {
	form := p.arg
	switch form {
	case "":
		form = "CAMEL_STRING"
	case "CAMEL_STRING", "SNAKE_STRING", "NUMBER":
	default:
		return nil, fmt.Errorf("invalid argument %q: expected CAMEL_STRING, SNAKE_STRING or NUMBER", form)
	}
	return func(dst []byte, r *record) ([]byte, kind) {
		code, ok := r.GRPCCode()
		switch {
		case !ok || !r.GRPC:
			return dst, absent
		case form == "NUMBER":
			return strconv.AppendInt(dst, int64(code), 10), literal
		case code < 0 || code >= len(grpcNames):
			return strconv.AppendInt(dst, int64(code), 10), text // no name; Envoy prints the number
		case form == "SNAKE_STRING":
			return append(dst, grpcNames[code].snake...), text
		}
		return append(dst, grpcNames[code].camel...), text
	}, nil
}
