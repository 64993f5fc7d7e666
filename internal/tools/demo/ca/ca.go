// Package ca implements the demo's certificate authority. It serves the
// CreateCertificate method of istio.v1.auth.IstioCertificateService, which
// Istio's agents call on istiod, and it issues certificates directly to the
// demo's nodes. Keys are ECDSA P-256, and identities are SPIFFE URIs. Each run
// of the demo has a new root certificate.
package ca

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"net/url"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	securityv1 "istio.io/api/security/v1alpha1"
)

// These are the lifetimes of the demo's certificates. The waypoint's
// certificate has Istio's default lifetime. Nothing renews the root or the
// certificates of the simulated pods, so they outlast any demo.
const (
	leafLifetime = 24 * time.Hour
	rootLifetime = 10 * 365 * 24 * time.Hour
	// clockSkew is how far certificates are backdated to tolerate
	// unsynchronized clocks, as istiod does.
	clockSkew = 2 * time.Minute
)

// A CA issues certificates. It is safe for concurrent use.
type CA struct {
	securityv1.UnimplementedIstioCertificateServiceServer

	cert         *x509.Certificate
	key          *ecdsa.PrivateKey
	rootPEM      []byte
	rootCertPool *x509.CertPool

	mu              sync.Mutex
	identityByToken map[string]string
}

// New returns a CA with a newly generated root certificate.
func New() (*CA, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	tmpl := &x509.Certificate{
		Subject:               pkix.Name{Organization: []string{"gowaypoint demo"}},
		NotBefore:             time.Now().Add(-clockSkew),
		NotAfter:              time.Now().Add(rootLifetime),
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, &key.PublicKey, key)
	if err != nil {
		return nil, err
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, err
	}
	c := &CA{
		cert:            cert,
		key:             key,
		rootPEM:         certPEM(der),
		rootCertPool:    x509.NewCertPool(),
		identityByToken: map[string]string{},
	}
	c.rootCertPool.AddCert(cert)
	return c, nil
}

// RootPEM returns the PEM-encoded root certificate.
func (c *CA) RootPEM() []byte { return c.rootPEM }

// KeyPairPEM returns the PEM-encoded private key and root certificate.
func (c *CA) KeyPairPEM() ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(c.key)
	if err != nil {
		return nil, err
	}
	return append(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), c.rootPEM...), nil
}

// RootCertPool returns a pool that contains the root certificate.
func (c *CA) RootCertPool() *x509.CertPool { return c.rootCertPool }

// NewToken returns a new bearer token for identity. It takes the place of a
// Kubernetes service account token.
func (c *CA) NewToken(identity string) string {
	token := rand.Text()
	c.mu.Lock()
	c.identityByToken[token] = identity
	c.mu.Unlock()
	return token
}

// Authenticate returns the identity for the bearer token in the gRPC metadata
// of ctx. It returns an Unauthenticated error if there is no valid token.
func (c *CA) Authenticate(ctx context.Context) (string, error) {
	md, _ := metadata.FromIncomingContext(ctx)
	for _, v := range md.Get("authorization") {
		c.mu.Lock()
		id, ok := c.identityByToken[strings.TrimPrefix(v, "Bearer ")]
		c.mu.Unlock()
		if ok {
			return id, nil
		}
	}
	return "", status.Error(codes.Unauthenticated, "the request has no valid demo token")
}

// CreateCertificate signs the public key of the CSR in req. As in istiod, the
// certificate gets the identity of the caller's token, regardless of the
// identity in the CSR.
func (c *CA) CreateCertificate(
	ctx context.Context, req *securityv1.IstioCertificateRequest,
) (*securityv1.IstioCertificateResponse, error) {
	id, err := c.Authenticate(ctx)
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode([]byte(req.GetCsr()))
	if block == nil {
		return nil, status.Error(codes.InvalidArgument, "csr: not PEM")
	}
	csr, err := x509.ParseCertificateRequest(block.Bytes)
	if err == nil {
		err = csr.CheckSignature()
	}
	if err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "csr: %v", err)
	}
	life := min(leafLifetime, time.Duration(req.GetValidityDuration())*time.Second)
	if life <= 0 {
		life = leafLifetime
	}
	der, err := c.sign(&x509.Certificate{NotAfter: time.Now().Add(life)}, id, csr.PublicKey)
	if err != nil {
		return nil, status.Errorf(codes.Internal, "signing: %v", err)
	}
	return &securityv1.IstioCertificateResponse{CertChain: []string{string(certPEM(der)), string(c.rootPEM)}}, nil
}

// Issue returns a new key and certificate for a SPIFFE identity.
func (c *CA) Issue(identity string) (tls.Certificate, error) {
	return c.issue(&x509.Certificate{NotAfter: time.Now().Add(rootLifetime)}, identity)
}

// IssueServerCert returns a server certificate for host and 127.0.0.1, like the
// certificate that istiod has for its own name.
func (c *CA) IssueServerCert(host string) (tls.Certificate, error) {
	return c.issue(&x509.Certificate{
		NotAfter:    time.Now().Add(rootLifetime),
		DNSNames:    []string{host},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	}, "")
}

func (c *CA) issue(tmpl *x509.Certificate, identity string) (tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	der, err := c.sign(tmpl, identity, &key.PublicKey)
	if err != nil {
		return tls.Certificate{}, err
	}
	leaf, err := x509.ParseCertificate(der)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, err
}

func (c *CA) sign(tmpl *x509.Certificate, identity string, key any) ([]byte, error) {
	tmpl.NotBefore = time.Now().Add(-clockSkew)
	tmpl.KeyUsage = x509.KeyUsageDigitalSignature | x509.KeyUsageKeyEncipherment
	tmpl.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	tmpl.BasicConstraintsValid = true
	if identity != "" {
		u, err := url.Parse(identity)
		if err != nil || u.Scheme != "spiffe" {
			return nil, fmt.Errorf("%q is not a SPIFFE identity", identity)
		}
		tmpl.URIs = []*url.URL{u}
	}
	return x509.CreateCertificate(rand.Reader, tmpl, c.cert, key, c.key)
}

func certPEM(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}
