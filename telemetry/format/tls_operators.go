package format

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/url"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// downstreamTLSOperator returns an access log operator that prints a property
// of the downstream TLS handshake. The value is absent if there was no
// handshake or getProperty returns "".
func downstreamTLSOperator(getProperty func(*telemetry.TLS) string) operator {
	return stringOperator(func(r *record) string {
		if r.TLS == nil || r.TLS.State == nil {
			return ""
		}
		return getProperty(r.TLS)
	})
}

// peerCertOperator returns an operator that prints a property of the downstream
// peer's certificate.
func peerCertOperator(getProperty func(*x509.Certificate) string) operator {
	return downstreamTLSOperator(func(t *telemetry.TLS) string {
		if c := t.Peer(); c != nil {
			return getProperty(c)
		}
		return ""
	})
}

// peerChainOperator returns an operator that prints a property of each
// certificate that the downstream peer sent, separated by commas.
func peerChainOperator(getProperty func(*x509.Certificate) string) operator {
	return downstreamTLSOperator(func(t *telemetry.TLS) string {
		return joinWithCommas(t.State.PeerCertificates, getProperty)
	})
}

// certSubject returns the subject of c in RFC 2253 form, as Envoy prints it.
func certSubject(c *x509.Certificate) string   { return c.Subject.String() }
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

func certIPSANs(c *x509.Certificate) string { return joinWithCommas(c.IPAddresses, net.IP.String) }

func joinWithCommas[T any](list []T, s func(T) string) string {
	all := make([]string, len(list))
	for i := range list {
		all[i] = s(list[i])
	}
	return strings.Join(all, ",")
}

// peerURISANOperator returns an operator that prints the downstream peer's
// identity. It uses the TLS handshake of the connection itself if there is one,
// and the identity of the enclosing tunnel otherwise.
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

// issuerCertOperator returns an operator that prints a property of the
// certificate that signed the downstream peer's certificate in the verified
// chain.
func issuerCertOperator(getProperty func(*x509.Certificate) string) operator {
	return downstreamTLSOperator(func(t *telemetry.TLS) string {
		if chains := t.State.VerifiedChains; len(chains) > 0 && len(chains[0]) > 1 {
			return getProperty(chains[0][1])
		}
		return ""
	})
}

// upstreamConnTLS returns the result of the TLS handshake with the endpoint
// itself, or nil if there was none.
func upstreamConnTLS(r *record) *telemetry.TLS {
	if r.Link == nil {
		return nil
	}
	return r.Link.TLS
}

func downstreamConnTLS(r *record) *telemetry.TLS { return r.TLS }

// upstreamTLSOperator returns an access log operator that prints a property of
// the TLS handshake with the upstream endpoint. The value is absent if there
// was no handshake or getProperty returns "".
func upstreamTLSOperator(getProperty func(*telemetry.TLS) string) operator {
	return stringOperator(func(r *record) string {
		if t := upstreamConnTLS(r); t != nil {
			return getProperty(t)
		}
		return ""
	})
}

// upstreamCertOperator returns an operator that prints a property of the
// endpoint's certificate.
func upstreamCertOperator(getProperty func(*x509.Certificate) string) operator {
	return upstreamTLSOperator(func(t *telemetry.TLS) string {
		if c := t.Peer(); c != nil {
			return getProperty(c)
		}
		return ""
	})
}

func certNotBefore(c *x509.Certificate) time.Time { return c.NotBefore }
func certNotAfter(c *x509.Certificate) time.Time  { return c.NotAfter }

// certValidityOperatorBuilder returns the builder for an operator that prints
// the start or end of a peer certificate's validity, such as
// %DOWNSTREAM_PEER_CERT_V_START%. The operator accepts the same time formats as
// %START_TIME%.
func certValidityOperatorBuilder(
	getTLS func(*record) *telemetry.TLS, getProperty func(*x509.Certificate) time.Time,
) func(formatToken, Options) (operator, error) {
	return newTimeOperatorCompiler(false, func(r *record) (time.Time, bool) {
		c := getTLS(r).Peer()
		if c == nil {
			return time.Time{}, false
		}
		return getProperty(c), true
	})
}
