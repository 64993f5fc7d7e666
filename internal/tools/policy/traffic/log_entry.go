// Package traffic reads access logs, replays them against policies, and
// generates policies from them.
//
//	r, err := traffic.NewLogReader(traffic.LogReaderOptions{})
//	err = r.Read(name, file, func(e *traffic.LogEntry) { ... })
//
// A [LogReader] understands the default text formats of Istio and Envoy, any
// other text format given as a format string, and JSON with commonly configured
// keys. Lines may have a prefix, such as those added by container runtimes and
// by kubectl logs --timestamps and --prefix.
//
// A log contains only some of the attributes that policies use.
// [LogEntry.Logged] lists them, and the other attributes are never guessed.
// [Replayer] reports a request as allowed or denied only if that is the
// decision for any value of the missing attributes. Otherwise the decision is
// [Unknown].
//
// Logs contain client-controlled strings, so these are quoted whenever they are
// printed.
//
// The API of this package may change in any release.
//
// # Wildcards in generated policies
//
// A [PolicyGenerator] replaces a path segment with {*} in these cases:
//
//   - It is a number, a similar ID or an email address. One request is enough,
//     unless it is the path's only segment. No rule allows a path that is only
//     an email address.
//   - It has more than 20 values, and half of them, or more than 20, are
//     requested again. The first segment needs 100 instead of 20.
//   - More than 20 of its values have one form, as how-to-cook or Users('ann')
//     do, and they are at least half of all values. This does not apply to the
//     first segment.
//
// A rare word at the end of a path has no form, with or without a file
// extension, because a scanner may have guessed it.
//
// # Denied gRPC calls
//
// A denied gRPC call is logged with status 200. An entry counts as denied by its
// gRPC status or, without one, by its response code details. In a log with
// neither field, a call without an upstream host counts as denied. If the log
// lacks that field too, [LogEntry.MayBeDeniedGRPC] is true.
package traffic

