package identity

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"net/url"
	"slices"
	"strings"
)

// Peer is what a finished handshake proved, in the forms that policy, filter state, access log and
// forwarded-client-cert need.
type Peer struct {
	// URISAN is the peer's identity: its first `spiffe://` URI SAN, else its first URI SAN, else "".
	// Envoy's %DOWNSTREAM_PEER_URI_SAN% joins all URI SANs with commas. A SPIFFE certificate has exactly
	// one, and the HBONE port holds peers to that, so the two agree wherever policy looks.
	URISAN string
	// URISANs and DNSSANs list all names of each kind, in certificate order.
	URISANs, DNSSANs []string
	// Subject in RFC 2253 form, as %DOWNSTREAM_PEER_SUBJECT%; "" for Istio's certificates.
	Subject string
	// LocalURISAN is the first URI SAN of our own certificate in this handshake.
	LocalURISAN string
}

// peerOf reads a finished handshake. local is the certificate that was presented, which
// [tls.ConnectionState] does not hold; nil when none was. Nothing is verified again.
func peerFromState(cs *tls.ConnectionState, local *tls.Certificate) (p Peer) {
	if local != nil && local.Leaf != nil {
		p.LocalURISAN = certIdentity(local.Leaf)
	}
	if len(cs.PeerCertificates) > 0 {
		c := cs.PeerCertificates[0]
		p.URISAN, p.URISANs, p.DNSSANs, p.Subject = certIdentity(c), uriSANs(c), c.DNSNames, c.Subject.String()
	}
	return p
}

// subjectAltName is the extension's object identifier, RFC 5280 section 4.2.1.6.
var oidSubjectAltName = asn1.ObjectIdentifier{2, 5, 29, 17}

// uriName is the identifier octet of a uniformResourceIdentifier [6] in a subjectAltName.
const uriSANTag = 0x86

// uriSANs returns the URI names of a certificate byte for byte: net/url re-encodes what it prints, and policy must compare what the
// CA signed.
//
// Only the names that crypto/x509 has read count. It passes over names of other encodings, such as a constructed one, and so do CAs that
// check what they are asked to sign. If the names here are not those of c.URIs, none counts.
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
			return nil // crypto/x509 has parsed the same bytes, so this is not reached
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
		if strings.HasPrefix(u, "spiffe://") {
			return u
		}
	}
	if len(uris) > 0 {
		return uris[0]
	}
	return ""
}
