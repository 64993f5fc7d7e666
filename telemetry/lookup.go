package telemetry

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
)

// HeaderLines is a [Headers] that can also be gone through. Only who needs sizes or all names asks for it, so it is not part of
// Headers itself.
type HeaderLines interface {
	Headers
	// Lines calls yield with each line, pseudo-headers included, until yield returns false. It is a range-over-func iterator.
	Lines(yield func(name, value string) bool)
}

// HeaderSize is the number of bytes of all names and values, which is how Envoy counts a header block; 0 for a block that cannot
// be gone through.
func HeaderSize(h Headers) int {
	lines, ok := h.(HeaderLines)
	if !ok {
		return 0
	}
	n := 0
	for name, value := range lines.Lines {
		n += len(name) + len(value)
	}
	return n
}

// RequestHeader looks a request header up, by its name in lower case. The pseudo-headers come from the record, so that a log says
// the same as the metrics and the span.
func (r *Record) RequestHeader(name string) (string, bool) {
	var v string
	switch name {
	case ":method":
		v = r.Method
	case ":path":
		v = r.Path
	case ":authority", "host":
		v = r.Authority
	case ":scheme":
		v = r.Scheme
	case "x-request-id":
		v = r.RequestID
	}
	if v != "" {
		return v, true
	}
	return getHeader(r.RequestHeaders, name)
}

// FirstLine is a [Headers] that can also tell the first line of a name alone, which is what %REQ(…)% and its kin print.
type FirstLine interface {
	First(name string) (value string, ok bool)
}

// First is the first line of a header, of those that Get joins.
func First(h Headers, name string) (string, bool) {
	if f, ok := h.(FirstLine); ok {
		return f.First(name)
	}
	return getHeader(h, name)
}

// UpstreamLocal is our side of the connection to the endpoint as Envoy prints it; empty without one.
func (r *Record) UpstreamLocal() string {
	switch {
	case r.Link == nil:
		return ""
	case r.Link.LocalText != "":
		return r.Link.LocalText
	case r.Link.Local.IsValid():
		return r.Link.Local.String()
	}
	return ""
}

// ResponseHeader looks a response header up; ":status" is the code.
func (r *Record) ResponseHeader(name string) (string, bool) {
	if name == ":status" {
		if r.ResponseCode <= 0 || r.ResponseCode >= len(statusCodeStrings) {
			return "", false
		}
		return statusCodeStrings[r.ResponseCode], true
	}
	v, ok := getHeader(r.ResponseHeaders, name)
	if !ok && name == "x-envoy-upstream-service-time" {
		// The proxy adds this header itself, perhaps only while it writes the head.
		if d, known := r.UpstreamServiceTime.Get(); known {
			return strconv.FormatInt(d.Milliseconds(), 10), true
		}
	}
	return v, ok
}

// ResponseTrailer looks a response trailer up.
func (r *Record) ResponseTrailer(name string) (string, bool) {
	return getHeader(r.ResponseTrailers, name)
}

func getHeader(h Headers, name string) (string, bool) {
	if h == nil {
		return "", false
	}
	return h.Get(name)
}

// statusText are the status codes as text, so that %RESP(:STATUS)% does not allocate.
var statusCodeStrings = func() (t [600]string) {
	for i := range t {
		t[i] = strconv.Itoa(i)
	}
	return
}()

// The principals as filter state, by the keys that istiod's configuration writes and reads.
const (
	peerPrincipalKey  = "io.istio.peer_principal"
	localPrincipalKey = "io.istio.local_principal"
)

// GRPCStatsKey is the filter state in which Envoy's filter grpc_stats leaves how many messages went each way.
const GRPCStatsKey = "envoy.filters.http.grpc_stats"

// StateText is a filter state object as text. The principals come from the record, where a filter has put them.
func (r *Record) StateText(key string) (string, bool) {
	switch {
	case key == peerPrincipalKey && r.PeerPrincipal != "":
		return r.PeerPrincipal, true
	case key == localPrincipalKey && r.LocalPrincipal != "":
		return r.LocalPrincipal, true
	case key == GRPCStatsKey:
		return fmt.Sprintf("%d,%d", r.RequestMessages, r.ResponseMessages), r.RequestMessages+r.ResponseMessages > 0
	case r.FilterState != nil:
		return r.FilterState.Plain(key)
	}
	return "", false
}

