package hbone

import (
	"context"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// Told is what the proxy at the far end of a tunnel said of the workload there when it answered the CONNECT.
type PeerInfo struct {
	Baggage string // the header
	// Identity is the URI in the certificate of the connection that the tunnel is in.
	Identity string
}

// ConnectTold is [Connect], and keeps what the answer told for [ToldOf].
func ConnectWithPeerInfo(
	ctx context.Context, s *h2.Stream, authority string, headers []header.Field, usePost bool,
) (message.Conn, error) {
	var head message.Head
	conn, err := sendConnect(ctx, s, &head, authority, headers, usePost)
	if baggage := head.Fields.Value(header.Baggage); err == nil && baggage != "" {
		s.SetNote(&PeerInfo{Baggage: strings.Clone(baggage), Identity: peerIdentity(s.Conn().Transport())})
	}
	return conn, err
}

// identityOf is the peer's on a TLS connection, else empty.
func peerIdentity(transport any) string {
	conn, _ := transport.(message.Conn)
	if state := TLSState(conn); state != nil && len(state.PeerCertificates) > 0 &&
		len(state.PeerCertificates[0].URIs) == 1 {
		return state.PeerCertificates[0].URIs[0].String()
	}
	return ""
}

// ToldOf is what was told of the far end of a connection, which may be TLS inside of a tunnel; nil: nothing, or there is no tunnel.
func PeerInfoOf(c any) *PeerInfo {
	if t, ok := c.(*TLSConn); ok {
		tunnel, ok := t.NetConn().(*tunnelConn)
		if !ok {
			return nil
		}
		return PeerInfoOf(tunnel.Conn)
	}
	if t, ok := c.(interface{ Note() any }); ok {
		info, _ := t.Note().(*PeerInfo)
		return info
	}
	return nil
}
