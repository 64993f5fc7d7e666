// Package traffic reads access logs as questions to policies, and makes policies of them.
//
//	stats, err := traffic.Read(file, traffic.Options{}, func(e *traffic.Entry) { … })
//
// It knows Istio's default text format, Envoy's, any other that is given as its format string, and JSON under the names that people configure. Lines may have
// something before them, as kubectl logs --timestamps and --prefix and container runtimes write it.
//
// A log tells some of what policies ask about. [Entry.Has] says what; nothing else is guessed. [Replay] decides with that: a request is allowed or refused
// if it is so whatever the rest was, and else the answer depends on what the log does not have.
//
// Logs hold text of clients. Whatever is printed of one is quoted.
//
// It is not stable: everything under authz/x may change from one release to the next.
//
// It is part of the command line's inside, which may change with any release: see docs/reference/compatibility.md.
package traffic

import (
	"cmp"
	"net/netip"
	"strconv"
	"strings"
	"unicode"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// Fields are attributes of requests that policies ask about.
type FieldSet uint16

// The attributes that logs may have.
const (
	Method FieldSet = 1 << iota
	Path
	Host
	Identity
	SourceIP
	RemoteIP
	Port
	DestinationIP
	SNI
	UserAgent
	neverLogged // no log has it: tokens, other headers, metadata
)

// names are those of the fields in their order, for people.
var fieldDisplayNames = []string{
	"method", "path", "host", "client identity", "client address", "remote address", "port", "destination address",
	"SNI", "user agent", "tokens or other headers",
}

func (f FieldSet) String() string {
	var out []string
	for i, name := range fieldDisplayNames {
		if f&(1<<i) != 0 {
			out = append(out, name)
		}
	}
	return strings.Join(out, ", ")
}

// Entry is one request, or with TCP one connection.
type Entry struct {
	query.Query
	// Has is what the log tells. A field of Query that is not in it says nothing.
	KnownFields FieldSet
	// Service is the host name of what was called, out of the cluster's or route's name; "" if the log does not tell.
	Service string
	// Status is the answer's; 0 if the log does not tell, or there was none.
	Status int
	// Refused says that policies refused it when it was logged.
	WasDenied bool
	// Count is the number of requests that the entry stands for if it summarizes
	// metrics. It is zero for a line of an access log.
	Count int
	// namespace and workload describe the destination of such a summary.
	namespace string
	workload  istio.Object
	// atWaypoint says that Service comes from a waypoint's route, which may have led the request to another Service than was called.
	loggedAtWaypoint bool
	// atPods says that the pods' own proxy has logged it: their sidecar or ztunnel.
	loggedAtPods bool
	// outbound says that the client's side has logged it: its sidecar, or a gateway. Anonymous says that the log has identities, but not here: a sidecar
	// gives its pod one after it has logged.
	loggedAtClient, identityNotLogged bool
	// blind says that a ztunnel has logged it, which does not see whether it is HTTP.
	protocolUnknown bool
	dialedPort      uint16 // the port of the address that the client has connected to
	// wrong says that a value was not of its field's kind: the line has another format.
	malformed bool
}

// Object is the Service that was called. ok is false for a host that is no Service's.
func (e *Entry) ServiceObject() (o istio.Object, ok bool) {
	parts := strings.SplitN(e.Service, ".", 4)
	if len(parts) < 3 || parts[2] != "svc" || !isDNSLabel(parts[0]) || !isDNSLabel(parts[1]) {
		return istio.Object{}, false
	}
	return istio.Object{Kind: "Service", Namespace: parts[1], Name: parts[0]}, true
}

// isLabel knows the names that Kubernetes gives Services and namespaces (RFC 1123).
func isDNSLabel(s string) bool {
	return s != "" && len(s) <= 63 &&
		!strings.ContainsFunc(s, func(c rune) bool { return (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' })
}

// field takes one value of a log. "-" is Envoy's for what is not there, which is something else than a log that does not have it.
func (e *Entry) setField(f logField, value string) {
	absent := value == "-" || value == ""
	if absent {
		value = ""
	}
	switch f {
	case fieldMethod:
		e.KnownFields |= Method
		e.Method, e.malformed = value, e.malformed || !isMethodToken(value)
	case fieldPath:
		e.KnownFields |= Path
		if scheme, rest, ok := strings.Cut(value, "://"); ok && (scheme == "http" || scheme == "https") { // a whole URL
			_, path, _ := strings.Cut(rest, "/")
			value = "/" + path
		}
		e.Path = value
	case fieldHost:
		e.KnownFields |= Host
		e.Host, e.malformed = value, e.malformed || strings.ContainsAny(value, " \t\"\\")
	case fieldIdentity:
		if len(value) > 2 && value[0] == '"' { // %FILTER_STATE% writes JSON unless it is told PLAIN
			value = strings.Trim(value, `"`)
		}
		e.KnownFields |= Identity
		e.Source, e.malformed = value, e.malformed || !absent && !isIdentity(value)
	case fieldDirectRemoteAddr:
		if a, ok := e.parseAddress(value); ok {
			e.KnownFields |= SourceIP
			e.SourceIP = a.Addr()
		}
	case fieldRemoteAddr: // of a proxy that believes no x-forwarded-for, as waypoints are, it is also who has connected
		if a, ok := e.parseAddress(value); ok {
			e.KnownFields |= RemoteIP
			e.RemoteIP = a.Addr()
			if e.KnownFields&SourceIP == 0 {
				e.KnownFields |= SourceIP
				e.SourceIP = a.Addr()
			}
		}
	case fieldLocalAddr:
		if a, ok := e.parseAddress(value); ok && a.Port() != 0 {
			e.KnownFields |= DestinationIP | Port
			e.DestinationIP, e.Port, e.dialedPort = a.Addr(), cmp.Or(e.Port, a.Port()), a.Port()
		}
	case fieldSNI:
		e.KnownFields |= SNI
		e.ServerName = value
		if strings.HasPrefix(value, "outbound_.") { // what sidecars call each other by: of an inbound log nothing else tells the Service
			e.parseClusterName(strings.ReplaceAll(value, "_.", "|"))
		}
	case fieldUserAgent:
		e.KnownFields |= UserAgent
		if !absent {
			e.Headers = append(e.Headers, query.Header{Name: "user-agent", Value: value})
		}
	case fieldCluster:
		e.loggedAtClient = e.loggedAtClient || strings.HasPrefix(value, "outbound|")
		e.parseClusterName(value)
	case fieldPort:
		port, err := strconv.ParseUint(value, 10, 16)
		if e.malformed = e.malformed || err != nil && !absent; port != 0 {
			e.KnownFields |= Port
			e.Port, e.dialedPort = cmp.Or(e.Port, uint16(port)), uint16(port)
		}
	case fieldStatus:
		status, err := strconv.ParseUint(value, 10, 16)
		e.Status, e.malformed = int(status), e.malformed || err != nil && !absent
	case fieldDetails:
		e.WasDenied = e.WasDenied || strings.HasPrefix(value, "rbac_access_denied") ||
			strings.HasPrefix(value, "ext_authz_denied")
	case fieldProtocol, fieldOther:
	}
}

// cluster reads istiod's names: <direction>|<port>|<subset or protocol>|<host>.
func (e *Entry) parseClusterName(name string) {
	parts := strings.Split(strings.TrimSuffix(name, ";"), "|")
	e.loggedAtPods = e.loggedAtPods || len(parts) == 4 && parts[0] == "inbound"
	if len(parts) != 4 || parts[3] == "" || e.Service != "" {
		return
	}
	e.Service, e.loggedAtWaypoint = strings.ToLower(parts[3]), parts[0] == "inbound-vip"
	if port, err := strconv.ParseUint(parts[1], 10, 16); err == nil && port != 0 {
		e.KnownFields |= Port
		e.Port = uint16(port)
	}
}

// done settles what depends on several fields.
func (e *Entry) finalize() (ok bool) {
	if e.malformed {
		return false
	}
	if e.identityNotLogged = e.loggedAtClient && e.KnownFields&Identity != 0 && e.Source == ""; e.identityNotLogged {
		e.KnownFields &^= Identity
	}
	if host, _, _ := strings.Cut(strings.ToLower(e.Host), ":"); e.loggedAtPods && e.Service == "" &&
		strings.HasSuffix(host, ".svc.cluster.local") {
		e.Service = host // the name of a sidecar's inbound cluster has none
	}
	e.TCP = e.KnownFields&Method != 0 && e.Method == "" || e.KnownFields&(Method|Path) == 0
	if e.TCP {
		return e.Service != "" || e.KnownFields&(Port|Identity) != 0
	}
	if strings.ContainsFunc(e.Path, func(c rune) bool { return c <= ' ' || c == '"' || c == 0x7f }) {
		return false // no request line can have that, nor HTTP/2 (RFC 9113, 8.3.1)
	}
	return strings.HasPrefix(e.Path, "/") || e.Path == "*" || e.Method == "CONNECT"
}

// isToken knows what can be a method (RFC 9110, 5.6.2); "" is that of a connection without HTTP.
func isMethodToken(s string) bool {
	if s != "" && !unicode.IsLetter(rune(s[0])) {
		return false // HTTP allows it, but in a log it is a number or a date in the wrong place
	}
	return !strings.ContainsFunc(s, func(c rune) bool {
		return (c < '0' || c > '9') && (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') &&
			!strings.ContainsRune("!#$%&'*+-.^_`|~", c)
	})
}

// isIdentity knows a SPIFFE ID, with its scheme or as policies write it. Several are joined with commas.
func isIdentity(s string) bool {
	return (strings.HasPrefix(s, "spiffe://") || strings.Contains(s, "/ns/")) && !strings.ContainsAny(s, " \"'\t")
}

// address reads one with or without a port. Sockets of one machine, and Envoy's listeners in its own process, have none.
func (e *Entry) parseAddress(s string) (netip.AddrPort, bool) {
	if a, err := netip.ParseAddrPort(s); err == nil {
		return a, true
	}
	a, err := netip.ParseAddr(s)
	if err != nil && s != "" && !strings.HasPrefix(s, "envoy://") && s[0] != '/' && s[0] != '@' {
		e.malformed = true
	}
	return netip.AddrPortFrom(a, 0), err == nil
}
