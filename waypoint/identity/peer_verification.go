package identity

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
)

// FailureReasonSANMismatch is the [VerifyError.FailedCheck] for a valid
// certificate that does not have an expected subject alternative name.
const FailureReasonSANMismatch = "subject alternative names"

// A VerifyError describes why a peer's certificate was rejected. FailedCheck
// names the verification step that failed. The steps are those of Envoy's
// certificate validator, so that the logs of both proxies can be compared.
type VerifyError struct {
	// FailedCheck is the check that failed: "no certificate", "chain", "subject
	// alternative names", "pinned certificate" or "identity". Revocation errors
	// are reported as "chain".
	FailedCheck string
	// ClaimedPeerIdentity is the identity that the certificate claims. It is
	// not authenticated if FailedCheck is "chain".
	ClaimedPeerIdentity string
	Err                 error
}

func (e *VerifyError) Error() string {
	return fmt.Sprintf("certificate of %s rejected (%s): %v", cmp.Or(e.ClaimedPeerIdentity, "peer"),
		e.FailedCheck, e.Err)
}

func (e *VerifyError) Unwrap() error { return e.Err }

// A peerVerifier is a compiled Envoy CertificateValidationContext. It is
// immutable except for its cache of verified chains.
type peerVerifier struct {
	// trustedRootPool is nil if the context has no trusted CA. The chain is
	// then not verified.
	trustedRootPool  *x509.CertPool
	trustedRootCerts []*x509.Certificate
	domainRoots      trustDomainRoots // nil if all anchors apply to all domains
	unparsableRoots  []string
	// sanMatchers accepts a certificate if any matcher matches. If it is empty,
	// all names are accepted.
	sanMatchers      []sanMatcher
	pinnedCertHashes [][sha256.Size]byte
	pinnedSPKIHashes [][sha256.Size]byte
	crls             []*x509.RevocationList
	crlLeafOnly      bool
	maxIntermediates int // intermediates allowed; -1 means no limit
	chainCache       verifiedChainCache
}

// newVerifier compiles the validation context ctx. Relative file names are
// resolved against root. path is the location of ctx within its message, for
// use in errors.
func newVerifier(root, path string, ctx *tlsv3.CertificateValidationContext) (*peerVerifier, error) {
	v := &peerVerifier{maxIntermediates: -1, crlLeafOnly: ctx.GetOnlyVerifyLeafCertCrl()}
	if err := v.loadTrustedRoots(root, path, ctx); err != nil {
		return nil, err
	}
	if err := v.setSANMatchers(path, ctx); err != nil {
		return nil, err
	}
	if err := v.setCertificatePins(path, ctx); err != nil {
		return nil, err
	}
	if len(v.sanMatchers) > 0 && v.trustedRootPool == nil {
		// Envoy rejects this too. Names in an unverified certificate prove
		// nothing.
		return nil, fieldErrorf(path+".match_typed_subject_alt_names",
			"requires trusted_ca, because names in an unverified certificate cannot be trusted")
	}
	if d := ctx.GetMaxVerifyDepth(); d != nil {
		v.maxIntermediates = int(d.GetValue())
	}
	if crl, err := readDataSource(root, ctx.GetCrl()); err != nil {
		return nil, fieldErrorf(path+".crl", "%v", err)
	} else if crl != nil {
		if v.trustedRootPool == nil {
			return nil, fieldErrorf(path+".crl", "requires trusted_ca")
		}
		if v.crls, err = parseCRLs(crl); err != nil {
			return nil, fieldErrorf(path+".crl", "%v", err)
		}
	}
	return v, nil
}

func (v *peerVerifier) loadTrustedRoots(root, path string, ctx *tlsv3.CertificateValidationContext) error {
	pem, err := readDataSource(root, ctx.GetTrustedCa())
	if err != nil {
		return fieldErrorf(path+".trusted_ca", "%v", err)
	}
	switch {
	case ctx.GetTrustedCa() != nil:
		certs, skipped, err := parseRoots(pem)
		if err != nil {
			return fieldErrorf(path+".trusted_ca", "%v", err)
		}
		v.trustedRootPool = newCertPool(certs)
		v.trustedRootCerts = certs
		v.unparsableRoots = skipped
	case ctx.GetSystemRootCerts() != nil:
		if v.trustedRootPool, err = x509.SystemCertPool(); err != nil {
			return fieldErrorf(path+".system_root_certs", "%v", err)
		}
	}
	return nil
}

