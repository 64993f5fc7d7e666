package identity

import (
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	"google.golang.org/protobuf/proto"
)

// A commonTLSContext is a compiled CommonTlsContext. It is the part that
// [ServerContext] and [ClientContext] share.
type commonTLSContext struct {
	store  *SecretStore
	params tlsParams
	alpn   []string
	// certificateSecrets holds the local certificates. An inline certificate
	// gets an entry that belongs to no store.
	certificateSecrets []*secretHolder
	peerVerifierSource *validationContextProvider // nil if peers are not verified
}

func (h *secretHolder) certificate() (*tls.Certificate, error) {
	sec, err := h.load()
	if err != nil {
		return nil, err
	}
	if sec.certificate == nil {
		return nil, fmt.Errorf("secret %q is not a certificate", h.name)
	}
	return sec.certificate, nil
}

// A validationContextProvider provides the current settings for verifying peer
// certificates in a TLS context. If the context refers to an SDS secret, its
// default validation context is merged with the secret's current version. As in
// Envoy, the secret's scalar fields take precedence and lists are concatenated.
type validationContextProvider struct {
	rootDir                    string
	fieldPath                  string
	defaults                   *tlsv3.CertificateValidationContext
	staticVerifier             *peerVerifier // set if the context refers to no secret
	secretEntry                *secretHolder
	cachedVerifierForSDSSecret atomic.Pointer[cachedPeerCertVerifier]
}

type cachedPeerCertVerifier struct {
	sourceSecret *secretVersion
	verifier     *peerVerifier
	err          error
}

func (p *validationContextProvider) currentVerifier() (*peerVerifier, error) {
	if p.secretEntry == nil {
		return p.staticVerifier, nil
	}
	sec, err := p.secretEntry.load()
	if err != nil {
		return nil, err
	}
	if c := p.cachedVerifierForSDSSecret.Load(); c != nil && c.sourceSecret == sec {
		return c.verifier, c.err
	}
	// Concurrent handshakes may both compile the verifier. Their results are
	// equal.
	m := &cachedPeerCertVerifier{sourceSecret: sec}
	m.verifier, m.err = p.buildVerifierFromSecret(sec)
	p.cachedVerifierForSDSSecret.Store(m)
	return m.verifier, m.err
}

func (p *validationContextProvider) buildVerifierFromSecret(sec *secretVersion) (*peerVerifier, error) {
	if sec.validationContext == nil {
		return nil, fmt.Errorf("secret %q is not a validation context", sec.Name)
	}
	merged := &tlsv3.CertificateValidationContext{}
	proto.Merge(merged, p.defaults)
	proto.Merge(merged, sec.validationContext)
	v, err := newVerifier(p.rootDir, p.fieldPath, merged)
	if err != nil {
		return nil, fmt.Errorf("secret %q: %w", sec.Name, err)
	}
	v.domainRoots = sec.rootsByTrustDomain
	if !v.hasCAOrPin() {
		// The context refers to this secret in order to verify peers, so it
		// must not accept all of them.
		return nil, fmt.Errorf("secret %q has no trusted CA", sec.Name)
	}
	return v, nil
}

const commonContextPath = "common_tls_context"

// compileCommonContext compiles the CommonTlsContext ctx, and records that the
// proxy needs the SDS secrets that ctx refers to. outer is the
// UpstreamTlsContext or DownstreamTlsContext that contains ctx. An unsupported
// field in outer is an error.
func (s *SecretStore) compileCommonContext(
	outer proto.Message, ctx *tlsv3.CommonTlsContext, server bool,
) (*commonTLSContext, error) {
	if err := checkSupportedFields(outer); err != nil {
		return nil, err
	}
	c := &commonTLSContext{store: s, alpn: slices.Clone(ctx.GetAlpnProtocols())}
	var err error
	if c.params, err = compileTLSParams(ctx.GetTlsParams(), server); err != nil {
		return nil, err
	}
	for i, tc := range ctx.GetTlsCertificates() {
		pair, _, err := parseTLSCertificate(s.rootDir,
			fmt.Sprintf("%s.tls_certificates[%d]", commonContextPath, i), tc)
		if err != nil {
			return nil, err
		}
		h := &secretHolder{}
		h.current.Store(&secretVersion{certificate: pair})
		c.certificateSecrets = append(c.certificateSecrets, h)
	}
	for i, sds := range ctx.GetTlsCertificateSdsSecretConfigs() {
		e, err := c.subscribeToSDSSecret(fmt.Sprintf("%s.tls_certificate_sds_secret_configs[%d].name",
			commonContextPath, i),
			sds)
		if err != nil {
			return nil, err
		}
		c.certificateSecrets = append(c.certificateSecrets, e)
	}
	if c.peerVerifierSource, err = c.compileValidation(ctx); err != nil {
		return nil, err
	}
	return c, nil
}

