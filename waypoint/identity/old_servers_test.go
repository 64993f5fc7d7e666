package identity

import (
	"bytes"
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// An oldServer has an RSA root, and issues the certificates that old servers
// present.
type oldServer struct {
	key  *rsa.PrivateKey
	root *x509.Certificate
}

func newOldServer() *oldServer {
	key := testutil.Must(rsa.GenerateKey(rand.Reader, 2048))
	root := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		Subject:               pkix.Name{CommonName: "root"},
		NotAfter:              time.Now().Add(time.Hour),
		IsCA:                  true,
		BasicConstraintsValid: true,
		SignatureAlgorithm:    x509.SHA1WithRSA,
	}
	der := testutil.Must(x509.CreateCertificate(rand.Reader, root, root, key.Public(), key))
	return &oldServer{key, testutil.Must(x509.ParseCertificate(der))}
}

var oldServerSerial = []byte{0x71, 0x23, 0x45, 0x67}

func (s *oldServer) issue(a x509.SignatureAlgorithm) []byte {
	leaf := &x509.Certificate{
		SerialNumber:       new(big.Int).SetBytes(oldServerSerial),
		Subject:            pkix.Name{CommonName: "old"},
		NotAfter:           s.root.NotAfter,
		SignatureAlgorithm: a,
	}
	return testutil.Must(x509.CreateCertificate(rand.Reader, leaf, s.root, s.key.Public(), s.key))
}

// handshake connects a client with the given cipher_suites to a server with the
// certificate leaf and one cipher suite. It returns the client's error.
func (s *oldServer) handshake(t *testing.T, names string, leaf []byte, suite uint16) error {
	t.Helper()
	store := NewStore(StoreOptions{})
	defer store.Close()
	client, err := store.ClientTLS(parseUpstreamContext(t, `{"common_tls_context":{"tls_params":{"cipher_suites":[`+names+
		`]},"validation_context":{"trusted_ca":{"inline_string":`+quoteJSON(encodeCertPEM(s.root.Raw))+`}}}}`))
	testutil.NoError(t, err)
	_, _, _, err = runHandshake(t, &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{leaf}, PrivateKey: s.key}},
		CipherSuites: []uint16{suite},
	}, client.Config(ConnOptions{}))
	return err
}

// TestWeakCipherSuitesMustBeListed verifies that each weak suite that istiod
// accepts in tlsDefaults is offered if it is listed, and only then.
func TestWeakCipherSuitesMustBeListed(t *testing.T) {
	s := newOldServer()
	leaf := s.issue(x509.SHA256WithRSA)
	for name, suite := range map[string]uint16{
		"ECDHE-RSA-AES128-SHA": tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA,
		"ECDHE-RSA-AES256-SHA": tls.TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA,
		"AES128-GCM-SHA256":    tls.TLS_RSA_WITH_AES_128_GCM_SHA256,
		"AES256-GCM-SHA384":    tls.TLS_RSA_WITH_AES_256_GCM_SHA384,
		"AES128-SHA":           tls.TLS_RSA_WITH_AES_128_CBC_SHA,
		"AES256-SHA":           tls.TLS_RSA_WITH_AES_256_CBC_SHA,
		"DES-CBC3-SHA":         tls.TLS_RSA_WITH_3DES_EDE_CBC_SHA,
	} {
		if err := s.handshake(t, `"`+name+`"`, leaf, suite); err != nil {
			t.Errorf("handshake with %s listed: got %v, want success", name, err)
		}
		if err := s.handshake(t, "", leaf, suite); err == nil {
			t.Errorf("handshake with %s not listed: got success, want an error", name)
		}
	}
}

func TestOldCertificates(t *testing.T) {
	const suite = tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
	s := newOldServer()

	// crypto/x509 does not create negative serial numbers. parsed aliases der.
	der := s.issue(x509.SHA256WithRSA)
	parsed := testutil.Must(x509.ParseCertificate(der))
	der[bytes.Index(der, oldServerSerial)] |= 0x80
	digest := sha256.Sum256(parsed.RawTBSCertificate)
	copy(der[len(der)-s.key.Size():], testutil.Must(rsa.SignPKCS1v15(nil, s.key, crypto.SHA256, digest[:])))
	if err := s.handshake(t, "", der, suite); err != nil {
		t.Errorf("handshake with a negative serial number: got %v, want success", err)
	}

	const want = `"CN=old" is signed with SHA-1`
	if err := s.handshake(t, "", s.issue(x509.SHA1WithRSA), suite); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("handshake with a SHA-1 certificate: got %v, want %q", err, want)
	}
}
