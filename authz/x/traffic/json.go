package traffic

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// keys are the names under which JSON logs have a field, the surest first: those of Istio's default JSON format, and what people configure. They are compared
// without case and punctuation, and with the names of the objects around them.
var keys = map[logField][]string{
	fieldMethod:   {"method", "requestmethod", "httpmethod", "reqmethod", "verb", "httprequestmethod", "httprequestrequestmethod"},
	fieldPath:     {"path", "xenvoyoriginalpath", "originalpath", "requestpath", "httppath", "reqpath", "uri", "requesturi", "urlpath", "url", "requesturl", "httptarget", "urloriginal", "httpurldetailspath", "httpurl", "httprequestrequesturl"},
	fieldHost:     {"authority", "requestauthority", "host", "requesthost", "httphost", "hostheader", "urldomain"},
	fieldIdentity: {"principal", "sourceprincipal", "peerprincipal", "downstreampeerurisan", "downstreampeeruri", "peerurisan", "sourceidentity", "clientidentity", "peeridentity", "sourcespiffe", "spiffeid", "clientprincipal"},
	fieldSource:   {"downstreamdirectremoteaddress", "directremoteaddress"},
	fieldRemote:   {"downstreamremoteaddress", "remoteaddress", "remoteaddr", "clientaddress", "clientip", "sourceaddress", "sourceip", "source"},
	fieldLocal:    {"downstreamlocaladdress", "localaddress", "destinationaddress", "target"},
	fieldSNI:      {"requestedservername", "sni", "servername"},
	fieldAgent:    {"useragent", "httpuseragent", "useragentoriginal"},
	fieldCluster:  {"upstreamcluster", "upstreamclusterraw", "cluster", "routename", "route"},
	fieldStatus:   {"responsecode", "status", "statuscode", "code", "httpstatuscode", "responsestatus", "httpresponsestatuscode", "httprequeststatus"},
	fieldDetails:  {"responsecodedetails", "details", "connectionterminationdetails", "closed"},
}

// wrappers are objects in which collectors put a whole entry, and inner are texts that hold a whole line.
var (
	wrappers = []string{"jsonpayload", "log", "message", "msg", "accesslog", "attributes", "body", "fields", "source", "data", "event", "envoy", "json", "parsed", "result", "content"}
	inner    = []string{"log", "message", "msg", "textpayload", "body", "line", "raw", "content", "event", "logentry", "logmessage"}
)

// fieldNames are what --field calls a field.
var fieldNames = map[string]logField{
	"method": fieldMethod, "path": fieldPath, "host": fieldHost, "identity": fieldIdentity, "address": fieldRemote, "destination": fieldLocal, "cluster": fieldCluster, "status": fieldStatus,
}

type place struct {
	field logField
	rank  int
}

// jsonNames finds fields by their names. It keeps which names were used.
type jsonNames struct {
	known map[string]place  // by plain name
	used  map[string]string // name in the log → field, for people
	// longest is the longest text of the object that was read last.
	longest string
}

func newJSONNames(chosen map[string]string) (*jsonNames, error) {
	n := &jsonNames{known: map[string]place{}, used: map[string]string{}}
	for field, all := range keys {
		for rank, name := range all {
			n.known[name] = place{field, rank + 1}
		}
	}
	for field, name := range chosen {
		f, ok := fieldNames[field]
		if !ok {
			return nil, fmt.Errorf("unknown field %q: must be method, path, host, identity, address, destination, "+
				"cluster or status", field)
		}
		n.known[plainName(name)] = place{f, 0}
	}
	return n, nil
}

func plainName(s string) string {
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

type found struct {
	rank   int
	name   string
	value  string
	within string // the names of the objects around it
}

// read takes an object apart. Text is a line in one of its strings, for the caller to read; "" if there is none.
func (n *jsonNames) read(object map[string]any, e *Entry) (ok bool, text string) {
	all := map[logField]found{}
	n.longest = ""
	n.collect(object, "", "", all, &text, 0)
	if _, has := all[fieldMethod]; !has && text != "" {
		return false, text
	}
	method, hasMethod := all[fieldMethod]
	path, hasPath := all[fieldPath]
	if _, has := all[fieldCluster]; !has && (!hasPath || !hasMethod && path.rank > 0 && requestLine.MatchString(n.longest)) { // a collector has the path of the file
		return false, n.longest // people give a column whatever name
	}
	if host := all[fieldHost]; host.rank > 0 && plainName(strings.TrimPrefix(host.name, host.within)) == "host" && host.within != method.within {
		delete(all, fieldHost) // it is the machine on which the collector ran
	}
	for f := fieldMethod; f <= fieldDetails; f++ {
		if v, has := all[f]; has {
			e.field(f, v.value)
			if _, known := n.used[v.name]; !known && len(n.used) < 100 {
				n.used[v.name] = fieldWord(f)
			}
		}
	}
	return e.done(), ""
}

func (n *jsonNames) collect(object map[string]any, plain, full string, into map[logField]found, text *string, depth int) {
	for name, value := range object {
		key, whole := plain+plainName(name), full+name
		if list, ok := value.([]any); ok && len(list) == 1 { // Elasticsearch's fields are lists
			value = list[0]
		}
		switch v := value.(type) {
		case map[string]any:
			if depth == 4 {
				continue
			}
			if slices.Contains(wrappers, key) {
				n.collect(v, "", whole+".", into, text, depth+1)
			}
			n.collect(v, key, whole+".", into, text, depth+1)
		case string:
			n.offer(key, full, whole, v, into)
			if len(v) > len(n.longest) {
				n.longest = v
			}
			if slices.Contains(inner, key) && len(v) > len(*text) {
				*text = v
			}
		case float64:
			n.offer(key, full, whole, fmt.Sprint(v), into)
		case nil:
			n.offer(key, full, whole, "", into)
		}
	}
}

func (n *jsonNames) offer(key, within, name, value string, into map[logField]found) {
	p, ok := n.known[key]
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
	if p.rank > 0 && (p.field == fieldRemote || p.field == fieldLocal || p.field == fieldSource) {
		if _, ok := new(Entry).address(value); !ok {
			return
		}
	}
	if had, ok := into[p.field]; !ok || p.rank < had.rank || p.rank == had.rank && name < had.name {
		into[p.field] = found{p.rank, name, value, within}
	}
}

func fieldWord(f logField) string {
	for word, field := range fieldNames {
		if field == f {
			return word
		}
	}
	return ""
}
