package identity

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	"google.golang.org/protobuf/proto"
)

// These are the SDS names of the two secrets that this process provides itself.
// istiod refers to them in every HBONE TLS context.
const (
	WorkloadSecret        = "default"
	TrustBundleSecretName = "ROOTCA"
)

// redactedBytes is the placeholder that replaces sensitive data in config
// dumps, as in Envoy.
var redactedBytes = []byte("[redacted]")

// A secretVersion is one immutable version of a named secret.
type secretVersion struct {
	SecretStatus
	// certDigest is a hash of the certificates. It distinguishes versions whose
	// content is read from files.
	certDigest string

	certificate *tls.Certificate // nil for a validation context

	validationContext *tlsv3.CertificateValidationContext // nil for a certificate
	unparsableRoots   []string
	// nil if all anchors apply to all domains.
	rootsByTrustDomain trustDomainRoots
}

// newSecret parses and validates an Envoy tls.v3.Secret message. Files that the
// message refers to are read once and are not watched.
func newSecret(root, name, version string, now time.Time, in *tlsv3.Secret) (*secretVersion, error) {
	if err := checkSupportedFields(in); err != nil {
		return nil, fmt.Errorf("secret %q: %w", name, err)
	}
	s := &secretVersion{
		SecretStatus: SecretStatus{Name: name, Version: version, LastUpdated: now, Secret: proto.CloneOf(in)},
	}
	var err error
	switch t := s.Secret.GetType().(type) {
	case *tlsv3.Secret_TlsCertificate:
		s.certificate, s.Chain, err = parseTLSCertificate(root, "tls_certificate", t.TlsCertificate)
		redactCertificate(t.TlsCertificate)
	case *tlsv3.Secret_ValidationContext:
		s.validationContext = in.GetValidationContext()
		var v *peerVerifier
		if v, err = newVerifier(root, "validation_context", s.validationContext); err == nil {
			s.TrustedRoots = v.trustedRootCerts
			s.unparsableRoots = v.unparsableRoots
		}
	default:
		err = fieldErrorf("type", "%T is not supported; the secret must be a certificate or a validation context", t)
	}
	if err != nil {
		return nil, fmt.Errorf("secret %q: %w", name, err)
	}
	var raw [][]byte
	for _, c := range slices.Concat(s.Chain, s.TrustedRoots) {
		raw = append(raw, c.Raw)
	}
	s.certDigest = computeSecretVersionHash(raw...)
	return s, nil
}

func parseTLSCertificate(root, path string, c *tlsv3.TlsCertificate) (*tls.Certificate, []*x509.Certificate, error) {
	if c.GetPrivateKeyProvider() != nil && (!c.GetPrivateKeyProvider().GetFallback() || c.GetPrivateKey() == nil) {
		return nil, nil, fieldErrorf(path+".private_key_provider",
			"provider %q is not available; set private_key and fallback, or remove the provider from ProxyConfig",
			c.GetPrivateKeyProvider().GetProviderName())
	}
	if c.GetPassword() != nil {
		return nil, nil,
			fieldErrorf(path+".password", "encrypted private keys are not supported; store the key unencrypted")
	}
	if c.GetPkcs12() != nil {
		return nil, nil,
			fieldErrorf(path+".pkcs12", "not supported; provide certificate_chain and private_key in PEM format")
	}
	chain, err := readDataSource(root, c.GetCertificateChain())
	if err != nil {
		return nil, nil, fieldErrorf(path+".certificate_chain", "%v", err)
	}
	key, err := readDataSource(root, c.GetPrivateKey())
	if err != nil {
		return nil, nil, fieldErrorf(path+".private_key", "%v", err)
	}
	pair, certs, err := parseKeyPair(chain, key)
	if err != nil {
		return nil, nil, fieldErrorf(path, "%v", err)
	}
	return pair, certs, nil
}

func redactCertificate(c *tlsv3.TlsCertificate) {
	for _, ds := range []*corev3.DataSource{c.GetPrivateKey(), c.GetPassword(), c.GetPkcs12()} {
		if ds != nil {
			ds.Specifier = &corev3.DataSource_InlineBytes{InlineBytes: redactedBytes}
			ds.WatchedDirectory = nil
		}
	}
	if p := c.GetPrivateKeyProvider(); p.GetTypedConfig() != nil {
		p.ConfigType = nil // may hold keys in a provider-specific form
	}
}

// newCertificateSecret returns the SDS resource that Istio's agent would serve
// for a certificate chain and its key.
func newCertificateSecret(name string, chainPEM, keyPEM []byte) *tlsv3.Secret {
	return &tlsv3.Secret{
		Name: name,
		Type: &tlsv3.Secret_TlsCertificate{TlsCertificate: &tlsv3.TlsCertificate{
			CertificateChain: inlineDataSource(chainPEM),
			PrivateKey:       inlineDataSource(keyPEM),
		}},
	}
}

func newTrustAnchorSecret(name string, pem, crl []byte) *tlsv3.Secret {
	ctx := &tlsv3.CertificateValidationContext{TrustedCa: inlineDataSource(pem)}
	if len(crl) > 0 {
		ctx.Crl = inlineDataSource(crl)
	}
	return &tlsv3.Secret{Name: name, Type: &tlsv3.Secret_ValidationContext{ValidationContext: ctx}}
}

// computeSecretVersionHash derives the version string of a local secret from
// its public content. Equal content therefore has the same version in
// config_dump across restarts.
func computeSecretVersionHash(parts ...[]byte) string {
	h := sha256.New()
	for _, p := range parts {
		_, _ = fmt.Fprintf(h, "%d:", len(p)) // writing to a hash never fails
		_, _ = h.Write(p)
	}
	return hex.EncodeToString(h.Sum(nil)[:8])
}
