package telemetry

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
)

// HeaderLines is a header block that can be iterated over, in addition to the
// lookups of [Headers]. It is a separate interface because only callers that
// need header sizes or all header names use it.
type HeaderLines interface {
	Headers
	// Lines calls yield for each header line, including pseudo-headers, until
	// yield returns false. It is a range-over-func iterator.
	Lines(yield func(name, value string) bool)
}

// HeaderSize returns the total length in bytes of all names and values in h,
// which is how Envoy measures a header block. It returns 0 if h does not
// implement [HeaderLines].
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

// RequestHeader returns the value of the request header with the given
// lowercase name, and reports whether the header is present. Pseudo-headers,
// host and x-request-id are read from the record's own fields first, so that
// logs agree with the metrics and the span.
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

// FirstLine is an optional interface for implementations of [Headers]. Its
// method returns only the first value of a repeated header, instead of all
// values joined. Access log operators such as %REQ(name)% print that first
// value.
type FirstLine interface {
	First(name string) (value string, ok bool)
}

// First returns the first value of the named header in h, and reports whether
// the header is present. h may be nil.
//
// Separating the values of a repeated header requires h to have a First method
// (the [FirstLine] interface). Without it, First returns the result of h.Get,
// which may be all values joined.
func First(h Headers, name string) (string, bool) {
	if f, ok := h.(FirstLine); ok {
		return f.First(name)
	}
	return getHeader(h, name)
}

// UpstreamLocal returns the local address of the upstream connection, formatted
// as Envoy prints it. It returns "" if there was no upstream connection.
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

// ResponseHeader returns the value of the response header with the given
// lowercase name, and reports whether the header is present. For ":status" it
// returns the response code.
func (r *Record) ResponseHeader(name string) (string, bool) {
	if name == ":status" {
		if r.ResponseCode <= 0 || r.ResponseCode >= len(statusCodeStrings) {
			return "", false
		}
		return statusCodeStrings[r.ResponseCode], true
	}
	v, ok := getHeader(r.ResponseHeaders, name)
	if !ok && name == "x-envoy-upstream-service-time" {
		// The proxy adds this header itself, possibly only while it writes the
		// response headers.
		if d, known := r.UpstreamServiceTime.Get(); known {
			return strconv.FormatInt(d.Milliseconds(), 10), true
		}
	}
	return v, ok
}

// ResponseTrailer returns the value of the response trailer with the given
// lowercase name, and reports whether the trailer is present.
func (r *Record) ResponseTrailer(name string) (string, bool) {
	return getHeader(r.ResponseTrailers, name)
}

func getHeader(h Headers, name string) (string, bool) {
	if h == nil {
		return "", false
	}
	return h.Get(name)
}

// statusCodeStrings holds the decimal form of each HTTP status code, so that
// %RESP(:STATUS)% does not allocate.
var statusCodeStrings = func() (t [1000]string) {
	for i := range t {
		t[i] = strconv.Itoa(i)
	}
	return
}()

// The filter state keys under which istiod's configuration writes and reads the
// peer and local principals.
const (
	peerPrincipalKey  = "io.istio.peer_principal"
	localPrincipalKey = "io.istio.local_principal"
)

// GRPCStatsKey is the filter state key under which Envoy's grpc_stats filter
// stores the number of request and response messages.
const GRPCStatsKey = "envoy.filters.http.grpc_stats"

// StateText returns the filter state object with the given key as a string, and
// reports whether the object exists. For the keys of the peer and local
// principals, it reads r.PeerPrincipal and r.LocalPrincipal.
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

// filterStateAddress returns the address stored in filter state under key. It
// returns false if key is not an address key or holds no valid address.
func (r *Record) filterStateAddress(key string) (netip.AddrPort, bool) {
	if !StateIsAddress(key) {
		return netip.AddrPort{}, false
	}
	v, _ := r.StateText(key)
	a, err := netip.ParseAddrPort(v)
	return a, err == nil
}

// StateIsAddress reports whether key is one of the Envoy filter state keys
// whose value is an IP address and port, such as
// envoy.filters.listener.original_dst.local_ip. Such a value can be printed as
// a string or through its fields "ip" and "port". It cannot be printed with
// %FILTER_STATE(key:TYPED)%, because it has no protobuf form.
func StateIsAddress(key string) bool {
	switch key {
	case "envoy.filters.listener.original_dst.local_ip", "envoy.filters.listener.original_dst.remote_ip",
		"envoy.network.transport_socket.original_dst_address":
		return true
	}
	return false
}

// StateField returns one named field of the filter state object with the given
// key, as printed by %FILTER_STATE(key:FIELD:name)%, and reports whether the
// field exists. For the fields of peer objects, use [PeerFieldGetter].
func (r *Record) StateField(key, name string) (string, bool) {
	if a, ok := r.filterStateAddress(key); ok {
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

// StatePeer returns the workload metadata that Istio stores under a filter
// state key. It returns the client's workload for "downstream_peer" and its
// aliases, and the endpoint's workload for "upstream_peer" and its aliases.
//
// The result isPeer is false for all other keys. The result peer is nil if the
// workload is unknown.
func (r *Record) StatePeer(key string) (peer *Peer, isPeer bool) {
	switch key {
	case "downstream_peer", "downstream_peer_obj", "wasm.downstream_peer":
		// The wasm key is used up to Istio 1.24.
		return r.Source, true
	case "upstream_peer", "upstream_peer_obj", "wasm.upstream_peer":
		return r.Destination, true
	}
	return nil, false
}

// malformedGRPCCode is the code that Envoy reports for a grpc-status header
// that is not a number.
const malformedGRPCCode = -1

// GRPCCode returns the gRPC status code that logs and CEL expressions see. This
// is the response's grpc-status, whether or not the request was a gRPC request,
// or -1 if that value is not a number. Without a grpc-status, the code is
// derived from the HTTP status with [HTTPToGRPC]. ok is false if there was no
// response.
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

// ServerError reports whether the gRPC status code indicates a server-side
// failure. Envoy uses the same classification when it tags spans.
func ServerError(code int) bool {
	switch code {
	case 2, 4, 8, 12, 13, 14, 15:
		// The codes are Unknown, DeadlineExceeded, ResourceExhausted,
		// Unimplemented, Internal, Unavailable and DataLoss.
		return true
	}
	return false
}

// HTTPToGRPC returns the gRPC status code for an HTTP status code, as defined
// by "HTTP to gRPC Status Code Mapping" in the gRPC specification.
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

// internalAddressPrefix is the prefix of an Envoy internal address. Envoy uses
// such an address for an endpoint that it reaches through an internal listener,
// for example over HBONE.
const internalAddressPrefix = "envoy://"

// UpstreamInternal reports whether r.UpstreamHost is an Envoy internal address
// ("envoy://…"). Such an address has an endpoint ID and no port.
func (r *Record) UpstreamInternal() bool {
	return strings.HasPrefix(r.UpstreamHost, internalAddressPrefix)
}

// UpstreamRemote returns the remote address of the upstream connection,
// formatted as Envoy prints it. It returns "" if there was no upstream
// connection.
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
