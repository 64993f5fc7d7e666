package failures

import (
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// A Failure describes why one request or TCP session failed. Fields that are
// unknown or irrelevant to the cause are zero. A Failure is never modified
// after it is built, so callers may retain it.
type Failure struct {
	Cause Cause `json:"cause"`
	// Session reports whether the failure concerns a TCP session instead of an
	// HTTP request.
	Session bool `json:"session,omitempty"`
	// Service is the destination service.
	Service Service `json:"service"`
	// Subset is the DestinationRule subset that the route rule selects.
	Subset string `json:"subset,omitempty"`
	// Rule is the resource, such as a VirtualService, whose route rule matched
	// the request. For [NoRoute] and [NoMatch] it is a resource none of whose
	// rules matched, and Others lists any further such resources.
	Rule   Object   `json:"rule"`
	Others []Object `json:"others,omitempty"`
	// Pool is the DestinationRule for the service, if it is known.
	Pool Object `json:"pool"`
	// Endpoint is the endpoint of the last attempt.
	Endpoint Endpoint `json:"endpoint"`
	// Cluster is the endpoint's cluster, if it is known not to be the proxy's.
	Cluster string `json:"cluster,omitempty"`
	// ViaGateway reports whether the endpoint is in another network.
	// Endpoint.Address is then that of the network's east-west gateway.
	ViaGateway bool `json:"via_gateway,omitempty"`
	// Hop is where a connection through an east-west gateway failed. It is
	// empty if that is unknown.
	Hop Hop `json:"hop,omitempty"`
	// Endpoints is the number of endpoints in the service or subset. It is set
	// only for causes to which it is relevant.
	Endpoints int `json:"endpoints,omitempty"`
	// OutlierDetection reports whether the service or subset has outlier
	// detection. It is set only for [EndpointsEjected].
	OutlierDetection bool `json:"outlier_detection,omitempty"`
	// Limit is the time limit that was exceeded, and Most is the count limit
	// that was reached. Setting names the configuration field that sets the
	// limit.
	Limit   time.Duration `json:"limit,omitempty"`
	Most    uint32        `json:"most,omitempty"`
	Setting string        `json:"setting,omitempty"`
	// After is how long the request had been running when it failed.
	After time.Duration `json:"after,omitempty"`
	// Sent reports whether the request had been sent to the endpoint. Begun
	// reports whether the endpoint had started to respond.
	Sent  bool `json:"sent,omitempty"`
	Begun bool `json:"begun,omitempty"`
	// Phase is where a request that timed out spent most of its time. It is
	// empty if the proxy was mostly waiting for the endpoint.
	Phase Phase `json:"phase,omitempty"`
	// ReusedConnection reports that the endpoint closed an idle keep-alive
	// connection just as the proxy sent the request on it.
	ReusedConnection bool `json:"reused_connection,omitempty"`
	// FailedOpen reports that the request continued without the filter that
	// failed.
	FailedOpen bool `json:"failed_open,omitempty"`
	// RedirectLoop reports that the response redirects to a URL that is
	// redirected again, without end.
	RedirectLoop bool `json:"redirect_loop,omitempty"`
	// RewrittenPath is the path that the endpoint received, without its query
	// and parameters, if a route rewrote it.
	RewrittenPath string `json:"rewritten_path,omitempty"`
	// Status is the HTTP status returned by a route rule or by the application.
	Status int `json:"status,omitempty"`
	// Protocol is the protocol that the waypoint uses with the endpoint,
	// "HTTP/1.1" or "HTTP/2". It is set only if the endpoint has never
	// responded in that protocol. Speaks is the protocol that the endpoint uses
	// instead, or "" if that is unknown.
	Protocol string `json:"protocol,omitempty"`
	Speaks   string `json:"speaks,omitempty"`
	// Seen is the last time that the endpoint accepted a connection.
	Seen time.Time `json:"seen,omitzero"`
	// Said is the error message or other detail supplied by the client, the
	// endpoint, a filter or the network. It has been sanitized with [Clean],
	// and the request's header and query values have been removed.
	Said string `json:"said,omitempty"`
	// ZtunnelCertificateExpired is true if the endpoint is unreachable because its
	// ztunnel has presented an expired certificate.
	ZtunnelCertificateExpired bool `json:"ztunnel_certificate_expired,omitempty"`
	// LacksRevocationList is true if the endpoint is unreachable because the waypoint has no
	// current revocation list for the issuer of its ztunnel's certificate.
	LacksRevocationList bool `json:"lacks_revocation_list,omitempty"`
	// Held is not empty if the request used the last valid configuration of its
	// Service instead of the newest. It is a clause that says why.
	Held string `json:"held,omitempty"`
	// Has lists the values that exist instead of the requested one, such as the
	// service's ports or the paths of the route rules. Each has been sanitized
	// with [Clean].
	Has []string `json:"has,omitempty"`
}

// A Phase names the step of request processing that caused a timeout, when the
// upstream endpoint was not the cause. For example, the request may have spent
// most of its time in an injected fault delay.
type Phase string

// The values of [Failure.Phase].
const (
	PhaseFaultDelay    Phase = "fault_delay"    // a VirtualService injected a delay
	PhaseBeforeSending Phase = "before_sending" // filters ran, or the proxy was connecting
	PhaseUpload        Phase = "upload"         // the client was sending the request body
)

// An Object identifies a Kubernetes or Istio resource.
type Object struct {
	// Kind is empty for something that is not a resource, such as an external
	// host.
	Kind      string `json:"kind,omitempty"`
	Name      string `json:"name,omitempty"`
	Namespace string `json:"namespace,omitempty"`
}

func (o Object) String() string {
	if o.Namespace == "" {
		return o.Kind + " " + o.Name
	}
	return o.Kind + " " + o.Name + "." + o.Namespace
}

// A Service identifies a destination service and the port that the client
// addressed.
type Service struct {
	Object
	Host string `json:"host,omitempty"` // "cart.shop.svc.cluster.local"
	Port uint16 `json:"port,omitempty"`
}

func (s Service) String() string {
	name := s.nameWithoutPort()
	if s.Port == 0 {
		return name
	}
	return name + " port " + strconv.Itoa(int(s.Port))
}

// nameWithoutPort returns the name of the service for use in messages, without
// the port.
func (s Service) nameWithoutPort() string {
	switch {
	case s.Host == "" && s.Name == "":
		return "the destination"
	case s.Kind == "Service" && s.Name != "":
		return s.Object.String()
	case s.Kind != "":
		return s.Kind + " host " + s.Host
	}
	return s.Host
}

// An Endpoint identifies a pod or an address outside the cluster. The port in
// Address is the targetPort.
type Endpoint struct {
	Object
	Address netip.AddrPort `json:"address,omitzero"`
}

func (e Endpoint) String() string {
	switch {
	case e.Kind != "" && e.Address.IsValid():
		return e.shortName() + " (" + e.Address.Addr().String() + ")"
	case e.Address.IsValid():
		return "endpoint " + e.Address.String()
	case e.Name != "":
		return "endpoint " + e.Name
	}
	return "the endpoint"
}

// shortName returns the name of the endpoint for use in messages. For a pod it
// omits the address.
func (e Endpoint) shortName() string {
	if e.Kind != "" {
		return "pod " + e.Name + "." + e.Namespace
	}
	return e.String()
}

// maxSanitizedStringBytes is the length in bytes at which [Clean] truncates a
// string.
const maxSanitizedStringBytes = 300

// Clean sanitizes a string supplied by a client or an endpoint for use in a log
// line. It joins multiple lines with semicolons, truncates the result to 300
// bytes followed by an ellipsis, and replaces unprintable characters. The
// result shares no memory with s.
func Clean(s string) string {
	if strings.ContainsAny(s, "\r\n\t") {
		s = joinLines(s)
	}
	cut := len(s) > maxSanitizedStringBytes
	if cut {
		s = s[:maxSanitizedStringBytes]
	}
	s = strings.Map(func(r rune) rune {
		if !strconv.IsPrint(r) {
			return '\uFFFD'
		}
		return r
	}, strings.ToValidUTF8(s, "\uFFFD"))
	if cut {
		return s + "…"
	}
	return strings.Clone(s)
}

// joinLines joins the lines of s into a single line, for example those of an
// errors.Join message. It separates them with semicolons unless a line already
// ends in punctuation.
func joinLines(s string) string {
	var b strings.Builder
	for line := range strings.FieldsFuncSeq(s[:min(len(s), 2*maxSanitizedStringBytes)], func(r rune) bool {
		return r == '\n' || r == '\r'
	}) {
		line = strings.TrimSpace(strings.ReplaceAll(line, "\t", " "))
		text := b.String()
		switch {
		case line == "":
			continue
		case text == "":
		case strings.ContainsRune(".,;:", rune(text[len(text)-1])):
			b.WriteByte(' ')
		default:
			b.WriteString("; ")
		}
		b.WriteString(line)
	}
	return b.String()
}

// HashReason returns a hash of the given message that ignores digits and quoted
// strings. Messages that differ only in times, addresses or client input
// therefore have the same hash.
func HashReason(sentence string) uint64 {
	const offset, prime = 14695981039346656037, 1099511628211 // FNV-1a
	sum, quoted := uint64(offset), false
	for i := range len(sentence) {
		b := sentence[i]
		switch {
		case b == '"' && (i == 0 || sentence[i-1] != '\\'):
			quoted = !quoted
		case quoted, b >= '0' && b <= '9':
		default:
			sum = (sum ^ uint64(b)) * prime
		}
	}
	return sum
}
