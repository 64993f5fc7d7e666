package fake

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
	"net"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// serveLegacyTLS runs the echo application behind TLS, with a certificate for
// *.example.com that {ca} has issued. The end of the pod's name selects a trait
// of an old server:
//
//	-rsa       TLS 1.2 with RSA key exchange only
//	-cbc       TLS 1.2 with one CBC cipher suite only
//	-p384      the curve P-384 only
//	-sha1      a certificate signed with SHA-1
//	-negative  a certificate with a negative serial number
//	-nosan     a certificate with a common name only
func serveLegacyTLS(p *Pod, l net.Listener) {
	issuer := appTLSConfig().Certificates[0]
	ca, key := testutil.Must(x509.ParseCertificate(issuer.Certificate[0])), issuer.PrivateKey.(*rsa.PrivateKey)
	serial := []byte{0x71, 0x23, 0x45, 0x67}
	leaf := &x509.Certificate{
		SerialNumber: new(big.Int).SetBytes(serial),
		Subject:      pkix.Name{CommonName: p.Name + ".example.com"},
		DNSNames:     []string{"*.example.com"},
		NotBefore:    ca.NotBefore,
		NotAfter:     ca.NotAfter,
	}
	cfg := &tls.Config{}
	trait := p.Name[strings.LastIndex(p.Name, "-")+1:]
	switch trait {
	case "rsa":
		cfg.MaxVersion = tls.VersionTLS12
		cfg.CipherSuites = []uint16{tls.TLS_RSA_WITH_AES_256_GCM_SHA384, tls.TLS_RSA_WITH_AES_128_CBC_SHA}
	case "cbc":
		cfg.MaxVersion = tls.VersionTLS12
		cfg.CipherSuites = []uint16{tls.TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA}
	case "p384":
		cfg.CurvePreferences = []tls.CurveID{tls.CurveP384}
	case "sha1":
		leaf.SignatureAlgorithm = x509.SHA1WithRSA
	case "nosan":
		leaf.DNSNames = nil
	}
	der := testutil.Must(x509.CreateCertificate(rand.Reader, leaf, ca, key.Public(), key))
	if trait == "negative" { // crypto/x509 does not create these; c aliases der
		c := testutil.Must(x509.ParseCertificate(der))
		der[bytes.Index(der, serial)] |= 0x80
		sum := sha256.Sum256(c.RawTBSCertificate)
		copy(der[len(der)-key.Size():], testutil.Must(rsa.SignPKCS1v15(nil, key, crypto.SHA256, sum[:])))
	}
	cfg.Certificates = []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}
	serveEcho(p, tls.NewListener(l, cfg))
}

// serveBehindSidecar runs the echo application behind Istio's mutual TLS, like
// a pod with a sidecar in STRICT mode.
func serveBehindSidecar(p *Pod, l net.Listener) {
	id := testutil.Must(p.mesh.ca.Issue(p.Namespace, p.ServiceAccount))
	cfg := id.TLSConfig("spiffe://cluster.local/ns/default/sa/waypoint")
	cfg.NextProtos = nil
	cfg.VerifyConnection = nil // any client certificate, without HBONE's ALPN
	serveEcho(p, tls.NewListener(l, cfg))
}