func (c *commonTLSContext) subscribeToSDSSecret(path string, sds *tlsv3.SdsSecretConfig) (*secretHolder, error) {
	if sds.GetName() == "" {
		return nil, fieldErrorf(path, "must not be empty")
	}
	return c.store.ensure(sds.GetName(), true), nil
}

func (c *commonTLSContext) compileValidation(ctx *tlsv3.CommonTlsContext) (*validationContextProvider, error) {
	ref := &validationContextProvider{rootDir: c.store.rootDir}
	var sds *tlsv3.SdsSecretConfig
	switch t := ctx.GetValidationContextType().(type) {
	case nil:
		return nil, nil
	case *tlsv3.CommonTlsContext_ValidationContext:
		ref.fieldPath = commonContextPath + ".validation_context"
		ref.defaults = t.ValidationContext
	case *tlsv3.CommonTlsContext_ValidationContextSdsSecretConfig:
		ref.fieldPath = commonContextPath + ".validation_context_sds_secret_config"
		sds = t.ValidationContextSdsSecretConfig
	case *tlsv3.CommonTlsContext_CombinedValidationContext:
		ref.fieldPath = commonContextPath + ".combined_validation_context.default_validation_context"
		ref.defaults = t.CombinedValidationContext.GetDefaultValidationContext()
		sds = t.CombinedValidationContext.GetValidationContextSdsSecretConfig()
		if sds == nil {
			return nil, fieldErrorf(commonContextPath+
				".combined_validation_context.validation_context_sds_secret_config",
				"is missing")
		}
	default:
		return nil, fieldErrorf(commonContextPath+".validation_context_type", "%T is not supported", t)
	}
	if sds != nil {
		h, err := c.subscribeToSDSSecret(ref.fieldPath+".name", sds)
		if err != nil {
			return nil, err
		}
		ref.secretEntry = h
		return ref, ref.checkDefaultValidationContext()
	}
	var err error
	if ref.staticVerifier, err = newVerifier(c.store.rootDir, ref.fieldPath, ref.defaults); err != nil {
		return nil, err
	}
	if !ref.staticVerifier.hasCAOrPin() {
		return nil, nil
	}
	return ref, nil
}

// checkDefaultValidationContext validates the inline half of a
// combined_validation_context, without waiting for the half that arrives by
// SDS. This lets the proxy reject an invalid SAN matcher when the configuration
// arrives, instead of at the first handshake. A missing trusted_ca is accepted,
// because the SDS secret may supply it.
func (p *validationContextProvider) checkDefaultValidationContext() error {
	if p.defaults == nil {
		return nil
	}
	probe := proto.Clone(p.defaults).(*tlsv3.CertificateValidationContext)
	probe.MatchTypedSubjectAltNames = nil
	probe.Crl = nil
	probe.MatchSubjectAltNames = nil //nolint:staticcheck // deprecated, but still supported
	if _, err := newVerifier(p.rootDir, p.fieldPath, probe); err != nil {
		return err
	}
	return new(peerVerifier).setSANMatchers(p.fieldPath, p.defaults)
}

// CheckSecrets returns nil if all secrets of the context are available.
// Otherwise it returns the errors of the unavailable secrets. All handshakes
// with the context fail until it is ready.
func (c *commonTLSContext) CheckSecrets() error {
	var errs []error
	for _, cert := range c.certificateSecrets {
		_, err := cert.certificate()
		errs = append(errs, err)
	}
	if c.peerVerifierSource != nil {
		_, err := c.peerVerifierSource.currentVerifier()
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// selectCertificate chooses the local certificate to present in a TLS
// handshake. It returns the first certificate for which the callback returns
// nil, which means that the peer supports it. If the peer supports none, it
// returns the first configured certificate.
func (c *commonTLSContext) selectCertificate(
	supports func(*tls.Certificate) error,
) (first *tls.Certificate, err error) {
	for _, h := range c.certificateSecrets {
		cert, err := h.certificate()
		if err != nil {
			return nil, err
		}
		if len(c.certificateSecrets) == 1 || supports(cert) == nil {
			return cert, nil
		}
		if first == nil {
			first = cert
		}
	}
	return first, nil
}

// AuthenticatedPeer returns the identity of the peer in cs, which must be the
// state of a completed handshake that used this context.
func (c *commonTLSContext) AuthenticatedPeer(cs *tls.ConnectionState) AuthenticatedPeer {
	var local *tls.Certificate
	if len(c.certificateSecrets) > 0 {
		local, _ = c.certificateSecrets[0].certificate() // on error, the local name stays empty
	}
	return peerFromState(cs, local)
}
