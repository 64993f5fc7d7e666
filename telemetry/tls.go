package telemetry

import (
	"crypto/sha1" // used as an identifier, not for security
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"math/big"
	"net/url"
	"strings"
)

// TLS describes the result of one TLS handshake. It is immutable. Strings such
// as fingerprints are computed on demand, because most log formats use none of
// them.
type TLS struct {
	State *tls.ConnectionState
	// PeerURISANs holds the comma-separated URI SANs of the peer certificate,
	// exactly as its CA signed them. A caller that already has them should set
	// this field, because they are needed for every tunnel. If it is empty, the
	// SANs are read from the certificate on each use.
	PeerURISANs string
}

// Peer returns the peer's leaf certificate, or nil if the peer presented none.
// t may be nil.
func (t *TLS) Peer() *x509.Certificate {
	if t == nil || t.State == nil || len(t.State.PeerCertificates) == 0 {
		return nil
	}
	return t.State.PeerCertificates[0]
}

// Version returns the TLS version under its OpenSSL name, "TLSv1.2" or
// "TLSv1.3". It returns "" for any other version.
func (t *TLS) Version() string {
	switch t.State.Version {
	case tls.VersionTLS12:
		return "TLSv1.2"
	case tls.VersionTLS13:
		return "TLSv1.3"
	}
	return ""
}

// SerialText returns a certificate serial number in hexadecimal, with two
// digits per byte.
func SerialText(n *big.Int) string { return hex.EncodeToString(n.Bytes()) }

// SHA256Text returns the SHA-256 fingerprint of c in hexadecimal.
func SHA256Text(c *x509.Certificate) string {
	sum := sha256.Sum256(c.Raw)
	return hex.EncodeToString(sum[:])
}

// SHA1Text returns the SHA-1 fingerprint of c in hexadecimal.
func SHA1Text(c *x509.Certificate) string {
	sum := sha1.Sum(c.Raw) // an identifier, not used for security
	return hex.EncodeToString(sum[:])
}

// PEMText returns c as URL-encoded PEM.
func PEMText(c *x509.Certificate) string {
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})
	// Envoy escapes the characters that are not allowed in a query, and encodes
	// a space as %20.
	return strings.ReplaceAll(url.QueryEscape(string(text)), "+", "%20")
}
