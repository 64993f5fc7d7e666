package ztun

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	securityv1 "istio.io/api/security/v1alpha1"
)

// An Identity is a workload's certificate together with the root certificates
// of its mesh.
type Identity struct {
	SPIFFE      string
	Certificate tls.Certificate
	Roots       *x509.CertPool
}

// A CA describes how to reach istiod's certificate authority.
type CA struct {
	Address    string // istiod's TLS address, IP:15012
	ServerName string // a name in istiod's certificate
	RootPEM    []byte // from the ConfigMap istio-ca-root-cert
	ClusterID  string // istiod's name for this cluster
}

// FetchIdentity requests a workload certificate from istiod for the SPIFFE ID
// spiffe, with the given validity period. The token must belong to the service
// account in that ID and have the audience istio-ca.
func (ca CA) FetchIdentity(ctx context.Context, spiffe, token string, validity time.Duration) (*Identity, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	id, err := url.Parse(spiffe)
	if err != nil {
		return nil, err
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{URIs: []*url.URL{id}}, key)
	if err != nil {
		return nil, err
	}

	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca.RootPEM) {
		return nil, errors.New("no certificate in the mesh root")
	}
	conn, err := grpc.NewClient("passthrough:///"+ca.Address, grpc.WithTransportCredentials(
		credentials.NewTLS(&tls.Config{RootCAs: roots, ServerName: ca.ServerName})))
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }() // the connection is used for one call
	ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token, "ClusterID", ca.ClusterID)
	resp, err := securityv1.NewIstioCertificateServiceClient(conn).CreateCertificate(ctx,
		&securityv1.IstioCertificateRequest{
			Csr:              string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: csr})),
			ValidityDuration: int64(validity.Seconds()),
		})
	if err != nil {
		return nil, fmt.Errorf("certificate for %s: %w", spiffe, err)
	}

	// The chain starts with the leaf and ends with the root.
	chain := resp.CertChain
	if len(chain) < 2 {
		return nil, fmt.Errorf("the chain for %s has %d certificates, want at least 2", spiffe, len(chain))
	}
	identity := &Identity{SPIFFE: spiffe, Certificate: tls.Certificate{PrivateKey: key}, Roots: x509.NewCertPool()}
	identity.Roots.AppendCertsFromPEM([]byte(chain[len(chain)-1]))
	rest := []byte(strings.Join(chain[:len(chain)-1], "\n"))
	for block, rest := pem.Decode(rest); block != nil; block, rest = pem.Decode(rest) {
		identity.Certificate.Certificate = append(identity.Certificate.Certificate, block.Bytes)
	}
	return identity, nil
}

// tlsConfig returns the TLS configuration for either side of an HBONE
// connection: TLS 1.3, h2, no session resumption, and a peer certificate signed
// by the mesh root. SPIFFE certificates have no host name, so the peer's
// identity is compared with wantPeer instead, unless wantPeer is empty.
func (id *Identity) tlsConfig(wantPeer string) *tls.Config {
	return &tls.Config{
		Certificates:           []tls.Certificate{id.Certificate},
		MinVersion:             tls.VersionTLS13,
		NextProtos:             []string{"h2"},
		ClientAuth:             tls.RequireAndVerifyClientCert,
		ClientCAs:              id.Roots,
		SessionTicketsDisabled: true,
		InsecureSkipVerify:     true, // VerifyConnection checks the chain instead
		VerifyConnection: func(state tls.ConnectionState) error {
			return verifyPeer(state.PeerCertificates, id.Roots, wantPeer)
		},
	}
}

// verifyPeer verifies chain against roots and, unless want is empty, checks
// that the leaf has the SPIFFE ID want.
func verifyPeer(chain []*x509.Certificate, roots *x509.CertPool, want string) error {
	if len(chain) == 0 {
		return errors.New("the peer presented no certificate")
	}
	intermediates := x509.NewCertPool()
	for _, c := range chain[1:] {
		intermediates.AddCert(c)
	}
	if _, err := chain[0].Verify(x509.VerifyOptions{
		Roots:         roots,
		Intermediates: intermediates,
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	}); err != nil {
		return err
	}
	if got := spiffeIDOf(chain[0]); want != "" && got != want {
		return fmt.Errorf("the peer is %q, want %q", got, want)
	}
	return nil
}

func spiffeIDOf(c *x509.Certificate) string {
	if len(c.URIs) != 1 {
		return ""
	}
	return c.URIs[0].String()
}

// peerIdentityAndCert returns the SPIFFE ID and the leaf certificate of the
// peer of an HBONE connection.
func peerIdentityAndCert(conn net.Conn) (string, *x509.Certificate) {
	secured, ok := conn.(*tls.Conn)
	if !ok || len(secured.ConnectionState().PeerCertificates) == 0 {
		return "", nil
	}
	leaf := secured.ConnectionState().PeerCertificates[0]
	return spiffeIDOf(leaf), leaf
}
