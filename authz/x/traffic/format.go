package traffic

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// logField is what a part of a log line says.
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
	fieldCluster
	fieldStatus
	fieldDetails
)

// Istio's default text format (pkg/config/mesh: EnvoyTextLogFormat), and Envoy's own.
const (
	IstioFormat = `[%START_TIME%] "%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %PROTOCOL%" %RESPONSE_CODE% %RESPONSE_FLAGS% %RESPONSE_CODE_DETAILS% ` +
		`%CONNECTION_TERMINATION_DETAILS% "%UPSTREAM_TRANSPORT_FAILURE_REASON%" %BYTES_RECEIVED% %BYTES_SENT% %DURATION% %RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)% ` +
		`"%REQ(X-FORWARDED-FOR)%" "%REQ(USER-AGENT)%" "%REQ(X-REQUEST-ID)%" "%REQ(:AUTHORITY)%" "%UPSTREAM_HOST%" %UPSTREAM_CLUSTER_RAW% %UPSTREAM_LOCAL_ADDRESS% ` +
		`%DOWNSTREAM_LOCAL_ADDRESS% %DOWNSTREAM_REMOTE_ADDRESS% %REQUESTED_SERVER_NAME% %ROUTE_NAME%`
	EnvoyFormat = `[%START_TIME%] "%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %PROTOCOL%" %RESPONSE_CODE% %RESPONSE_FLAGS% %BYTES_RECEIVED% %BYTES_SENT% ` +
		`%DURATION% %RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)% "%REQ(X-FORWARDED-FOR)%" "%REQ(USER-AGENT)%" "%REQ(X-REQUEST-ID)%" "%REQ(:AUTHORITY)%" "%UPSTREAM_HOST%"`
)

// Format is a text format, ready to read lines of it.
type Format struct {
	literals      []string // before each field, and after the last
	fields        []logField
	maxLengths    []int // of each field, at which Envoy cuts it off; 0: none
	freeTextIndex int   // the field that may hold anything, quotes too: a header of the client's. -1: none
	// pattern reads a line by the forms of its fields, which is slower. It is for when what stands between them does not tell where they end.
	pattern      *regexp.Regexp
	needsPattern bool // that is so for any line
}

// operator is one of Envoy's, or %% for a percent sign. An argument may have parentheses and percent signs in it.
var operatorPattern = regexp.MustCompile(`%%|%([A-Z][A-Z0-9_]*)(?:\((.*?)\))?(?::(\d+))?%`)

// ParseFormat reads a format string of Envoy's.
func ParseFormat(text string) (*Format, error) {
	text = strings.TrimSpace(strings.NewReplacer(`\n`, "\n", `\t`, "\t", `\"`, `"`).Replace(text)) // as it stands in a quoted text of YAML
	f := &Format{freeTextIndex: -1}
	var forms []string
	at, literal := 0, ""
	for _, m := range operatorPattern.FindAllStringSubmatchIndex(text, -1) {
		literal, at = literal+text[at:m[0]], m[1]
		if m[2] < 0 {
			literal += "%"
			continue
		}
		name, argument, limit := text[m[2]:m[3]], "", 0
		if m[4] >= 0 {
			argument = strings.ToLower(text[m[4]:m[5]])
		}
		if m[6] >= 0 {
			limit, _ = strconv.Atoi(text[m[6]:m[7]]) //nolint:errcheck // a number too large is no limit
		}
		if name == "REQUEST_HEADER" || name == "REQ_WITHOUT_QUERY" { // its other names
			name = "REQ"
		}
		field := fieldForOperator(name, argument)
		if literal == "" && len(f.fields) > 0 {
			if before := f.fields[len(f.fields)-1]; field != fieldPath &&
				(field != fieldOther || before != fieldOther) { // a path begins with its slash
				return nil, fmt.Errorf("cannot parse logs in this format: there is no separator between %s and the "+
					"previous operator", text[m[0]:m[1]])
			}
			f.needsPattern = true
		}
		if name == "REQ" && (argument == "user-agent" ||
			f.freeTextIndex < 0 && field == fieldOther && !strings.HasPrefix(argument, ":")) {
			f.freeTextIndex = len(f.fields)
		}
		form := fieldExpr(field, name)
		f.needsPattern = f.needsPattern ||
			form == anyTextExpr && !strings.HasSuffix(literal, `"`) && !strings.HasSuffix(literal, "[")
		f.literals, f.fields, f.maxLengths, forms = append(f.literals, literal), append(f.fields, field),
			append(f.maxLengths, limit), append(forms, form)
		literal = ""
	}
	f.literals = append(f.literals, literal+text[at:])
	if !slices.Contains(f.fields, fieldMethod) || !slices.Contains(f.fields, fieldPath) {
		return nil, errors.New("the log format must include %REQ(:METHOD)% and %REQ(:PATH)%")
	}
	var err error
	f.pattern, err = f.compilePattern(forms)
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
		}
	case "CEL":
		return map[string]logField{
			"request.method": fieldMethod, "request.path": fieldPath, "request.url_path": fieldPath,
			"request.host": fieldHost, "response.code": fieldStatus,
			"connection.uri_san_peer_certificate": fieldIdentity, "xds.cluster_name": fieldCluster,
		}[argument]
	case "DOWNSTREAM_LOCAL_PORT", "DOWNSTREAM_DIRECT_LOCAL_PORT":
		return fieldPort
	case "PATH":
		return fieldPath
	case "PROTOCOL":
		return fieldProtocol
	case "RESPONSE_CODE":
		return fieldStatus
	case "RESPONSE_CODE_DETAILS", "CONNECTION_TERMINATION_DETAILS":
		return fieldDetails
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

// read takes a line apart, before which may stand what a runtime or kubectl writes.
func (f *Format) parseLine(line string, e *Entry) bool {
	at := strings.Index(line, f.literals[0])
	if at < 0 {
		return false
	}
	if (!f.needsPattern || f.pattern == nil) && f.parseBySeparators(line[at:], e) {
		return true
	}
	*e = Entry{}
	return f.pattern != nil && f.parseByPattern(line, e)
}

// take gives an entry the value of a field. One that Envoy may have cut off is another path, or another client.
func (f *Format) setField(e *Entry, i int, value string) {
	field := f.fields[i]
	if f.maxLengths[i] > 0 && len(value) >= f.maxLengths[i] &&
		(field == fieldPath && !strings.Contains(value, "?") || field == fieldHost || field == fieldIdentity) {
		e.malformed = true
	}
	e.setField(field, value)
}

// split takes a line apart: from the front up to the field that may hold anything, and from the end back to it. So a client's header with quotes in it
// cannot pass for the fields after it.
func (f *Format) parseBySeparators(line string, e *Entry) bool {
	rest, ok := strings.CutPrefix(line, f.literals[0])
	if !ok {
		return false
	}
	last := len(f.fields) - 1
	free := f.freeTextIndex
	if free < 0 {
		free = last
	}
	for i := range free {
		value, after, ok := strings.Cut(rest, f.literals[i+1])
		if !ok {
			return false
		}
		f.setField(e, i, value)
		rest = after
	}
	if rest, ok = strings.CutSuffix(rest, f.literals[last+1]); !ok {
		return false
	}
	for i := last; i > free; i-- {
		at := strings.LastIndex(rest, f.literals[i])
		if at < 0 {
			return false
		}
		f.setField(e, i, rest[at+len(f.literals[i]):])
		rest = rest[:at]
	}
	f.setField(e, free, rest)
	return e.finalize()
}
