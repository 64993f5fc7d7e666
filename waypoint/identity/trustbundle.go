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

// trust is what the bundle ROOTCA is made of.
type trustBundleInputs struct {
	anchors            string   // the issuer's roots, or those of all trust domains (PEM)
	extraAnchors       []string // roots that the mesh configuration adds
	crl                []byte
	domainRoots        trustDomainRoots // nil: anchors vouch for everybody
	domainVersionParts [][]byte         // the name and the roots of each domain: it tells apart bundles that have the same roots for other trust domains
}

// domains are the roots that vouch for the identities of a trust domain, and for no other's.
type trustDomainRoots map[string]*x509.CertPool

// of are the roots for a certificate; nil if nobody vouches for its trust domain.
func (d trustDomainRoots) rootsFor(c *x509.Certificate) *x509.CertPool {
	id, err := url.Parse(certIdentity(c))
	if err != nil || id.Scheme != "spiffe" {
		return nil
	}
	return d[id.Host]
}

// SetAnchors replaces the roots that the certificate's issuer named (PEM). The trust bundle `ROOTCA` is
// these and the extra anchors. On error the old bundle stays.
func (s *Store) SetAnchors(pem []byte) error {
	if len(pem) == 0 { // changeTrust would take it for roots that are still to come
		return errNoCertificates
	}
	return s.updateTrustBundle(func(t *trustBundleInputs) {
		t.anchors, t.domainRoots, t.domainVersionParts = string(pem), nil, nil
	})
}

// SetDomains is SetAnchors for a mesh of several trust domains, of which each has roots of its own (PEM): those of one vouch for no identity of another. The extra
// anchors are left out, since they are for no domain.
func (s *Store) SetTrustDomains(roots map[string][]byte) error {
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
	return s.updateTrustBundle(func(t *trustBundleInputs) {
		t.anchors, t.domainRoots, t.domainVersionParts = string(all), pools, named
	})
}

// SetExtraAnchors replaces the roots that the mesh configuration adds (ProxyConfig.caCertificatesPem).
// They are checked at once: found bad only when the issuer's roots arrive, they would keep these out too.
func (s *Store) SetExtraAnchors(pems []string) error {
	for i, p := range pems {
		if _, _, err := parseRoots([]byte(p)); err != nil {
			return fmt.Errorf("caCertificatesPem[%d]: %w", i, err)
		}
	}
	return s.updateTrustBundle(func(t *trustBundleInputs) { t.extraAnchors = slices.Clone(pems) })
}

// SetCRL replaces the revocation lists (PEM) that apply to `ROOTCA`; nil removes them.
func (s *Store) SetCRL(pem []byte) error {
	if len(pem) > 0 {
		if _, err := parseCRLs(pem); err != nil {
			return err
		}
	}
	return s.updateTrustBundle(func(t *trustBundleInputs) { t.crl = slices.Clone(pem) })
}

// changeTrust applies a change to the inputs of ROOTCA, unless the result does not parse.
// The bundle comes into being with the issuer's roots: extra anchors alone are no mesh trust.
func (s *Store) updateTrustBundle(change func(*trustBundleInputs)) error {
	s.mu.Lock()
	t := s.trustInputs
	if change(&t); t.anchors == "" {
		s.trustInputs = t
		s.mu.Unlock()
		return nil
	}
	roots := []string{t.anchors}
	if t.domainRoots == nil {
		roots = append(roots, t.extraAnchors...)
	}
	pem := joinPEM(roots)
	sec, err := newSecret(s.rootDir, TrustBundle, contentVersion(append([][]byte{pem, t.crl},
		t.domainVersionParts...)...), s.now(), newAnchorSecret(TrustBundle, pem, t.crl))
	changed := false
	if err == nil {
		s.trustInputs, sec.domainRoots = t, t.domainRoots
		changed = s.entryLocked(TrustBundle).set(sec) // under the lock: of two changes the later one stays
	}
	s.mu.Unlock()
	if changed {
		s.announceVersion(sec)
	}
	return err
}

// joinPEM ends each part with one line break.
func joinPEM(parts []string) (pem []byte) {
	for _, p := range parts {
		pem = append(append(pem, strings.TrimRight(p, "\n")...), '\n')
	}
	return pem
}