// setSANMatchers compiles the subject alternative name matchers of ctx and adds
// them to v.
func (v *peerVerifier) setSANMatchers(path string, ctx *tlsv3.CertificateValidationContext) error {
	for i, m := range ctx.GetMatchTypedSubjectAltNames() {
		s, err := newSANMatcher(fmt.Sprintf("%s.match_typed_subject_alt_names[%d]", path, i), m)
		if err != nil {
			return err
		}
		v.sanMatchers = append(v.sanMatchers, s)
	}
	// This field is deprecated since Envoy 1.20, but ignoring a SAN restriction
	// would admit unauthorized peers.
	//nolint:staticcheck // see above
	for i, m := range ctx.GetMatchSubjectAltNames() {
		s, err := compileSANMatcher(fmt.Sprintf("%s.match_subject_alt_names[%d]", path, i), m, allSANTypes...)
		if err != nil {
			return err
		}
		v.sanMatchers = append(v.sanMatchers, s)
	}
	return nil
}

// setCertificatePins parses the certificate pins of ctx.
// verify_certificate_hash holds hexadecimal SHA-256 hashes of certificates,
// optionally with colons. verify_certificate_spki holds base64 SHA-256 hashes
// of public keys.
func (v *peerVerifier) setCertificatePins(path string, ctx *tlsv3.CertificateValidationContext) error {
	for i, h := range ctx.GetVerifyCertificateHash() {
		raw, err := hex.DecodeString(strings.ReplaceAll(h, ":", ""))
		if err != nil || len(raw) != sha256.Size {
			return fieldErrorf(fmt.Sprintf("%s.verify_certificate_hash[%d]", path, i),
				"%q is not a hexadecimal SHA-256", h)
		}
		v.pinnedCertHashes = append(v.pinnedCertHashes, [sha256.Size]byte(raw))
	}
	for i, h := range ctx.GetVerifyCertificateSpki() {
		raw, err := base64.StdEncoding.DecodeString(h)
		if err != nil || len(raw) != sha256.Size {
			return fieldErrorf(fmt.Sprintf("%s.verify_certificate_spki[%d]", path, i), "%q is not a base64 SHA-256", h)
		}
		v.pinnedSPKIHashes = append(v.pinnedSPKIHashes, [sha256.Size]byte(raw))
	}
	return nil
}

// hasCAOrPin reports whether v has a trusted CA or a pinned certificate or
// public key hash. Without any of these, Envoy accepts every certificate.
func (v *peerVerifier) hasCAOrPin() bool {
	return v.trustedRootPool != nil || len(v.pinnedCertHashes) > 0 || len(v.pinnedSPKIHashes) > 0
}

// verifyPeer verifies a peer's chain, which must be non-empty and start with
// the leaf. Like Envoy's default validator, it checks these in order:
//   - The chain leads to a trust anchor and is valid at now.
//   - The extended key usage permits usage. A certificate without that
//     extension permits all usages.
//   - No certificate is revoked.
//   - The leaf matches a pin, if any are configured.
//   - The leaf has an expected name.
//
// If hosts is not empty, the leaf must be valid for one of those hosts, and the
// context's SAN matchers are ignored. If extraHosts is not empty, the leaf must
// also be valid for one of those.
func (v *peerVerifier) verifyPeer(
	chain []*x509.Certificate, usage x509.ExtKeyUsage, now time.Time, hosts, extraHosts []string,
) error {
	leaf := chain[0]
	fail := func(stage string, err error) error {
		return &VerifyError{FailedCheck: stage, ClaimedPeerIdentity: certIdentity(leaf), Err: err}
	}
	if v.trustedRootPool != nil {
		if err := v.checkChain(chain, usage, now); err != nil {
			return fail("chain", err)
		}
	}
	if len(v.pinnedCertHashes)+len(v.pinnedSPKIHashes) > 0 &&
		!slices.Contains(v.pinnedCertHashes, sha256.Sum256(leaf.Raw)) &&
		!slices.Contains(v.pinnedSPKIHashes, sha256.Sum256(leaf.RawSubjectPublicKeyInfo)) {
		return fail("pinned certificate", fmt.Errorf("neither the certificate's hash nor its public key is pinned"))
	}
	if len(hosts) == 0 && len(v.sanMatchers) > 0 &&
		!slices.ContainsFunc(v.sanMatchers, func(m sanMatcher) bool { return m.matches(leaf) }) {
		return fail(FailureReasonSANMismatch, fmt.Errorf("none of %s matches %s", formatSANs(leaf), v.formatSANMatchers()))
	}
	for _, wanted := range [][]string{hosts, extraHosts} {
		if len(wanted) > 0 &&
			!slices.ContainsFunc(wanted, func(host string) bool { return certMatchesHost(leaf, host) }) {
			return fail(FailureReasonSANMismatch, fmt.Errorf("none of %s matches %q", formatSANs(leaf), wanted))
		}
	}
	return nil
}

func (v *peerVerifier) checkChain(chain []*x509.Certificate, usage x509.ExtKeyUsage, now time.Time) error {
	var key certChainCacheKey
	if len(v.crls) == 0 {
		if key = newChainKey(chain, usage); v.chainCache.isVerified(key, now) {
			return nil
		}
	}
	path, err := v.findValidPath(chain, usage, now)
	if err == nil && len(v.crls) == 0 {
		v.chainCache.add(key, intersectValidityPeriods(path))
	}
	return err
}