import (
	"cmp"
	"net/netip"
	"strconv"
	"strings"
	"unicode"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// An AttributeSet is a bit set of request attributes that policies can match on.
type AttributeSet uint16

// The request attributes that a log may contain.
const (
	Method AttributeSet = 1 << iota
	Path
	Host
	Identity
	SourceIP
	RemoteIP
	Port
	DestinationIP
	SNI
	UserAgent
	attributeNeverLogged // tokens, other headers and metadata
	// resolvedAddresses keeps the conditions on destination addresses, whose values
	// [proxypath.Evaluator.Resolve] tries.
	resolvedAddresses
)

// fieldDisplayNames holds the user-facing name of each AttributeSet bit, in bit
// order.
var fieldDisplayNames = []string{
	"method", "path", "host", "client identity", "client address", "remote address", "port", "destination address",
	"SNI", "user agent", "tokens or other headers",
}

func (s AttributeSet) String() string {
	var out []string
	for i, name := range fieldDisplayNames {
		if s&(1<<i) != 0 {
			out = append(out, name)
		}
	}
	return strings.Join(out, ", ")
}

// A LogEntry is one logged request or, if TCP is set, one logged connection.
type LogEntry struct {
	query.Query
	// Logged is the set of attributes that the log contains. The other fields
	// of Query are meaningless.
	Logged AttributeSet
	// ServiceHost is the host name of the destination, taken from the cluster
	// or route name. It is empty if the log does not identify the destination.
	ServiceHost string
	// Status is the response status. It is 0 if the log does not contain it or
	// there was no response. A gRPC call that was denied has the status that an
	// HTTP request would have had, instead of 200.
	Status int
	// MayBeDeniedGRPC is true if the entry looks like a gRPC call, and the log
	// does not show whether it was denied.
	MayBeDeniedGRPC bool
	// WasDenied is true if policies denied the request at the time that it was
	// logged.
	WasDenied bool
	// RequestCount is the number of requests that the entry represents if it
	// summarizes metrics. It is zero for a line of an access log.
	RequestCount int
	// destinationNamespace and workload describe the destination of an entry
	// that summarizes metrics.
	destinationNamespace string
	destinationWorkload  istio.Object
	// sourceWorkload and waypoint are the NAMESPACE/NAME of such an entry's client
	// and reporting waypoint. mayBeRouted is true if its destination is the one
	// that a route chose.
	sourceWorkload, waypoint string
	mayBeRouted              bool
	// hostFromRoute is true if ServiceHost was taken from a waypoint's route,
	// which may have sent the request to a different Service than the one that
	// was called.
	hostFromRoute bool
	// atWaypoint is true if the entry is known to be from a waypoint.
	atWaypoint bool
	// atDestination is true if the entry was logged by the destination's
	// sidecar or ztunnel.
	atDestination bool
	// loggedByClientProxy is true if the entry was logged by the client's
	// sidecar or by a gateway. identityNotLogged is true if the log format has
	// an identity field that is empty for this reason: a sidecar applies its
	// pod's identity only after logging.
	loggedByClientProxy, identityNotLogged bool
	// protocolUnknown is true if the entry was logged by ztunnel, which cannot
	// see whether the traffic is HTTP.
	protocolUnknown bool
	dialedPort      uint16 // port that the client connected to
	// malformed is true if a value is invalid for its field, which means that
	// the line has a different format.
	malformed bool
	// isHTTP is true if the entry names an HTTP version or codec. invalidRequest is
	// true if the proxy could not parse the request.
	isHTTP, invalidRequest bool
	outcome                loggedOutcome
}

// ServiceObject returns the Service that was called. It returns false if
// e.ServiceHost is not the host name of a Service.
func (e *LogEntry) ServiceObject() (o istio.Object, ok bool) {
	parts := strings.SplitN(e.ServiceHost, ".", 4)
	if len(parts) < 3 || parts[2] != "svc" || !isDNSLabel(parts[0]) || !isDNSLabel(parts[1]) {
		return istio.Object{}, false
	}
	return istio.Object{Kind: "Service", Namespace: parts[1], Name: parts[0]}, true
}

// isDNSLabel reports whether s is an RFC 1123 label, as Kubernetes requires for
// the names of Services and namespaces.
func isDNSLabel(s string) bool {
	return s != "" && len(s) <= 63 &&
		!strings.ContainsFunc(s, func(c rune) bool { return (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' })
}

// setField stores one value from a log line in e. Envoy logs "-" for an
// attribute that the request did not have. Such an attribute is known to be
// absent, unlike one that the log does not record.
func (e *LogEntry) setField(f logField, value string) {
	absent := value == "-" || value == ""
	if absent {
		value = ""
	}
	switch f {
	case fieldMethod:
		e.Logged |= Method
		e.Method = value
		e.malformed = e.malformed || !isMethodToken(value)
	case fieldPath:
		e.Logged |= Path
		// A full URL.
		if scheme, rest, ok := strings.Cut(value, "://"); ok && (scheme == "http" || scheme == "https") {
			_, path, _ := strings.Cut(rest, "/")
			value = "/" + path
		}
		e.Path = value
	case fieldHost:
		e.Logged |= Host
		e.Host = value
		e.malformed = e.malformed || strings.ContainsAny(value, " \t\"\\")
	case fieldIdentity:
		// %FILTER_STATE% writes JSON unless PLAIN is specified.
		if len(value) > 2 && value[0] == '"' {
			value = strings.Trim(value, `"`)
		}
		e.Logged |= Identity
		e.ClientIdentity = value
		e.malformed = e.malformed || (!absent && !isIdentity(value))
	case fieldDirectRemoteAddr:
		if a, ok := e.parseAddress(value); ok {
			e.Logged |= SourceIP
			e.SourceIP = a.Addr()
		}
	case fieldRemoteAddr:
		// This is also the address of the direct peer, unless it has the port 0, which marks
		// an address from x-forwarded-for.
		if a, ok := e.parseAddress(value); ok {
			e.Logged |= RemoteIP
			e.RemoteIP = a.Addr()
			isForwarded := a.Port() == 0 && strings.HasSuffix(value, ":0")
			if e.Logged&SourceIP == 0 && !isForwarded {
				e.Logged |= SourceIP
				e.SourceIP = a.Addr()
			}
		}
	case fieldLocalAddr:
		if a, ok := e.parseAddress(value); ok && a.Port() != 0 {
			e.Logged |= DestinationIP | Port
			e.DestinationIP = a.Addr()
			e.Port = cmp.Or(e.Port, a.Port())
			e.dialedPort = a.Port()
		}
	case fieldSNI:
		e.Logged |= SNI
		e.ServerName = value
		// This is the SNI used between sidecars. Nothing else in an inbound log
		// identifies the Service.
		if strings.HasPrefix(value, "outbound_.") {
			e.parseClusterName(strings.ReplaceAll(value, "_.", "|"))
		}
	case fieldUserAgent:
		e.Logged |= UserAgent
		if !absent {
			e.Headers = append(e.Headers, query.Header{Name: "user-agent", Value: value})
		}
	case fieldForwardedFor:
		e.UnloggedClientIP = query.LastForwardedAddress(value)
	case fieldCluster:
		e.loggedByClientProxy = e.loggedByClientProxy || strings.HasPrefix(value, "outbound|")
		e.parseClusterName(value)
	case fieldPort:
		port, err := strconv.ParseUint(value, 10, 16)
		e.malformed = e.malformed || (err != nil && !absent)
		if port != 0 {
			e.Logged |= Port
			e.Port = cmp.Or(e.Port, uint16(port))
			e.dialedPort = uint16(port)
		}
	case fieldStatus:
		status, err := strconv.ParseUint(value, 10, 16)
		e.Status = int(status)
		e.malformed = e.malformed || (err != nil && !absent)
	case fieldGRPCStatus:
		e.outcome.grpcStatus = cmp.Or(value, e.outcome.grpcStatus)
	case fieldUpstreamHost:
		e.outcome.hasUpstream = !absent
		e.outcome.lacksUpstream = absent
	case fieldResponseCodeDetails:
		e.outcome.details = cmp.Or(e.outcome.details, value)
		e.isHTTP = e.isHTTP || strings.HasPrefix(value, "http1.") || strings.HasPrefix(value, "http2.")
		e.WasDenied = e.WasDenied || strings.HasPrefix(value, "rbac_access_denied") ||
			strings.HasPrefix(value, "ext_authz_denied")
	case fieldProtocol:
		e.isHTTP = e.isHTTP || strings.HasPrefix(value, "HTTP/")
	case fieldOther:
	}
}

// parseClusterName sets the Service and port of e from a cluster name in
// istiod's format, <direction>|<port>|<subset or protocol>|<host>.
func (e *LogEntry) parseClusterName(name string) {
	c, _ := istioname.ParseCluster(strings.TrimSuffix(name, ";"))
	e.atDestination = e.atDestination || c.Direction == istioname.Inbound
	e.atWaypoint = e.atWaypoint || c.Direction == istioname.InboundVIP
	if c.Host == "" || e.ServiceHost != "" {
		return
	}
	e.ServiceHost = strings.ToLower(c.Host)
	e.hostFromRoute = c.Direction == istioname.InboundVIP
	if c.Port != 0 {
		e.Logged |= Port
		e.Port = c.Port
	}
}

// finish completes the log entry e after all fields of its line have been
// parsed. It sets the request attributes that depend on several fields, and
// reports whether e is a valid entry.
func (e *LogEntry) finish() (ok bool) {
	if e.malformed {
		return false
	}
	e.recognizeRouteAtWaypoint()
	if logsPeerAsClient := e.RemoteIP.IsValid() && e.RemoteIP == e.SourceIP; !logsPeerAsClient {
		e.UnloggedClientIP = netip.Addr{}
	}
	e.identityNotLogged = e.loggedByClientProxy && e.Logged&Identity != 0 &&
		e.ClientIdentity == ""
	if e.identityNotLogged {
		e.Logged &^= Identity
	}
	host, _, _ := strings.Cut(strings.ToLower(e.Host), ":")
	if e.atDestination && e.ServiceHost == "" && strings.HasSuffix(host, ".svc.cluster.local") {
		// A sidecar's inbound cluster name has no host.
		e.ServiceHost = host
	}
	e.resolveGRPCStatus()
	noMethod := e.Logged&Method != 0 && e.Method == ""
	e.invalidRequest = noMethod && (e.isHTTP || e.Status >= 400) && !e.WasDenied
	if e.invalidRequest {
		return true
	}
	e.IsTCPConnection = noMethod || e.Logged&(Method|Path) == 0
	if e.IsTCPConnection {
		return e.ServiceHost != "" || e.Logged&(Port|Identity) != 0
	}
	if strings.ContainsFunc(e.Path, func(c rune) bool { return c <= ' ' || c == '"' || c == 0x7f }) {
		// These characters are invalid in a request line and in HTTP/2 (RFC
		// 9113, section 8.3.1).
		return false
	}
	return strings.HasPrefix(e.Path, "/") || e.Path == "*" || e.Method == "CONNECT"
}

// isMethodToken reports whether s can be an HTTP method (RFC 9110, section
// 5.6.2). The empty string is accepted as the method of a non-HTTP connection.
func isMethodToken(s string) bool {
	if s != "" && !unicode.IsLetter(rune(s[0])) {
		// HTTP allows this, but in a log it is a number or a date in the wrong
		// position.
		return false
	}
	return !strings.ContainsFunc(s, func(c rune) bool {
		return (c < '0' || c > '9') && (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') &&
			!strings.ContainsRune("!#$%&'*+-.^_`|~", c)
	})
}

// isIdentity reports whether s is a SPIFFE ID, either with its scheme or in the
// form used in policies. The string may hold several IDs joined by commas.
func isIdentity(s string) bool {
	return (strings.HasPrefix(s, istioname.Scheme) || strings.Contains(s, "/ns/")) && !strings.ContainsAny(s, " \"'\t")
}

// parseAddress parses an IP address with or without a port. It returns false
// for Unix sockets and Envoy's internal listeners, which have no IP address.
// Any other invalid value also marks e as malformed.
func (e *LogEntry) parseAddress(s string) (netip.AddrPort, bool) {
	if a, err := netip.ParseAddrPort(s); err == nil {
		return a, true
	}
	a, err := netip.ParseAddr(s)
	if err != nil && s != "" && !strings.HasPrefix(s, "envoy://") && s[0] != '/' && s[0] != '@' {
		e.malformed = true
	}
	return netip.AddrPortFrom(a, 0), err == nil
}
