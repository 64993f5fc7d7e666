package testmesh

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

// CA signs workload certificates of trust domain cluster.local. It lives as long as the process.
type CA struct {
	root    *testpki.Certificate
	pool    *x509.CertPool
	RootPEM []byte
}

// NewCA makes a new root.
func NewCA() (*CA, error) {
	template := testpki.CATemplate("")
	template.Subject.Organization = []string{"cluster.local"}
	template.NotBefore = time.Now().Add(-time.Minute)
	root := testpki.SelfSigned(template)
	return &CA{root: root, pool: root.Pool(), RootPEM: root.PEM()}, nil
}

// Identity is a workload's certificate, as PEM for the proxies and as a value for us.
type Identity struct {
	SPIFFE      string
	CertPEM     []byte // the leaf; the root signed it
	KeyPEM      []byte
	Certificate tls.Certificate

	ca *CA
}

// Issue makes an identity spiffe://cluster.local/ns/<namespace>/sa/<account>. The key is P-256 for all, so that handshakes
// cost the same everywhere.
func (ca *CA) Issue(namespace, account string) (*Identity, error) {
	id := &url.URL{Scheme: "spiffe", Host: "cluster.local", Path: "/ns/" + namespace + "/sa/" + account}
	c := ca.root.Issue(ca.template(0, id))
	return &Identity{SPIFFE: id.String(), CertPEM: c.PEM(), KeyPEM: c.KeyPEM(), Certificate: c.TLS(), ca: ca}, nil
}

// TLS is the configuration of either side of an HBONE connection, with ztunnel's choices: TLS 1.3, h2, X25519 first, no
// resumption, and a peer whose certificate the root has signed and that is peer, unless peer is empty.
func (id *Identity) TLSConfig(peer string) *tls.Config {
	return &tls.Config{
		Certificates:                []tls.Certificate{id.Certificate},
		MinVersion:                  tls.VersionTLS13,
		NextProtos:                  []string{"h2"},
		CurvePreferences:            []tls.CurveID{tls.X25519, tls.CurveP256},
		SessionTicketsDisabled:      true,
		DynamicRecordSizingDisabled: true,
		ClientAuth:                  tls.RequireAndVerifyClientCert,
		ClientCAs:                   id.ca.pool,
		InsecureSkipVerify:          true, //nolint:gosec // of the host name, which SPIFFE certificates lack; the chain is checked below
		VerifyConnection: func(s tls.ConnectionState) error {
			if s.NegotiatedProtocol != "h2" {
				return fmt.Errorf("the peer speaks %q, not h2", s.NegotiatedProtocol)
			}
			if len(s.PeerCertificates) == 0 {
				return errors.New("the peer shows no certificate")
			}
			leaf := s.PeerCertificates[0]
			if _, err := leaf.Verify(x509.VerifyOptions{Roots: id.ca.pool,
				KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}); err != nil {
				return err
			}
			if len(leaf.URIs) != 1 || peer != "" && leaf.URIs[0].String() != peer {
				return fmt.Errorf("the peer is %v, not %s", leaf.URIs, peer)
			}
			return nil
		},
	}
}

// KeyPEM is the private key, for programs that make identities of their own.
func (ca *CA) KeyPEM() ([]byte, error) { return ca.root.KeyPEM(), nil }
