// Package hboneclient implements the client side of HBONE for the commands that
// send traffic through a waypoint: "waypoint demo" and "waypoint conformance".
package hboneclient

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

// Connect establishes an HBONE connection over raw, a TCP connection to a
// waypoint. It authenticates with client, the certificate of the workload whose
// tunnels the connection will carry.
//
// The waypoint's certificate must chain to roots and have the given identity.
// The identity is a full SPIFFE ID such as
// spiffe://cluster.local/ns/shop/sa/waypoint, or a path such as
// ns/shop/sa/waypoint, which matches in any trust domain. An empty identity
// accepts any.
func Connect(
	ctx context.Context, raw net.Conn, client tls.Certificate, roots *x509.CertPool, identity string,
) (*h2.Conn, error) {
	t := tls.Client(raw, &tls.Config{
		Certificates: []tls.Certificate{client},
		NextProtos:   []string{"h2"},
		MinVersion:   tls.VersionTLS13,
		// A mesh peer has a SPIFFE identity instead of a host name, so
		// VerifyConnection replaces the default verification.
		InsecureSkipVerify: true,
		VerifyConnection: func(s tls.ConnectionState) error {
			return verifyWaypointCert(&s, roots, identity)
		},
	})
	if err := t.HandshakeContext(ctx); err != nil {
		_ = raw.Close() // report the handshake error instead
		return nil, err
	}
	conn := h2.NewClient(t, h2.Options{})
	go func() { _ = conn.Serve() }() // a failure shows up in the next Open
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
		Roots:         roots,
		Intermediates: intermediates,
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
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
