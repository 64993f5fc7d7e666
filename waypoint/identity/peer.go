package identity

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"net/url"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// AuthenticatedPeer holds the identities that a completed handshake has
// authenticated, in the forms needed for policies, filter state, access logs
// and the x-forwarded-client-cert header.
type AuthenticatedPeer struct {
	// URISAN is the peer's identity. It is the first spiffe:// URI SAN, or the
	// first URI SAN if there is no such name, or empty.
	//
	// Envoy's %DOWNSTREAM_PEER_URI_SAN% joins all URI SANs with commas. A
	// SPIFFE certificate has exactly one, and the HBONE port enforces that, so
	// both values are equal wherever policies use them.
	URISAN string
	// URISANs and DNSSANs list all of the peer's URI and DNS names, in
	// certificate order.
	URISANs, DNSSANs []string
	// Subject is the peer certificate's subject in RFC 2253 form, as in
	// %DOWNSTREAM_PEER_SUBJECT%. It is empty for Istio's certificates.
	Subject string
	// LocalURISAN is the URI SAN of the certificate that this proxy presented
	// in the handshake.
	LocalURISAN string
}

// peerFromState returns the identities of the completed handshake cs, without
// verifying them again. local is the certificate that this proxy presented,
// which [tls.ConnectionState] does not record. It is nil if none was presented.
func peerFromState(cs *tls.ConnectionState, local *tls.Certificate) (p AuthenticatedPeer) {
	if local != nil && local.Leaf != nil {
		p.LocalURISAN = certIdentity(local.Leaf)
	}
	if len(cs.PeerCertificates) > 0 {
		c := cs.PeerCertificates[0]
		p.URISAN = certIdentity(c)
		p.URISANs = uriSANs(c)
		p.DNSSANs = c.DNSNames
		p.Subject = c.Subject.String()
	}
	return p
}

// oidSubjectAltName is the object identifier of the oidSubjectAltName extension
// (RFC 5280, section 4.2.1.6).
var oidSubjectAltName = asn1.ObjectIdentifier{2, 5, 29, 17}

// uriSANTag is the ASN.1 identifier octet of a uniformResourceIdentifier [6] in
// a subjectAltName extension.
const uriSANTag = 0x86

// uriSANs returns the URI SANs of c exactly as they are encoded. net/url
// re-encodes URLs when it prints them, but policies must compare the bytes that
// the CA signed.
//
// Only names that crypto/x509 has parsed are returned. That package skips names
// with other encodings, such as constructed ones, and so do CAs that check the
// requests they sign. If the raw names differ from c.URIs, uriSANs returns nil.
func uriSANs(c *x509.Certificate) []string {
	if len(c.URIs) == 0 {
		return nil
	}
	var uris []string
	for _, ext := range c.Extensions {
		if !ext.Id.Equal(oidSubjectAltName) {
			continue
		}
		var names []asn1.RawValue
		if rest, err := asn1.Unmarshal(ext.Value, &names); err != nil || len(rest) > 0 {
			// This is unreachable, because crypto/x509 has parsed the same
			// bytes.
			return nil
		}
		for _, n := range names {
			if n.FullBytes[0] == uriSANTag {
				uris = append(uris, string(n.Bytes))
			}
		}
	}
	same := func(raw string, read *url.URL) bool {
		u, err := url.Parse(raw)
		return err == nil && u.String() == read.String()
	}
	if !slices.EqualFunc(uris, c.URIs, same) {
		return nil
	}
	return uris
}

func certIdentity(c *x509.Certificate) string {
	uris := uriSANs(c)
	for _, u := range uris {
		if strings.HasPrefix(u, istioname.Scheme) {
			return u
		}
	}
	if len(uris) > 0 {
		return uris[0]
	}
	return ""
}
