package traffic

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// jsonFieldNames lists the keys under which JSON logs store each field,
// starting with the most reliable. They include the keys of Istio's default
// JSON format and commonly configured ones. Keys are compared without case and
// punctuation, and are prefixed with the keys of their enclosing objects.
var jsonFieldNames = map[logField][]string{
	fieldMethod: {
		"method", "requestmethod", "httpmethod", "reqmethod", "verb", "httprequestmethod", "httprequestrequestmethod",
	},
	fieldPath: {
		"path", "xenvoyoriginalpath", "originalpath", "requestpath", "httppath", "reqpath", "uri", "requesturi",
		"urlpath", "url", "requesturl", "httptarget", "urloriginal", "httpurldetailspath", "httpurl",
		"httprequestrequesturl",
	},
	fieldHost: {
		"authority", "requestauthority", "host", "requesthost", "httphost", "hostheader", "urldomain",
	},
	fieldIdentity: {
		"principal", "sourceprincipal", "peerprincipal", "downstreampeerurisan", "downstreampeeruri", "peerurisan",
		"sourceidentity", "clientidentity", "peeridentity", "sourcespiffe", "spiffeid", "clientprincipal",
	},
	fieldDirectRemoteAddr: {"downstreamdirectremoteaddress", "directremoteaddress"},
	fieldRemoteAddr: {
		"downstreamremoteaddress", "remoteaddress", "remoteaddr", "clientaddress", "clientip", "sourceaddress",
		"sourceip", "source",
	},
	fieldLocalAddr:    {"downstreamlocaladdress", "localaddress", "destinationaddress", "target"},
	fieldSNI:          {"requestedservername", "sni", "servername"},
	fieldUserAgent:    {"useragent", "httpuseragent", "useragentoriginal"},
	fieldForwardedFor: {"xforwardedfor"},
	fieldCluster:      {"upstreamcluster", "upstreamclusterraw", "cluster", "routename", "route"},
	fieldStatus: {
		"responsecode", "status", "statuscode", "code", "httpstatuscode", "responsestatus", "httpresponsestatuscode",
		"httprequeststatus",
	},
	fieldGRPCStatus: {
		"grpcstatus", "grpcstatusnumber", "grpcstatuscode", "grpcresponsestatus", "responsegrpcstatus", "grpccode",
		"rpcgrpcstatuscode",
	},
	fieldUpstreamHost:        {"upstreamhost"},
	fieldResponseCodeDetails: {"responsecodedetails", "details", "connectionterminationdetails", "closed"},
}

// collectorWrapperKeys lists the keys of objects in which log collectors wrap a
// whole entry. embeddedLogLineKeys lists the keys of strings that hold a whole
// log line.
var (
	collectorWrapperKeys = []string{
		"jsonpayload", "log", "message", "msg", "accesslog", "attributes", "body", "fields", "source", "data", "event",
		"envoy", "json", "parsed", "result", "content",
	}
	embeddedLogLineKeys = []string{
		"log", "message", "msg", "textpayload", "body", "line", "raw", "content", "event", "logentry", "logmessage",
	}
)

// logFieldsByCLIName maps the names that the --field flag accepts to log
// fields.
var logFieldsByCLIName = map[string]logField{
	"method":      fieldMethod,
	"path":        fieldPath,
	"host":        fieldHost,
	"identity":    fieldIdentity,
	"address":     fieldRemoteAddr,
	"destination": fieldLocalAddr,
	"cluster":     fieldCluster,
	"status":      fieldStatus,
}

type jsonKeyMapping struct {
	targetField       logField
	keyPreferenceRank int
}

// A jsonFieldMapper determines which keys of a JSON access log hold which
// request attributes, such as the method or the path. It also records the keys
// that it has used, so that they can be shown to the user.
type jsonFieldMapper struct {
	fieldsByName map[string]jsonKeyMapping // by normalized key
	displayNames map[string]string         // key in the log to field name, for display
	// longestValue is the longest string value in the most recently parsed
	// object.
	longestValue string
}

func newJSONFieldMapper(chosen map[string]string) (*jsonFieldMapper, error) {
	m := &jsonFieldMapper{fieldsByName: map[string]jsonKeyMapping{}, displayNames: map[string]string{}}
	for field, all := range jsonFieldNames {
		for rank, name := range all {
			m.fieldsByName[name] = jsonKeyMapping{field, rank + 1}
		}
	}
	for field, name := range chosen {
		f, ok := logFieldsByCLIName[field]
		if !ok {
			return nil, fmt.Errorf("unknown field %q: must be method, path, host, identity, address, destination, cluster or status", field)
		}
		m.fieldsByName[normalizeKey(name)] = jsonKeyMapping{f, 0}
	}
	return m, nil
}