// stateAddress reads a filter state object that is an address.
func (r *Record) stateAddress(key string) (netip.AddrPort, bool) {
	if !StateIsAddress(key) {
		return netip.AddrPort{}, false
	}
	v, _ := r.StateText(key)
	a, err := netip.ParseAddrPort(v)
	return a, err == nil
}

// StateIsAddress tells whether a filter state key holds an address: an object with the fields ip and port, which has a text, and no
// protobuf form for %FILTER_STATE(key:TYPED)%.
func StateIsAddress(key string) bool {
	switch key {
	case "envoy.filters.listener.original_dst.local_ip", "envoy.filters.listener.original_dst.remote_ip",
		"envoy.network.transport_socket.original_dst_address":
		return true
	}
	return false
}

// StateField is a field of a filter state object: %FILTER_STATE(key:FIELD:name)%. The peers' are found by [PeerFieldGetter].
func (r *Record) StateField(key, name string) (string, bool) {
	if a, ok := r.stateAddress(key); ok {
		switch name {
		case "ip":
			return a.Addr().String(), true
		case "port":
			return strconv.Itoa(int(a.Port())), true
		}
		return "", false
	}
	if r.FilterState == nil {
		return "", false
	}
	return r.FilterState.Field(key, name)
}

// StatePeer is the peer that a filter state key stands for: the client's workload for the downstream keys, the endpoint's for the
// upstream ones. isPeer is false for any other key; the peer may be nil, when it is not known.
func (r *Record) StatePeer(key string) (peer *Peer, isPeer bool) {
	switch key {
	case "downstream_peer", "downstream_peer_obj", "wasm.downstream_peer": // the last one up to Istio 1.24
		return r.Source, true
	case "upstream_peer", "upstream_peer_obj", "wasm.upstream_peer":
		return r.Destination, true
	}
	return nil, false
}

// noGRPC is what Envoy makes of a grpc-status that is no number.
const malformedGRPCCode = -1

// GRPCCode is the gRPC status of the exchange as logs and expressions see it: the answer's grpc-status, be the request gRPC or not, and
// without one what the HTTP status means to a gRPC client. ok is false if there was no answer.
func (r *Record) GRPCCode() (code int, ok bool) {
	if code, ok := r.GRPCStatus.Code(); ok {
		return code, true
	}
	if r.GRPCStatus == MalformedGRPC {
		return malformedGRPCCode, true
	}
	for _, h := range [...]Headers{r.ResponseTrailers, r.ResponseHeaders} {
		if v, found := getHeader(h, "grpc-status"); found && v != "" {
			code, err := strconv.ParseUint(v, 10, 30)
			if err != nil {
				return malformedGRPCCode, true
			}
			return int(code), true
		}
	}
	if r.ResponseCode == 0 {
		return 0, false
	}
	return HTTPToGRPC(r.ResponseCode), true
}

// ServerError tells the gRPC codes for which the server is to blame, as Envoy tags spans.
func ServerError(code int) bool {
	switch code {
	case 2, 4, 8, 12, 13, 14, 15: // Unknown, DeadlineExceeded, ResourceExhausted, Unimplemented, Internal, Unavailable, DataLoss
		return true
	}
	return false
}

// HTTPToGRPC is the mapping of the gRPC specification ("HTTP to gRPC Status Code Mapping").
func HTTPToGRPC(code int) int {
	switch code {
	case 400:
		return 13
	case 401:
		return 16
	case 403:
		return 7
	case 404:
		return 12
	case 429, 502, 503, 504:
		return 14
	}
	return 2
}

// internalPrefix begins the address of an endpoint that Envoy reaches through itself, as it does those behind HBONE.
const internalAddressPrefix = "envoy://"

// UpstreamInternal tells whether the endpoint's address is one inside of Envoy: it has an endpoint id and no port.
func (r *Record) UpstreamInternal() bool {
	return strings.HasPrefix(r.UpstreamHost, internalAddressPrefix)
}

// UpstreamRemote is the upstream connection's remote address as Envoy prints it; empty without one.
func (r *Record) UpstreamRemote() string {
	switch {
	case r.Link == nil:
		return ""
	case r.UpstreamInternal():
		return r.UpstreamHost
	case r.UpstreamAddress.IsValid():
		return r.UpstreamAddress.String()
	}
	return ""
}
