// Package testpki creates certificates for tests and examples. All keys are
// P-256, like those of Istio's workloads.
//
// The functions panic on errors, which only an invalid template can cause.
package testpki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"net/url"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A Certificate is an X.509 certificate with its private key.
type Certificate struct {
	Leaf *x509.Certificate
	Key  crypto.Signer
}

// CATemplate returns the template of a CA certificate with the given common
// name.
func CATemplate(name string) x509.Certificate {
	return x509.Certificate{
		Subject:               pkix.Name{CommonName: name},
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
}

// WorkloadTemplate returns the template of a client and server certificate with
// the given URI names, which are usually SPIFFE IDs.
func WorkloadTemplate(uris ...string) x509.Certificate {
	template := x509.Certificate{
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	for _, uri := range uris {
		template.URIs = append(template.URIs, testutil.Must(url.Parse(uri)))
	}
	return template
}

// NewCA returns a new root CA with the given common name.
func NewCA(name string) *Certificate { return SelfSigned(CATemplate(name)) }

// SelfSigned returns a self-signed certificate with a new key. The template has
// the same defaults as in [Certificate.Sign].
func SelfSigned(template x509.Certificate) *Certificate {
	return SelfSignedWithKey(template, newKey())
}

// SelfSignedWithKey returns a certificate for the given key that is signed with
// that key. See [Certificate.Sign] for the template's defaults.
func SelfSignedWithKey(template x509.Certificate, key crypto.Signer) *Certificate {
	issuer := &Certificate{Leaf: &template, Key: key}
	return &Certificate{Leaf: issuer.Sign(template, key.Public()), Key: key}
}

// Issue returns a certificate with a new key, signed by c. The template has the
// same defaults as in [Certificate.Sign].
func (c *Certificate) Issue(template x509.Certificate) *Certificate {
	key := newKey()
	return &Certificate{Leaf: c.Sign(template, key.Public()), Key: key}
}

// Sign returns a certificate for key, signed by c. Unless the template sets
// them, the serial number is random and the certificate is valid from an hour
// ago until 24 hours from now.
func (c *Certificate) Sign(template x509.Certificate, key crypto.PublicKey) *x509.Certificate {
	if template.NotBefore.IsZero() {
		template.NotBefore = time.Now().Add(-time.Hour)
	}
	if template.NotAfter.IsZero() {
		template.NotAfter = time.Now().Add(24 * time.Hour)
	}
	der := testutil.Must(x509.CreateCertificate(rand.Reader, &template, c.Leaf, key, c.Key))
	return testutil.Must(x509.ParseCertificate(der))
}

// TLS returns c for use in a [tls.Config].
func (c *Certificate) TLS() tls.Certificate {
	return tls.Certificate{Certificate: [][]byte{c.Leaf.Raw}, PrivateKey: c.Key}
}

// PEM returns the certificate in PEM format.
func (c *Certificate) PEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Leaf.Raw})
}

// KeyPEM returns the private key as PKCS #8 in PEM format.
func (c *Certificate) KeyPEM() []byte {
	der := testutil.Must(x509.MarshalPKCS8PrivateKey(c.Key))
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

// Pool returns a new pool that contains only c.
func (c *Certificate) Pool() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(c.Leaf)
	return pool
}

// ServerConfig returns the configuration of a server on localhost whose
// certificate is signed by c. Client certificates are optional, and are
// verified against c.
func (c *Certificate) ServerConfig() *tls.Config {
	template := WorkloadTemplate()
	template.DNSNames = []string{"localhost"}
	template.IPAddresses = []net.IP{{127, 0, 0, 1}}
	return &tls.Config{
		Certificates: []tls.Certificate{c.Issue(template).TLS()},
		ClientCAs:    c.Pool(),
		ClientAuth:   tls.VerifyClientCertIfGiven,
	}
}

// ClientConfig returns the configuration of a client that trusts c. If uris is
// not empty, the client presents a certificate with those names.
func (c *Certificate) ClientConfig(uris ...string) *tls.Config {
	config := &tls.Config{RootCAs: c.Pool()}
	if len(uris) > 0 {
		config.Certificates = []tls.Certificate{c.Issue(WorkloadTemplate(uris...)).TLS()}
	}
	return config
}

func newKey() crypto.Signer { return testutil.Must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)) }
