package identity

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
)

// NamesStage is the VerifyError.Stage of a certificate that is good, and for another name.
const StageSANMatch = "subject alternative names"

// VerifyError says why a peer's certificate was refused. Stage follows the steps of Envoy's validator,
// so that logs can be compared.
type VerifyError struct {
	// Stage is "no certificate", "chain", "revocation", "subject alternative names", "pinned
	// certificate" or "identity".
	Stage string
	// Peer is the certificate's identity as claimed; it is not proven when Stage is "chain".
	Peer string
	Err  error
}

func (e *VerifyError) Error() string {
	return fmt.Sprintf("certificate of %s rejected (%s): %v", cmp.Or(e.Peer, "peer"), e.Stage, e.Err)
}

func (e *VerifyError) Unwrap() error { return e.Err }

// verifier is a compiled envoy CertificateValidationContext. It is immutable, but for what it remembers.
type verifier struct {
	anchors          *x509.CertPool // nil: the context has no trusted CA and the chain is not verified
	anchorCerts      []*x509.Certificate
	domainRoots      trustDomainRoots // nil: anchors are for all
	skippedRoots     []string         // certificates of trusted_ca that cannot be read
	sanMatchers      []sanMatcher     // any one must match; empty: all names accepted
	pinnedCertHashes [][sha256.Size]byte
	pinnedSPKIHashes [][sha256.Size]byte
	crls             []*x509.RevocationList
	crlLeafOnly      bool
	maxDepth         int // intermediates allowed; -1: no bound
	chainCache       verifyCache
}

// newVerifier compiles a validation context. path is where it stands in the message, for errors.
func newVerifier(root, path string, ctx *tlsv3.CertificateValidationContext) (*verifier, error) {
	v := &verifier{maxDepth: -1, crlLeafOnly: ctx.GetOnlyVerifyLeafCertCrl()}
	if err := v.setAnchors(root, path, ctx); err != nil {
		return nil, err
	}
	if err := v.setSANMatchers(path, ctx); err != nil {
		return nil, err
	}
	if err := v.setPins(path, ctx); err != nil {
		return nil, err
	}
	if len(v.sanMatchers) > 0 && v.anchors == nil {
		// Envoy refuses this too: names on a certificate that anybody may have made prove nothing.
		return nil, fieldErrorf(path+".match_typed_subject_alt_names",
			"requires trusted_ca, because names in an unverified certificate cannot be trusted")
	}
	if d := ctx.GetMaxVerifyDepth(); d != nil {
		v.maxDepth = int(d.GetValue())
	}
	if crl, err := readDataSource(root, ctx.GetCrl()); err != nil {
		return nil, fieldErrorf(path+".crl", "%v", err)
	} else if crl != nil {
		if v.anchors == nil {
			return nil, fieldErrorf(path+".crl", "requires trusted_ca")
		}
		if v.crls, err = parseCRLs(crl); err != nil {
			return nil, fieldErrorf(path+".crl", "%v", err)
		}
	}
	return v, nil
}

func (v *verifier) setAnchors(root, path string, ctx *tlsv3.CertificateValidationContext) error {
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
		v.anchors, v.anchorCerts, v.skippedRoots = newCertPool(certs), certs, skipped
	case ctx.GetSystemRootCerts() != nil:
		if v.anchors, err = x509.SystemCertPool(); err != nil {
			return fieldErrorf(path+".system_root_certs", "%v", err)
		}
	}
	return nil
}

