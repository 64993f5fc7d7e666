package traffic

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// A logField identifies the meaning of a value in a log line.
type logField uint8

const (
	fieldOther logField = iota
	fieldMethod
	fieldPath
	fieldProtocol
	fieldHost
	fieldIdentity
	fieldDirectRemoteAddr
	fieldRemoteAddr
	fieldLocalAddr
	fieldPort
	fieldSNI
	fieldUserAgent
	fieldForwardedFor
	fieldCluster
	fieldStatus
	fieldGRPCStatus
	fieldUpstreamHost
	fieldResponseCodeDetails
)

// isOptional reports whether a format can still be read if f is ignored.
func (f logField) isOptional() bool {
	return f == fieldOther || f == fieldForwardedFor || f == fieldGRPCStatus || f == fieldUpstreamHost
}

// IstioFormat is Istio's default text access log format (EnvoyTextLogFormat in
// pkg/config/mesh). EnvoyFormat is Envoy's default.
const (
	IstioFormat = `[%START_TIME%] "%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %PROTOCOL%" %RESPONSE_CODE% %RESPONSE_FLAGS% %RESPONSE_CODE_DETAILS% ` +
		`%CONNECTION_TERMINATION_DETAILS% "%UPSTREAM_TRANSPORT_FAILURE_REASON%" ` +
		`%BYTES_RECEIVED% %BYTES_SENT% %DURATION% %RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)% ` +
		`"%REQ(X-FORWARDED-FOR)%" "%REQ(USER-AGENT)%" "%REQ(X-REQUEST-ID)%" "%REQ(:AUTHORITY)%" ` +
		`"%UPSTREAM_HOST%" %UPSTREAM_CLUSTER_RAW% %UPSTREAM_LOCAL_ADDRESS% ` +
		`%DOWNSTREAM_LOCAL_ADDRESS% %DOWNSTREAM_REMOTE_ADDRESS% %REQUESTED_SERVER_NAME% %ROUTE_NAME%`
	EnvoyFormat = `[%START_TIME%] "%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% ` +
		`%PROTOCOL%" %RESPONSE_CODE% %RESPONSE_FLAGS% %BYTES_RECEIVED% %BYTES_SENT% ` +
		`%DURATION% %RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)% "%REQ(X-FORWARDED-FOR)%" ` +
		`"%REQ(USER-AGENT)%" "%REQ(X-REQUEST-ID)%" "%REQ(:AUTHORITY)%" "%UPSTREAM_HOST%"`
)

// A TextLogFormat is a parsed text access log format that can be used to parse
// log lines.
type TextLogFormat struct {
	separatorLiterals []string // before each field, and after the last
	fields            []logField
	fieldMaxLengths   []int // Envoy's truncation length; 0 for none
	// untrustedField is the index of the field that holds a client-controlled
	// header and so can contain anything, including quotes. It is -1 if there
	// is no such field.
	untrustedField int
	// lineRegexp parses a line by the syntax of its fields, which is slower
	// than splitting it. It is needed if the separators do not show where the
	// fields end.
	lineRegexp         *regexp.Regexp
	needsRegexpParsing bool // separators are never sufficient
}

// commandOperatorPattern matches an Envoy command operator, or %% for a literal
// percent sign. An operator's argument may contain parentheses and percent
// signs.
var commandOperatorPattern = lazyregexp.New(`%%|%([A-Z][A-Z0-9_]*)(?:\((.*?)\))?(?::(\d+))?%`)

// ParseFormat parses an Envoy access log format string.
func ParseFormat(text string) (*TextLogFormat, error) {
	// Undo the escapes of a quoted YAML string.
	text = strings.TrimSpace(strings.NewReplacer(`\n`, "\n", `\t`, "\t", `\"`, `"`).Replace(text))
	f := &TextLogFormat{untrustedField: -1}
	var forms []string
	at, literal := 0, ""
	for _, m := range commandOperatorPattern().FindAllStringSubmatchIndex(text, -1) {
		literal += text[at:m[0]]
		at = m[1]
		if m[2] < 0 {
			literal += "%"
			continue
		}
		name := text[m[2]:m[3]]
		argument := ""
		limit := 0
		if m[4] >= 0 {
			argument = strings.ToLower(text[m[4]:m[5]])
		}
		if m[6] >= 0 {
			limit, _ = strconv.Atoi(text[m[6]:m[7]]) //nolint:errcheck // an overflowing number is no limit
		}
		if name == "REQUEST_HEADER" || name == "REQ_WITHOUT_QUERY" { // aliases of REQ
			name = "REQ"
		}
		field := fieldForOperator(name, argument)
		if field == fieldForwardedFor && limit > 0 {
			field = fieldOther // the last address may be cut off
		}
		if literal == "" && len(f.fields) > 0 {
			switch before := &f.fields[len(f.fields)-1]; {
			case field == fieldPath: // it is delimited by its leading slash
			case field.isOptional() && before.isOptional():
				field = fieldOther
				*before = fieldOther
			default:
				return nil, fmt.Errorf("cannot parse logs in this format: there is no separator between %s and the previous operator", text[m[0]:m[1]])
			}
			f.needsRegexpParsing = true
		}
		isOtherHeader := (field == fieldOther || field == fieldForwardedFor) && !strings.HasPrefix(argument, ":")
		if name == "REQ" && (argument == "user-agent" || (f.untrustedField < 0 && isOtherHeader)) {
			f.untrustedField = len(f.fields)
		}
		form := fieldValueRegexp(field, name)
		f.needsRegexpParsing = f.needsRegexpParsing ||
			(form == nonGreedyAnyTextRegexp && !strings.HasSuffix(literal, `"`) && !strings.HasSuffix(literal, "["))
		f.separatorLiterals = append(f.separatorLiterals, literal)
		f.fields = append(f.fields, field)
		f.fieldMaxLengths = append(f.fieldMaxLengths, limit)
		forms = append(forms, form)
		literal = ""
	}
	f.separatorLiterals = append(f.separatorLiterals, literal+text[at:])
	if !slices.Contains(f.fields, fieldMethod) || !slices.Contains(f.fields, fieldPath) {
		return nil, errors.New("the log format must include %REQ(:METHOD)% and %REQ(:PATH)%")
	}
	var err error
	f.lineRegexp, err = f.compilePattern(forms)
	return f, err
}

