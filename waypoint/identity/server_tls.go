package identity

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// hboneALPN is the protocol that HBONE clients must offer with ALPN. Envoy, in
// contrast, also serves clients without ALPN and guesses their protocol.
const hboneALPN = "h2"

// A ServerContext is a compiled DownstreamTlsContext for the HBONE port.
type ServerContext struct {
	commonTLSContext
	requireSNI bool
	config     *tls.Config
}

// ServerTLS compiles a DownstreamTlsContext. If ctx is rejected, the error
// names the offending field.
//
// The result is stricter than Envoy:
//   - A client's certificate must have exactly one URI SAN, with the spiffe://
//     scheme, as section 2 of the SPIFFE X.509-SVID specification requires.
//     Envoy would join several SANs into one principal that matches no policy,
//     which bypasses a DENY policy for each of them.
//   - The context must have a trusted CA. Without one, Envoy accepts any
//     certificate and the names in it.
//   - Sessions are never resumed.
//
// The server does not send a list of acceptable CAs. Only clients with several
// certificates use that list.
func (s *SecretStore) ServerTLS(ctx *tlsv3.DownstreamTlsContext) (*ServerContext, error) {
	base, err := s.compileCommonContext(ctx, ctx.GetCommonTlsContext(), true)
	if err != nil {
		return nil, err
	}
	c := &ServerContext{commonTLSContext: *base, requireSNI: ctx.GetRequireSni().GetValue()}
	switch {
	case len(c.certificateSecrets) == 0:
		return nil, fieldErrorf(commonContextPath+".tls_certificate_sds_secret_configs",
			"a server needs a certificate")
	case !ctx.GetRequireClientCertificate().GetValue():
		return nil, fieldErrorf("require_client_certificate",
			"must be true, because policies need the client's identity")
	case c.peerVerifierSource == nil:
		return nil, fieldErrorf("require_client_certificate",
			"requires a validation context with trusted_ca, because an unverified certificate does not prove an identity")
	case !slices.Contains(c.alpn, hboneALPN):
		return nil, fieldErrorf(commonContextPath+".alpn_protocols", "must contain %q, but is %q",
			hboneALPN, c.alpn)
	}
	c.config = c.params.baseConfig(c.alpn)
	// crypto/tls only collects the client's certificate. The verify method
	// performs the checks of Envoy's validator.
	c.config.ClientAuth = tls.RequireAnyClientCert
	c.config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		return nil, c.checkClientHello(hello)
	}
	c.config.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		return c.selectCertificate(hello.SupportsCertificate)
	}
	c.config.VerifyConnection = func(cs tls.ConnectionState) error { return c.verifyClient(cs, c.store.now()) }
	return c, nil
}

// Config returns the TLS configuration for accepting connections. It stays
// valid across rotations, because each handshake looks up the current
// certificate and trust bundle. The caller must not modify it.
func (c *ServerContext) Config() *tls.Config { return c.config }

// checkClientHello returns an error if the context is not ready or hello lacks
// the required SNI or ALPN protocol. It runs before any expensive computation.
func (c *ServerContext) checkClientHello(hello *tls.ClientHelloInfo) error {
	if err := c.CheckSecrets(); err != nil {
		return err
	}
	if c.requireSNI && hello.ServerName == "" {
		return errors.New("client sent no SNI, but require_sni is set")
	}
	if !slices.Contains(hello.SupportedProtos, hboneALPN) {
		return fmt.Errorf("client offered ALPN %q, but %q is required", hello.SupportedProtos, hboneALPN)
	}
	return nil
}

// ClientVerificationSettings is a comparable value that represents how a
// [ServerContext] currently verifies clients, including its TLS settings and
// trust bundle. If two values are equal, they accept the same client
// certificates.
type ClientVerificationSettings struct {
	serverTLSContext   *ServerContext
	clientCertVerifier *peerVerifier
}

// ClientVerificationSettings returns the settings that c currently uses to
// verify clients.
func (c *ServerContext) ClientVerificationSettings() ClientVerificationSettings {
	v, _ := c.peerVerifierSource.currentVerifier() // v is nil without a trust bundle
	return ClientVerificationSettings{c, v}
}

// ReverifyOpenConnection checks whether the client of an established TLS
// connection would still be accepted under the current settings and trust
// bundle. It returns an error if not. cs is the connection's TLS state.
// Certificate expiry is checked at the time given by handshake, because a
// connection may stay open after its certificate expires.
func (c *ServerContext) ReverifyOpenConnection(cs tls.ConnectionState, handshake time.Time) error {
	switch {
	case c.requireSNI && cs.ServerName == "":
		return errors.New("the client sent no server name, but require_sni is set")
	case cs.Version < c.config.MinVersion || cs.Version > c.config.MaxVersion:
		return fmt.Errorf("%s is not allowed", tls.VersionName(cs.Version))
	case cs.Version < tls.VersionTLS13 && c.config.CipherSuites != nil &&
		!slices.Contains(c.config.CipherSuites, cs.CipherSuite):
		return fmt.Errorf("cipher suite %s is not allowed", tls.CipherSuiteName(cs.CipherSuite))
	}
	return c.verifyClient(cs, handshake)
}

func (c *ServerContext) verifyClient(cs tls.ConnectionState, now time.Time) error {
	if err := c.params.checkNegotiatedCipherSuite(&cs); err != nil {
		return err
	}
	if cs.NegotiatedProtocol != hboneALPN {
		return fmt.Errorf("negotiated ALPN %q, but %q is required", cs.NegotiatedProtocol, hboneALPN)
	}
	if len(cs.PeerCertificates) == 0 {
		return &VerifyError{FailedCheck: "no certificate", Err: errors.New("the client sent none")}
	}
	v, err := c.peerVerifierSource.currentVerifier()
	if err != nil {
		return err
	}
	leaf := cs.PeerCertificates[0]
	if err := v.verifyPeer(cs.PeerCertificates, x509.ExtKeyUsageClientAuth, now, nil, nil); err != nil {
		return err
	}
	if uris := uriSANs(leaf); len(uris) != 1 || !strings.HasPrefix(uris[0], istioname.Scheme) {
		return &VerifyError{
			FailedCheck:         "identity",
			ClaimedPeerIdentity: certIdentity(leaf),
			Err:                 fmt.Errorf("a SPIFFE certificate must have exactly one URI SAN, but this one has %q", uris),
		}
	}
	return nil
}
