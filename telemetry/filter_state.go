package telemetry

import (
	"fmt"
	"net/netip"
	"strconv"
)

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