// setNames compiles the matchers of subject alternative names.
func (v *verifier) setSANMatchers(path string, ctx *tlsv3.CertificateValidationContext) error {
	for i, m := range ctx.GetMatchTypedSubjectAltNames() {
		s, err := newSANMatcher(fmt.Sprintf("%s.match_typed_subject_alt_names[%d]", path, i), m)
		if err != nil {
			return err
		}
		v.sanMatchers = append(v.sanMatchers, s)
	}
	// Deprecated since Envoy 1.20, but a SAN restriction that is not applied would admit strangers.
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

// setPins reads verify_certificate_hash (hexadecimal SHA-256 of the certificate, colons allowed) and
// verify_certificate_spki (base64 SHA-256 of the public key).
func (v *verifier) setPins(path string, ctx *tlsv3.CertificateValidationContext) error {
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

// verifiesAnything reports whether the context checks a peer at all. Without any check Envoy accepts
// every certificate.
func (v *verifier) hasChecks() bool {
	return v.anchors != nil || len(v.pinnedCertHashes) > 0 || len(v.pinnedSPKIHashes) > 0
}

// check verifies a peer's chain (leaf first, non-empty) as Envoy's default validator does: chain up to a
// trust anchor and validity at now, extended key usage for the peer's role (a certificate without that
// extension serves all roles), revocation lists, pins, then names. hosts replaces the context's SAN
// matchers with "names one of these hosts" when not empty; extraHosts is checked in addition.
func (v *verifier) verifyPeer(
	chain []*x509.Certificate, usage x509.ExtKeyUsage, now time.Time, hosts, extraHosts []string,
) error {
	leaf := chain[0]
	fail := func(stage string, err error) error {
		return &VerifyError{Stage: stage, Peer: certIdentity(leaf), Err: err}
	}
	if v.anchors != nil {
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
		return fail(StageSANMatch, fmt.Errorf("none of %s matches %s", formatSANs(leaf), v.formatSANMatchers()))
	}
	for _, wanted := range [][]string{hosts, extraHosts} {
		if len(wanted) > 0 && !slices.ContainsFunc(wanted, func(host string) bool { return hostMatches(leaf, host) }) {
			return fail(StageSANMatch, fmt.Errorf("none of %s matches %q", formatSANs(leaf), wanted))
		}
	}
	return nil
}

func (v *verifier) checkChain(chain []*x509.Certificate, usage x509.ExtKeyUsage, now time.Time) error {
	var key chainKey
	if len(v.crls) == 0 {
		if key = newChainKey(chain, usage); v.chainCache.isVerified(key, now) {
			return nil
		}
	}
	path, err := v.findValidPath(chain, usage, now)
	if err == nil && len(v.crls) == 0 {
		v.chainCache.add(key, commonValidity(path))
	}
	return err
}

// findPath returns a path from the leaf to an anchor that meets every demand.
func (v *verifier) findValidPath(
	chain []*x509.Certificate, usage x509.ExtKeyUsage, now time.Time,
) ([]*x509.Certificate, error) {
	roots := v.anchors
	if v.domainRoots != nil {
		if roots = v.domainRoots.rootsFor(chain[0]); roots == nil {
			return nil, fmt.Errorf("no root certificates for the trust domain of %q", certIdentity(chain[0]))
		}
	}
	found, err := chain[0].Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: newCertPool(chain[1:]), CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{usage},
	})
	if err != nil {
		return nil, err
	}
	// Several paths may exist (cross-signed roots); one that meets every demand is enough.
	for _, path := range found {
		if err = v.checkPath(path, now); err == nil {
			return path, nil
		}
	}
	return nil, err
}

func (v *verifier) checkPath(path []*x509.Certificate, now time.Time) error {
	if inter := len(path) - 2; v.maxDepth >= 0 && inter > v.maxDepth {
		return fmt.Errorf("chain has %d intermediates, max_verify_depth is %d", inter, v.maxDepth)
	}
	if len(v.crls) == 0 {
		return nil
	}
	// As OpenSSL's CRL_CHECK_ALL: every certificate of the path needs a current list of its issuer, also
	// the self-signed root. An anchor that is not self-signed has no issuer here and is not checked.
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

func (v *verifier) checkRevoked(c, issuer *x509.Certificate, now time.Time) error {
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
		if now.Before(l.ThisUpdate) || !l.NextUpdate.IsZero() && now.After(l.NextUpdate) {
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
		checked = true // not listed here; another list of the same issuer may still name it
	}
	if checked {
		return nil
	}
	return err
}

func (v *verifier) formatSANMatchers() string {
	out := make([]string, len(v.sanMatchers))
	for i, m := range v.sanMatchers {
		out[i] = m.description
	}
	return "[" + strings.Join(out, ", ") + "]"
}

// names prints the subject alternative names of a certificate for an error message, the first few only:
// they are the peer's choice.
func formatSANs(c *x509.Certificate) string {
	all := slices.Concat(uriSANs(c), c.DNSNames, sansOfType(c, tlsv3.SubjectAltNameMatcher_IP_ADDRESS))
	const maxNames = 5
	if len(all) > maxNames {
		all = append(all[:maxNames:maxNames], "…")
	}
	return fmt.Sprintf("%q", all)
}