func normalizeKey(s string) string {
	return strings.Map(func(c rune) rune {
		switch {
		case c >= 'A' && c <= 'Z':
			return c + 'a' - 'A'
		case c >= 'a' && c <= 'z', c >= '0' && c <= '9':
			return c
		}
		return -1
	}, s)
}

type candidateKey struct {
	keyPreferenceRank int
	name              string
	value             string
	parentObjectPath  string // keys of the enclosing objects
}

// parseObject fills in e from a JSON object whose keys are access log fields,
// and reports whether that succeeded.
//
// Some objects only wrap a log line, as in the output of a log collector. For
// such an object, ok is false and text is the string that probably holds the
// line, which the caller should parse. The text is "" if there is no such
// string.
func (m *jsonFieldMapper) parseObject(object map[string]any, e *LogEntry) (ok bool, text string) {
	all := map[logField]candidateKey{}
	m.longestValue = ""
	m.collectCandidates(object, "", "", all, &text, 0)
	if _, has := all[fieldMethod]; !has && text != "" {
		return false, text
	}
	method, hasMethod := all[fieldMethod]
	path, hasPath := all[fieldPath]
	if _, has := all[fieldCluster]; !has &&
		// A collector's "path" key is the path of the log file.
		(!hasPath || (!hasMethod && path.keyPreferenceRank > 0 &&
			httpRequestLinePattern.MatchString(m.longestValue))) {
		return false, m.longestValue // the line can be under any key
	}
	host := all[fieldHost]
	if host.keyPreferenceRank > 0 &&
		normalizeKey(strings.TrimPrefix(host.name, host.parentObjectPath)) == "host" &&
		host.parentObjectPath != method.parentObjectPath {
		// It is the host on which the collector ran.
		delete(all, fieldHost)
	}
	for f := fieldMethod; f <= fieldResponseCodeDetails; f++ {
		if v, has := all[f]; has {
			e.setField(f, v.value)
			if _, known := m.displayNames[v.name]; !known && len(m.displayNames) < 100 {
				m.displayNames[v.name] = fieldFlagName(f)
			}
		}
	}
	return e.finish(), ""
}

func (m *jsonFieldMapper) collectCandidates(
	object map[string]any, plain, full string, into map[logField]candidateKey, text *string, depth int,
) {
	for name, value := range object {
		key, whole := plain+normalizeKey(name), full+name
		if list, ok := value.([]any); ok && len(list) == 1 { // Elasticsearch wraps fields in lists
			value = list[0]
		}
		switch v := value.(type) {
		case map[string]any:
			if depth == 4 {
				continue
			}
			if slices.Contains(collectorWrapperKeys, key) {
				m.collectCandidates(v, "", whole+".", into, text, depth+1)
			}
			m.collectCandidates(v, key, whole+".", into, text, depth+1)
		case string:
			m.addFieldCandidate(key, full, whole, v, into)
			if len(v) > len(m.longestValue) {
				m.longestValue = v
			}
			if slices.Contains(embeddedLogLineKeys, key) && len(v) > len(*text) {
				*text = v
			}
		case float64:
			m.addFieldCandidate(key, full, whole, fmt.Sprint(v), into)
		case nil:
			m.addFieldCandidate(key, full, whole, "", into)
		}
	}
}

func (m *jsonFieldMapper) addFieldCandidate(key, within, name, value string, into map[logField]candidateKey) {
	p, ok := m.fieldsByName[key]
	if !ok {
		return
	}
	if p.keyPreferenceRank > 0 && p.targetField == fieldIdentity && value != "" && value != "-" &&
		!strings.Contains(value, "/ns/") {
		return // another tool's principal
	}
	_, err := strconv.ParseUint(value, 10, 16)
	if p.keyPreferenceRank > 0 && p.targetField == fieldStatus && err != nil {
		return // a severity, not an HTTP status
	}
	if p.keyPreferenceRank > 0 && p.targetField == fieldCluster && strings.Count(value, "|") != 3 {
		return // a Kubernetes cluster or route name
	}
	if p.keyPreferenceRank > 0 &&
		(p.targetField == fieldRemoteAddr || p.targetField == fieldLocalAddr ||
			p.targetField == fieldDirectRemoteAddr) {
		if _, ok := new(LogEntry).parseAddress(value); !ok {
			return
		}
	}
	if had, ok := into[p.targetField]; !ok || p.keyPreferenceRank < had.keyPreferenceRank ||
		(p.keyPreferenceRank == had.keyPreferenceRank && name < had.name) {
		into[p.targetField] = candidateKey{p.keyPreferenceRank, name, value, within}
	}
}

func fieldFlagName(f logField) string {
	for word, field := range logFieldsByCLIName {
		if field == f {
			return word
		}
	}
	return ""
}