// findValidPath builds a certification path from the leaf of the given chain to
// a trusted root. The path must satisfy the extended key usage, the maximum
// depth and the revocation lists.
func (v *peerVerifier) findValidPath(
	chain []*x509.Certificate, usage x509.ExtKeyUsage, now time.Time,
) ([]*x509.Certificate, error) {
	roots := v.trustedRootPool
	if v.domainRoots != nil {
		if roots = v.domainRoots.rootsFor(chain[0]); roots == nil {
			return nil, fmt.Errorf("no root certificates for the trust domain of %q", certIdentity(chain[0]))
		}
	}
	found, err := chain[0].Verify(x509.VerifyOptions{
		Roots:         roots,
		Intermediates: newCertPool(chain[1:]),
		CurrentTime:   now,
		KeyUsages:     []x509.ExtKeyUsage{usage},
	})
	if err != nil {
		return nil, explainSHA1(chain, err)
	}
	// Cross-signed roots can produce several paths. One acceptable path is
	// enough.
	for _, path := range found {
		if err = v.checkCertPath(path, now); err == nil {
			return path, nil
		}
	}
	return nil, err
}

func (v *peerVerifier) checkCertPath(path []*x509.Certificate, now time.Time) error {
	if inter := len(path) - 2; v.maxIntermediates >= 0 && inter > v.maxIntermediates {
		return fmt.Errorf("chain has %d intermediates, max_verify_depth is %d", inter, v.maxIntermediates)
	}
	if len(v.crls) == 0 {
		return nil
	}
	// As with OpenSSL's CRL_CHECK_ALL, every certificate in the path needs a
	// current revocation list from its issuer, including the self-signed root.
	// An anchor that is not self-signed has no issuer in the path and is not
	// checked.
	for i, c := range path {
		issuer := c
		if i+1 < len(path) {
			issuer = path[i+1]
		} else if !bytes.Equal(c.RawIssuer, c.RawSubject) {
			break
		}
		if err := v.checkRevoked(c, issuer, now); err != nil {
			return err
		}
		if v.crlLeafOnly {
			break
		}
	}
	return nil
}

func (v *peerVerifier) checkRevoked(c, issuer *x509.Certificate, now time.Time) error {
	checked := false
	err := fmt.Errorf("no revocation list for issuer %q", issuer.Subject)
	for _, l := range v.crls {
		if !bytes.Equal(l.RawIssuer, issuer.RawSubject) {
			continue
		}
		if e := l.CheckSignatureFrom(issuer); e != nil {
			err = fmt.Errorf("revocation list of %q: %w", issuer.Subject, e)
			continue
		}
		if now.Before(l.ThisUpdate) || (!l.NextUpdate.IsZero() && now.After(l.NextUpdate)) {
			err = fmt.Errorf("revocation list of %q is only valid from %s to %s", issuer.Subject,
				l.ThisUpdate.Format(time.RFC3339), l.NextUpdate.Format(time.RFC3339))
			continue
		}
		for _, r := range l.RevokedCertificateEntries {
			if r.SerialNumber.Cmp(c.SerialNumber) == 0 {
				return fmt.Errorf("certificate %x was revoked at %s", c.SerialNumber,
					r.RevocationTime.Format(time.RFC3339))
			}
		}
		// This list does not revoke c, but another list from the same issuer
		// might.
		checked = true
	}
	if checked {
		return nil
	}
	return &NoCurrentCRLError{Err: err}
}

// A NoCurrentCRLError reports that revocation lists apply, but that an issuer in an otherwise
// valid chain has none that is current. Every certificate from that issuer is then rejected.
type NoCurrentCRLError struct {
	Err error // names the issuer, and says what is wrong with its list
}

func (e *NoCurrentCRLError) Error() string { return e.Err.Error() }

func (e *NoCurrentCRLError) Unwrap() error { return e.Err }

func (v *peerVerifier) formatSANMatchers() string {
	out := make([]string, len(v.sanMatchers))
	for i, m := range v.sanMatchers {
		out[i] = m.description
	}
	return "[" + strings.Join(out, ", ") + "]"
}

// formatSANs formats the subject alternative names of c for an error message.
// It includes only the first five, because the peer controls them.
func formatSANs(c *x509.Certificate) string {
	all := slices.Concat(uriSANs(c), c.DNSNames, sansOfType(c, tlsv3.SubjectAltNameMatcher_IP_ADDRESS))
	const maxNames = 5
	if len(all) > maxNames {
		all = append(all[:maxNames:maxNames], "…")
	}
	return fmt.Sprintf("%q", all)
}

// IsExpired reports whether err rejects a peer's certificate because it has expired.
func IsExpired(err error) bool {
	invalid, ok := errors.AsType[x509.CertificateInvalidError](err)
	// Go gives the same reason for a certificate that is not valid yet.
	return ok && invalid.Reason == x509.Expired && time.Now().After(invalid.Cert.NotAfter)
}
