package hbone

import (
	"context"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// PeerInfo is the workload metadata that the proxy at the far end of a tunnel
// sent in its response to CONNECT.
type PeerInfo struct {
	Baggage string
	// Identity is the URI SAN in the peer certificate of the connection that
	// carries the tunnel.
	Identity string
}

// ConnectWithPeerInfo is like [Connect], but also saves the response's peer
// metadata for [PeerInfoOf].
func ConnectWithPeerInfo(
	ctx context.Context, s *h2.Stream, authority string, headers []header.Field, usePost bool,
) (message.TransportConn, error) {
	var head message.Head
	conn, err := sendConnect(ctx, s, &head, authority, headers, usePost)
	if baggage := head.Fields.Value(header.Baggage); err == nil && baggage != "" {
		s.SetUserData(&PeerInfo{Baggage: strings.Clone(baggage), Identity: peerIdentity(s.Conn().Transport())})
	}
	return conn, err
}

// peerIdentity returns the URI SAN of the TLS peer of transport. It returns ""
// if transport does not use TLS or the certificate does not have exactly one
// URI.
func peerIdentity(transport any) string {
	conn, _ := transport.(message.TransportConn)
	state := TLSState(conn)
	if state != nil && len(state.PeerCertificates) > 0 && len(state.PeerCertificates[0].URIs) == 1 {
		return state.PeerCertificates[0].URIs[0].String()
	}
	return ""
}

// PeerInfoOf returns the peer metadata of c, which is a tunnel or a TLS
// connection inside a tunnel. It returns nil if c is not tunneled or the peer
// sent no metadata.
func PeerInfoOf(c any) *PeerInfo {
	if t, ok := TunnelOf(c).(interface{ StreamUserData() any }); ok {
		info, _ := t.StreamUserData().(*PeerInfo)
		return info
	}
	return nil
}
