package identity

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
)

// rootCertSources holds the inputs from which the trust bundle ROOTCA is built.
type rootCertSources struct {
	// caRootCertsPEM holds the issuer's roots, or the roots of all trust
	// domains, in PEM form.
	caRootCertsPEM     string
	meshConfigRootsPEM []string
	crl                []byte
	domainRoots        trustDomainRoots // nil if all anchors apply to all domains
	// hashInputs holds the name and the roots of each trust domain. It is
	// hashed into the bundle's version, to distinguish bundles that assign the
	// same roots to different domains.
	hashInputs [][]byte
}

// trustDomainRoots maps each trust domain to the roots that may sign its
// identities. A domain's roots are not valid for any other domain.
type trustDomainRoots map[string]*x509.CertPool

// rootsFor returns the roots for the trust domain of c's SPIFFE identity. It
// returns nil if c has no such identity or the domain is unknown.
func (d trustDomainRoots) rootsFor(c *x509.Certificate) *x509.CertPool {
	id, err := url.Parse(certIdentity(c))
	if err != nil || id.Scheme != "spiffe" {
		return nil
	}
	return d[id.Host]
}

// SetTrustAnchors replaces the PEM root certificates that the issuer of the
// workload certificate has provided. The trust bundle "ROOTCA" consists of
// these roots and those set with [SecretStore.SetExtraTrustAnchors]. On error,
// the previous bundle is kept.
func (s *SecretStore) SetTrustAnchors(pem []byte) error {
	// updateTrustBundle would treat empty data as roots that have not arrived
	// yet.
	if len(pem) == 0 {
		return errNoCertificates
	}
	return s.updateTrustBundle(func(t *rootCertSources) {
		t.caRootCertsPEM = string(pem)
		t.domainRoots = nil
		t.hashInputs = nil
	})
}

// SetTrustDomains is like [SecretStore.SetTrustAnchors] for a mesh with several
// trust domains. roots maps each domain to its PEM roots, which are valid only
// for the identities of that domain. The extra anchors are not used, because
// they belong to no domain.
func (s *SecretStore) SetTrustDomains(roots map[string][]byte) error {
	if len(roots) == 0 {
		return errors.New("no trust domain is configured")
	}
	var all []byte
	var named [][]byte
	pools := trustDomainRoots{}
	for _, name := range slices.Sorted(maps.Keys(roots)) {
		if len(bytes.TrimSpace(roots[name])) == 0 {
			return fmt.Errorf("trust domain %q has no root certificates", name)
		}
		certs, _, err := parseRoots(roots[name])
		if err != nil {
			return fmt.Errorf("trust domain %q: %w", name, err)
		}
		pools[name] = newCertPool(certs)
		all = append(append(all, roots[name]...), '\n')
		named = append(named, []byte(name), roots[name])
	}
	return s.updateTrustBundle(func(t *rootCertSources) {
		t.caRootCertsPEM = string(all)
		t.domainRoots = pools
		t.hashInputs = named
	})
}

// SetExtraTrustAnchors sets the additional root certificates that the proxy
// trusts, from ProxyConfig.caCertificatesPem. They replace those of any earlier
// call.
//
// It returns an error immediately if a certificate is invalid. Otherwise the
// error would surface only when the CA sends its own roots, and would make that
// unrelated update fail.
func (s *SecretStore) SetExtraTrustAnchors(pems []string) error {
	for i, p := range pems {
		if _, _, err := parseRoots([]byte(p)); err != nil {
			return fmt.Errorf("caCertificatesPem[%d]: %w", i, err)
		}
	}
	return s.updateTrustBundle(func(t *rootCertSources) { t.meshConfigRootsPEM = slices.Clone(pems) })
}

// SetCRL replaces the PEM certificate revocation lists that apply to "ROOTCA".
// Passing nil removes them.
func (s *SecretStore) SetCRL(pem []byte) error {
	if len(pem) > 0 {
		if _, err := parseCRLs(pem); err != nil {
			return err
		}
	}
	return s.updateTrustBundle(func(t *rootCertSources) { t.crl = slices.Clone(pem) })
}

// updateTrustBundle calls the given function to modify the inputs of the ROOTCA
// trust bundle, and then rebuilds the bundle. If the new bundle is invalid, it
// discards the modification and returns an error. No bundle is built until the
// roots of the workload's CA have arrived, because the extra roots from the
// mesh configuration cannot verify mesh peers by themselves.
func (s *SecretStore) updateTrustBundle(change func(*rootCertSources)) error {
	s.mu.Lock()
	t := s.rootCertSources
	change(&t)
	if t.caRootCertsPEM == "" {
		s.rootCertSources = t
		s.mu.Unlock()
		return nil
	}
	roots := []string{t.caRootCertsPEM}
	if t.domainRoots == nil {
		roots = append(roots, t.meshConfigRootsPEM...)
	}
	pem := joinPEM(roots)
	sec, err := newSecret(s.rootDir, TrustBundleSecretName, computeSecretVersionHash(append([][]byte{pem, t.crl},
		t.hashInputs...)...), s.now(), newTrustAnchorSecret(TrustBundleSecretName, pem, t.crl))
	changed := false
	if err == nil {
		s.rootCertSources = t
		sec.rootsByTrustDomain = t.domainRoots
		// Set the secret while holding the lock, so that the later of two
		// concurrent changes wins.
		changed = s.ensureLocked(TrustBundleSecretName).set(sec)
	}
	s.mu.Unlock()
	if changed {
		s.notifySecretUpdated(sec)
	}
	return err
}

// joinPEM concatenates parts, ending each with exactly one newline.
func joinPEM(parts []string) (pem []byte) {
	for _, p := range parts {
		pem = append(append(pem, strings.TrimRight(p, "\n")...), '\n')
	}
	return pem
}