func fieldForOperator(name, argument string) logField {
	switch name {
	case "REQ":
		header, other, _ := strings.Cut(argument, "?")
		switch {
		case header == ":method":
			return fieldMethod
		case header == ":path", header == "x-envoy-original-path" && other == ":path":
			return fieldPath
		case header == ":authority", header == "host":
			return fieldHost
		case header == "user-agent":
			return fieldUserAgent
		case argument == "x-forwarded-for":
			return fieldForwardedFor
		}
	case "CEL":
		return map[string]logField{
			"request.method":                      fieldMethod,
			"request.path":                        fieldPath,
			"request.url_path":                    fieldPath,
			"request.host":                        fieldHost,
			"response.code":                       fieldStatus,
			"response.grpc_status":                fieldGRPCStatus,
			"response.code_details":               fieldResponseCodeDetails,
			"connection.uri_san_peer_certificate": fieldIdentity,
			"xds.cluster_name":                    fieldCluster,
		}[argument]
	case "DOWNSTREAM_LOCAL_PORT", "DOWNSTREAM_DIRECT_LOCAL_PORT":
		return fieldPort
	case "PATH":
		return fieldPath
	case "PROTOCOL":
		return fieldProtocol
	case "RESPONSE_CODE":
		return fieldStatus
	case "GRPC_STATUS", "GRPC_STATUS_NUMBER":
		return fieldGRPCStatus
	case "RESP", "RESPONSE_HEADER", "TRAILER", "RESPONSE_TRAILER":
		if argument == "grpc-status" {
			return fieldGRPCStatus
		}
	case "UPSTREAM_HOST":
		return fieldUpstreamHost
	case "RESPONSE_CODE_DETAILS", "CONNECTION_TERMINATION_DETAILS":
		return fieldResponseCodeDetails
	case "UPSTREAM_CLUSTER", "UPSTREAM_CLUSTER_RAW", "ROUTE_NAME", "FILTER_CHAIN_NAME":
		return fieldCluster
	case "DOWNSTREAM_LOCAL_ADDRESS", "DOWNSTREAM_DIRECT_LOCAL_ADDRESS":
		return fieldLocalAddr
	case "DOWNSTREAM_REMOTE_ADDRESS", "DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT":
		return fieldRemoteAddr
	case "DOWNSTREAM_DIRECT_REMOTE_ADDRESS", "DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT":
		return fieldDirectRemoteAddr
	case "REQUESTED_SERVER_NAME":
		return fieldSNI
	case "DOWNSTREAM_PEER_URI_SAN":
		return fieldIdentity
	case "FILTER_STATE":
		if strings.HasPrefix(argument, "io.istio.peer_principal") {
			return fieldIdentity
		}
	}
	return fieldOther
}

// parseLine parses line into e and reports whether the line has the format f.
// The line may start with a prefix added by a container runtime or kubectl.
func (f *TextLogFormat) parseLine(line string, e *LogEntry) bool {
	at := strings.Index(line, f.separatorLiterals[0])
	if at < 0 {
		return false
	}
	if (!f.needsRegexpParsing || f.lineRegexp == nil) && f.parseBySeparators(line[at:], e) {
		return true
	}
	*e = LogEntry{}
	return f.lineRegexp != nil && f.parseByPattern(line, e)
}

// setField stores value, the i-th field of a line, in e. If Envoy may have
// truncated a path, host or identity, the entry is marked as malformed, because
// the value would denote a different path or client.
func (f *TextLogFormat) setField(e *LogEntry, i int, value string) {
	field := f.fields[i]
	if f.fieldMaxLengths[i] > 0 && len(value) >= f.fieldMaxLengths[i] &&
		((field == fieldPath && !strings.Contains(value, "?")) || field == fieldHost || field == fieldIdentity) {
		e.malformed = true
	}
	e.setField(field, value)
}

// parseBySeparators parses a text access log line into e and reports whether it
// succeeded. It splits the line at the fixed strings that the log format has
// between its fields.
//
// A field that logs a client's header could itself contain such a separator,
// for example a quote. The fields before that field are therefore parsed from
// the start of the line, and the fields after it from the end. As a result, the
// client cannot forge the later fields.
func (f *TextLogFormat) parseBySeparators(line string, e *LogEntry) bool {
	rest, ok := strings.CutPrefix(line, f.separatorLiterals[0])
	if !ok {
		return false
	}
	last := len(f.fields) - 1
	free := f.untrustedField
	if free < 0 {
		free = last
	}
	for i := range free {
		value, after, ok := strings.Cut(rest, f.separatorLiterals[i+1])
		if !ok {
			return false
		}
		f.setField(e, i, value)
		rest = after
	}
	if rest, ok = strings.CutSuffix(rest, f.separatorLiterals[last+1]); !ok {
		return false
	}
	for i := last; i > free; i-- {
		at := strings.LastIndex(rest, f.separatorLiterals[i])
		if at < 0 {
			return false
		}
		f.setField(e, i, rest[at+len(f.separatorLiterals[i]):])
		rest = rest[:at]
	}
	f.setField(e, free, rest)
	return e.finish()
}
