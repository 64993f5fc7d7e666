package conformance

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	securityv1 "istio.io/api/security/v1alpha1"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// certLifetime is the validity period of client certificates. It is longer than
// any test run.
const certLifetime = time.Hour

// A FileIssuer is a [CertIssuer] that signs certificates with a CA certificate
// and key loaded from files. It is meant for test meshes.
type FileIssuer struct {
	ca           tls.Certificate
	rootCertPool *x509.CertPool
}

// LoadFileIssuer returns a FileIssuer for the CA in the PEM files cert and key.
func LoadFileIssuer(cert, key string) (*FileIssuer, error) {
	ca, err := tls.LoadX509KeyPair(cert, key)
	if err != nil {
		return nil, err
	}
	f := &FileIssuer{ca: ca, rootCertPool: x509.NewCertPool()}
	f.rootCertPool.AddCert(ca.Leaf)
	return f, nil
}

// RootCertPool returns a pool that contains the CA certificate.
func (f *FileIssuer) RootCertPool() *x509.CertPool { return f.rootCertPool }

// Issue returns a new key and client certificate for identity. It accepts any
// identity.
func (f *FileIssuer) Issue(identity string) (tls.Certificate, error) {
	u, err := url.Parse(identity)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		URIs:        []*url.URL{u},
		NotBefore:   time.Now().Add(-time.Minute),
		NotAfter:    time.Now().Add(certLifetime),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}, f.ca.Leaf, &key.PublicKey, f.ca.PrivateKey)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.Certificate{Certificate: append([][]byte{der}, f.ca.Certificate...), PrivateKey: key}, nil
}

// An IstiodIssuer is a [CertIssuer] that requests workload certificates from
// istiod's CA. It authenticates with a token of the service account whose
// identity it requests.
type IstiodIssuer struct {
	Address    string // host:port of istiod, usually port 15012
	ServerName string // default istiod.istio-system.svc
	// CreateToken returns a token for the given service account with the
	// audience istio-ca. An error is taken to mean that the caller is not
	// permitted to use that account.
	CreateToken  func(namespace, account string) (string, error)
	RootCertsPEM []byte
}

// RootCertPool returns a pool that contains the mesh's root certificates.
func (i *IstiodIssuer) RootCertPool() *x509.CertPool {
	p := x509.NewCertPool()
	p.AppendCertsFromPEM(i.RootCertsPEM)
	return p
}

// Issue requests a certificate from istiod for identity, which must be the
// identity of a service account.
func (i *IstiodIssuer) Issue(identity string) (tls.Certificate, error) {
	var none tls.Certificate
	id, ok := istioname.ParsePrincipal(identity)
	if !ok {
		return none, fmt.Errorf("%w: %s is not a service account identity", ErrIdentityUnavailable, identity)
	}
	token, err := i.CreateToken(id.Namespace, id.ServiceAccount)
	if err != nil {
		return none, fmt.Errorf("%w: %w", ErrIdentityUnavailable, err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return none, err
	}
	u, err := url.Parse(identity)
	if err != nil {
		return none, err
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{URIs: []*url.URL{u}}, key)
	if err != nil {
		return none, err
	}
	conn, err := grpc.NewClient("passthrough:///"+i.Address,
		grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{
			RootCAs:    i.RootCertPool(),
			ServerName: cmp.Or(i.ServerName, "istiod.istio-system.svc"),
			MinVersion: tls.VersionTLS12,
		})))
	if err != nil {
		return none, err
	}
	defer func() { _ = conn.Close() }()
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(context.Background(), "authorization",
		"Bearer "+token), requestTimeout)
	defer cancel()
	resp, err := securityv1.NewIstioCertificateServiceClient(conn).CreateCertificate(ctx,
		&securityv1.IstioCertificateRequest{
			Csr:              string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: csr})),
			ValidityDuration: int64(certLifetime / time.Second),
		})
	if err != nil {
		return none, fmt.Errorf("istiod did not sign a certificate for %s: %w", identity, err)
	}
	cert := tls.Certificate{PrivateKey: key}
	chain := resp.GetCertChain()
	if len(chain) < 2 { // the last element is the root
		return none, errors.New("istiod's response contains no certificate")
	}
	for _, text := range chain[:len(chain)-1] {
		for rest := []byte(text); ; {
			var b *pem.Block
			if b, rest = pem.Decode(rest); b == nil {
				break
			}
			cert.Certificate = append(cert.Certificate, b.Bytes)
		}
	}
	return cert, nil
}
