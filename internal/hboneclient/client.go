// Package ztunnel is the client's end of HBONE, for commands that send through a waypoint: `waypoint demo` and `waypoint conformance`.
package hboneclient

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"

	"github.com/gowaypoint/gowaypoint/waypoint/h2"
)

// Connect makes an HBONE connection of a TCP connection to a waypoint, with the certificate of the client whose tunnels it will carry. The waypoint has to prove an
// identity, such as spiffe://cluster.local/ns/shop/sa/waypoint, or ns/shop/sa/waypoint in any trust domain; "" is whoever has a certificate of these roots.
func Connect(
	ctx context.Context, raw net.Conn, client tls.Certificate, roots *x509.CertPool, identity string,
) (*h2.Conn, error) {
	t := tls.Client(raw, &tls.Config{
		Certificates: []tls.Certificate{client}, NextProtos: []string{"h2"}, MinVersion: tls.VersionTLS13,
		// A peer of a mesh is known by its SPIFFE identity and has no host name.
		InsecureSkipVerify: true, VerifyConnection: func(s tls.ConnectionState) error {
			return verifyWaypointCert(&s, roots, identity)
		}, //nolint:gosec // see above
	})
	if err := t.HandshakeContext(ctx); err != nil {
		_ = raw.Close() // the handshake's error is the one to tell
		return nil, err
	}
	conn := h2.NewClient(t, h2.Options{})
	go func() { _ = conn.Serve() }() // its end shows at the next Open
	return conn, nil
}

func verifyWaypointCert(s *tls.ConnectionState, roots *x509.CertPool, identity string) error {
	if len(s.PeerCertificates) == 0 {
		return errors.New("the waypoint presented no certificate")
	}
	leaf, intermediates := s.PeerCertificates[0], x509.NewCertPool()
	for _, c := range s.PeerCertificates[1:] {
		intermediates.AddCert(c)
	}
	_, err := leaf.Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	})
	if err != nil {
		return err
	}
	for _, u := range leaf.URIs {
		if identity == "" || u.String() == identity || u.Path == "/"+identity {
			return nil
		}
	}
	return fmt.Errorf("the waypoint's identity is %v, expected %s", leaf.URIs, identity)
}
