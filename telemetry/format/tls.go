package format

import (
	"crypto/tls"
	"crypto/x509"
	"net/url"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// handshake makes an operator of what a downstream TLS handshake proved; empty is absent.
func downstreamTLSOperator(get func(*telemetry.TLS) string) operator {
	return stringOperator(func(r *record) string {
		if r.TLS == nil || r.TLS.State == nil {
			return ""
		}
		return get(r.TLS)
	})
}

// ofPeer makes an operator of the peer's certificate.
func peerCertOperator(get func(*x509.Certificate) string) operator {
	return downstreamTLSOperator(func(t *telemetry.TLS) string {
		if c := t.Peer(); c != nil {
			return get(c)
		}
		return ""
	})
}

// ofChain joins a text of each certificate that the peer sent.
func peerChainOperator(get func(*x509.Certificate) string) operator {
	return downstreamTLSOperator(func(t *telemetry.TLS) string {
		var all []string
		for _, c := range t.State.PeerCertificates {
			all = append(all, get(c))
		}
		return strings.Join(all, ",")
	})
}

func certSubject(c *x509.Certificate) string   { return c.Subject.String() } // RFC 2253, as Envoy
func certIssuer(c *x509.Certificate) string    { return c.Issuer.String() }
func certSerial(c *x509.Certificate) string    { return telemetry.SerialText(c.SerialNumber) }
func certDNSSANs(c *x509.Certificate) string   { return strings.Join(c.DNSNames, ",") }
func certEmailSANs(c *x509.Certificate) string { return strings.Join(c.EmailAddresses, ",") }

func peerURISANs(t *telemetry.TLS) string {
	if c := t.Peer(); t.PeerURISANs == "" && c != nil {
		return joinWithCommas(c.URIs, (*url.URL).String)
	}
	return t.PeerURISANs
}

func certIPSANs(c *x509.Certificate) string {
	var all []string
	for _, ip := range c.IPAddresses {
		all = append(all, ip.String())
	}
	return strings.Join(all, ",")
}

func joinWithCommas[T any](list []T, s func(T) string) string {
	all := make([]string, len(list))
	for i := range list {
		all[i] = s(list[i])
	}
	return strings.Join(all, ",")
}

// peerURISAN is the peer's identity: that of the connection itself, or of the tunnel that it is in.
func peerURISANOperator() operator {
	direct := downstreamTLSOperator(peerURISANs)
	tunnel := stringOperator(func(r *record) string { return r.PeerPrincipal })
	return func(dst []byte, r *record) ([]byte, valueKind) {
		if out, k := direct(dst, r); k != kindAbsent {
			return out, k
		}
		return tunnel(dst, r)
	}
}

func tlsGroupName(t *telemetry.TLS) string {
	switch id := t.State.CurveID; id {
	case 0:
		return ""
	case tls.CurveP256:
		return "P-256"
	case tls.CurveP384:
		return "P-384"
	default:
		return id.String()
	}
}

func tlsCipherName(t *telemetry.TLS) string { return tls.CipherSuiteName(t.State.CipherSuite) }

// ofIssuer makes an operator of the certificate that signed the peer's, as it was verified.
func issuerCertOperator(get func(*x509.Certificate) string) operator {
	return downstreamTLSOperator(func(t *telemetry.TLS) string {
		if chains := t.State.VerifiedChains; len(chains) > 0 && len(chains[0]) > 1 {
			return get(chains[0][1])
		}
		return ""
	})
}

// linkTLS is what the endpoint's own handshake proved; nil without one.
func upstreamConnTLS(r *record) *telemetry.TLS {
	if r.Link == nil {
		return nil
	}
	return r.Link.TLS
}

func downstreamConnTLS(r *record) *telemetry.TLS { return r.TLS }

// upstreamTLS makes an operator of it; empty is absent.
func upstreamTLSOperator(get func(*telemetry.TLS) string) operator {
	return stringOperator(func(r *record) string {
		if t := upstreamConnTLS(r); t != nil {
			return get(t)
		}
		return ""
	})
}

// ofUpstreamPeer makes an operator of the endpoint's certificate.
func upstreamCertOperator(get func(*x509.Certificate) string) operator {
	return upstreamTLSOperator(func(t *telemetry.TLS) string {
		if c := t.Peer(); c != nil {
			return get(c)
		}
		return ""
	})
}

func certNotBefore(c *x509.Certificate) time.Time { return c.NotBefore }
func certNotAfter(c *x509.Certificate) time.Time  { return c.NotAfter }

// validity is …_PEER_CERT_V_START and …_V_END, with a time format as that of START_TIME.
func certValidityBuilder(
	getTLS func(*record) *telemetry.TLS, get func(*x509.Certificate) time.Time,
) func(token, Options) (operator, error) {
	return timeOperatorBuilder(false, func(r *record) (time.Time, bool) {
		c := getTLS(r).Peer()
		if c == nil {
			return time.Time{}, false
		}
		return get(c), true
	})
}
