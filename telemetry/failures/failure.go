package failures

import (
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// Failure is why one request or TCP session failed. Fields that a cause does not need, or that are not known, are zero. It is not changed once
// it has been made, and may be kept.
type Failure struct {
	Cause Cause `json:"cause"`
	// Session tells that it was a TCP session, and no request.
	Session bool `json:"session,omitempty"`
	// Service is where it was to go.
	Service Service `json:"service"`
	// Subset is that of the DestinationRule that the rule names.
	Subset string `json:"subset,omitempty"`
	// Rule is the object whose rule the request followed, or, for NoRoute and NoMatch, none of whose rules matches it. Others are further ones.
	Rule   Object   `json:"rule"`
	Others []Object `json:"others,omitempty"`
	// Pool is the DestinationRule for the service, if there is one that is known.
	Pool Object `json:"pool"`
	// Endpoint is that of the last attempt.
	Endpoint Endpoint `json:"endpoint"`
	// Endpoints counts those of the service, or subset, as far as that matters.
	Endpoints int `json:"endpoints,omitempty"`
	// Limit is the time that was exceeded, Most the number that was reached, and Setting the field that sets either.
	Limit   time.Duration `json:"limit,omitempty"`
	Most    uint32        `json:"most,omitempty"`
	Setting string        `json:"setting,omitempty"`
	// After is how long the request had taken by then.
	After time.Duration `json:"after,omitempty"`
	// Sent tells that the endpoint had the request, and Begun that its answer had begun.
	Sent  bool `json:"sent,omitempty"`
	Begun bool `json:"begun,omitempty"`
	// Phase is where a request that timed out spent most of its time. It is empty if
	// the proxy was mostly waiting for the endpoint.
	Phase Phase `json:"phase,omitempty"`
	// ReusedConnection reports that the endpoint closed an idle keep-alive connection
	// just as the proxy sent the request on it.
	ReusedConnection bool `json:"reused_connection,omitempty"`
	// RedirectLoop reports that the response redirects to a URL that is redirected
	// again, without end.
	RedirectLoop bool `json:"redirect_loop,omitempty"`
	// RewrittenPath is the path that the endpoint received, without the query, if a
	// route rewrote it.
	RewrittenPath string `json:"rewritten_path,omitempty"`
	// Status is what a rule or the application answered.
	Status int `json:"status,omitempty"`
	// Protocol is what the waypoint speaks to the endpoint, "HTTP/1.1" or "HTTP/2", if the endpoint has never answered in it. Speaks is what it speaks
	// instead; "": that is not known.
	Protocol string `json:"protocol,omitempty"`
	Speaks   string `json:"speaks,omitempty"`
	// Seen is when the endpoint accepted a connection last.
	Seen time.Time `json:"seen,omitzero"`
	// Said is what the client, the endpoint, a filter or the network said. [Clean] has cut it.
	Said string `json:"said,omitempty"`
	// Has is what is there instead of what was asked for: ports, paths of rules. [Clean] has cut each.
	Has []string `json:"has,omitempty"`
}

// A Phase is a part of a request's duration that is not the endpoint's fault.
type Phase string

// The values of [Failure.Phase].
const (
	PhaseFaultDelay    Phase = "fault_delay"    // a VirtualService injected a delay
	PhaseBeforeSending Phase = "before_sending" // filters ran, or the proxy was connecting
	PhaseUpload        Phase = "upload"         // the client was sending the request body
)

// Object is an object of Kubernetes or Istio.
type Object struct {
	Kind      string `json:"kind,omitempty"` // "" of what is none, such as a host outside
	Name      string `json:"name,omitempty"`
	Namespace string `json:"namespace,omitempty"`
}

func (o Object) String() string {
	if o.Namespace == "" {
		return o.Kind + " " + o.Name
	}
	return o.Kind + " " + o.Name + "." + o.Namespace
}

// Service is a destination and the port of it that was asked for.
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

// name is the service without its port.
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

// Endpoint is a pod, or an address outside of the cluster. The port is the targetPort.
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

// name is the endpoint without its address, if it has a name.
func (e Endpoint) shortName() string {
	if e.Kind != "" {
		return "pod " + e.Name + "." + e.Namespace
	}
	return e.String()
}

// longest is where texts of others are cut, in bytes.
const maxCleanBytes = 300

// Clean makes a text that a client or an endpoint chose fit for a line of a log: it is cut, a line break becomes a semicolon, and what is no
// printable character is replaced. It shares no memory with s.
func Clean(s string) string {
	if strings.ContainsAny(s, "\r\n\t") {
		s = joinLines(s)
	}
	cut := len(s) > maxCleanBytes
	if cut {
		s = s[:maxCleanBytes]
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

// oneLine joins the lines of a text, such as the errors of errors.Join.
func joinLines(s string) string {
	var b strings.Builder
	for line := range strings.FieldsFuncSeq(s[:min(len(s), 2*maxCleanBytes)], func(r rune) bool {
		return r == '\n' || r == '\r'
	}) {
		line = strings.TrimSpace(strings.ReplaceAll(line, "\t", " "))
		switch text := b.String(); {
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
