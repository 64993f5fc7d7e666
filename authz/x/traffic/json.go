package traffic

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// keys are the names under which JSON logs have a field, the surest first: those of Istio's default JSON format, and what people configure. They are compared
// without case and punctuation, and with the names of the objects around them.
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
	fieldLocalAddr: {"downstreamlocaladdress", "localaddress", "destinationaddress", "target"},
	fieldSNI:       {"requestedservername", "sni", "servername"},
	fieldUserAgent: {"useragent", "httpuseragent", "useragentoriginal"},
	fieldCluster:   {"upstreamcluster", "upstreamclusterraw", "cluster", "routename", "route"},
	fieldStatus: {
		"responsecode", "status", "statuscode", "code", "httpstatuscode", "responsestatus", "httpresponsestatuscode",
		"httprequeststatus",
	},
	fieldDetails: {"responsecodedetails", "details", "connectionterminationdetails", "closed"},
}

// wrappers are objects in which collectors put a whole entry, and inner are texts that hold a whole line.
var (
	wrapperKeys = []string{
		"jsonpayload", "log", "message", "msg", "accesslog", "attributes", "body", "fields", "source", "data", "event",
		"envoy", "json", "parsed", "result", "content",
	}
	embeddedLineKeys = []string{
		"log", "message", "msg", "textpayload", "body", "line", "raw", "content", "event", "logentry", "logmessage",
	}
)

// fieldNames are what --field calls a field.
var fieldsByFlagName = map[string]logField{
	"method": fieldMethod, "path": fieldPath, "host": fieldHost, "identity": fieldIdentity, "address": fieldRemoteAddr,
	"destination": fieldLocalAddr, "cluster": fieldCluster, "status": fieldStatus,
}

type rankedField struct {
	field logField
	rank  int
}

// jsonNames finds fields by their names. It keeps which names were used.
type jsonFieldMapper struct {
	fieldsByName map[string]rankedField // by plain name
	usedNames    map[string]string      // name in the log → field, for people
	// longest is the longest text of the object that was read last.
	longestString string
}

func newJSONFieldMapper(chosen map[string]string) (*jsonFieldMapper, error) {
	n := &jsonFieldMapper{fieldsByName: map[string]rankedField{}, usedNames: map[string]string{}}
	for field, all := range jsonFieldNames {
		for rank, name := range all {
			n.fieldsByName[name] = rankedField{field, rank + 1}
		}
	}
	for field, name := range chosen {
		f, ok := fieldsByFlagName[field]
		if !ok {
			return nil, fmt.Errorf("unknown field %q: must be method, path, host, identity, address, destination, "+
				"cluster or status", field)
		}
		n.fieldsByName[normalizeKey(name)] = rankedField{f, 0}
	}
	return n, nil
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

type fieldCandidate struct {
	rank       int
	name       string
	value      string
	parentPath string // the names of the objects around it
}

// read takes an object apart. Text is a line in one of its strings, for the caller to read; "" if there is none.
func (n *jsonFieldMapper) parseObject(object map[string]any, e *Entry) (ok bool, text string) {
	all := map[logField]fieldCandidate{}
	n.longestString = ""
	n.collectCandidates(object, "", "", all, &text, 0)
	if _, has := all[fieldMethod]; !has && text != "" {
		return false, text
	}
	method, hasMethod := all[fieldMethod]
	path, hasPath := all[fieldPath]
	if _, has := all[fieldCluster]; !has &&
		(!hasPath || !hasMethod && path.rank > 0 && requestLinePattern.MatchString(n.longestString)) { // a collector has the path of the file
		return false, n.longestString // people give a column whatever name
	}
	if host := all[fieldHost]; host.rank > 0 &&
		normalizeKey(strings.TrimPrefix(host.name, host.parentPath)) == "host" && host.parentPath != method.parentPath {
		delete(all, fieldHost) // it is the machine on which the collector ran
	}
	for f := fieldMethod; f <= fieldDetails; f++ {
		if v, has := all[f]; has {
			e.setField(f, v.value)
			if _, known := n.usedNames[v.name]; !known && len(n.usedNames) < 100 {
				n.usedNames[v.name] = fieldFlagName(f)
			}
		}
	}
	return e.finalize(), ""
}

func (n *jsonFieldMapper) collectCandidates(
	object map[string]any, plain, full string, into map[logField]fieldCandidate, text *string, depth int,
) {
	for name, value := range object {
		key, whole := plain+normalizeKey(name), full+name
		if list, ok := value.([]any); ok && len(list) == 1 { // Elasticsearch's fields are lists
			value = list[0]
		}
		switch v := value.(type) {
		case map[string]any:
			if depth == 4 {
				continue
			}
			if slices.Contains(wrapperKeys, key) {
				n.collectCandidates(v, "", whole+".", into, text, depth+1)
			}
			n.collectCandidates(v, key, whole+".", into, text, depth+1)
		case string:
			n.addCandidate(key, full, whole, v, into)
			if len(v) > len(n.longestString) {
				n.longestString = v
			}
			if slices.Contains(embeddedLineKeys, key) && len(v) > len(*text) {
				*text = v
			}
		case float64:
			n.addCandidate(key, full, whole, fmt.Sprint(v), into)
		case nil:
			n.addCandidate(key, full, whole, "", into)
		}
	}
}

func (n *jsonFieldMapper) addCandidate(key, within, name, value string, into map[logField]fieldCandidate) {
	p, ok := n.fieldsByName[key]
	if !ok {
		return
	}
	if p.rank > 0 && p.field == fieldIdentity && value != "" && value != "-" && !strings.Contains(value, "/ns/") {
		return // another tool's principal
	}
	if _, err := strconv.ParseUint(value, 10, 16); p.rank > 0 && p.field == fieldStatus && err != nil {
		return // how bad it is
	}
	if p.rank > 0 && p.field == fieldCluster && strings.Count(value, "|") != 3 {
		return // the name of a Kubernetes cluster, or of a route
	}
	if p.rank > 0 && (p.field == fieldRemoteAddr || p.field == fieldLocalAddr || p.field == fieldDirectRemoteAddr) {
		if _, ok := new(Entry).parseAddress(value); !ok {
			return
		}
	}
	if had, ok := into[p.field]; !ok || p.rank < had.rank || p.rank == had.rank && name < had.name {
		into[p.field] = fieldCandidate{p.rank, name, value, within}
	}
}

func fieldFlagName(f logField) string {
	for word, field := range fieldsByFlagName {
		if field == f {
			return word
		}
	}
	return ""
}
