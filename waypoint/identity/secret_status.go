package identity

import (
	"crypto/x509"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
)

// SecretStatus describes one secret for the SecretsConfigDump of config_dump
// and for the /certs admin endpoint.
type SecretStatus struct {
	Name string
	// Version is istiod's version for a secret from xDS, or a digest of the
	// public content for a local secret. While the secret is warming, Version
	// is "uninitialized", which istioctl displays as is.
	Version     string
	LastUpdated time.Time
	// Secret is the resource as Envoy would dump it, with private keys replaced
	// by "[redactedBytes]". It is shared and must not be modified.
	Secret *tlsv3.Secret
	// Warming is true if the secret is required but has not arrived. Err holds
	// the reason that the secret is not ready.
	Warming bool
	Err     error
	// Chain is the certificate chain, leaf first, and TrustedRoots holds the
	// trusted CAs. Only one of the two is set.
	Chain, TrustedRoots []*x509.Certificate
}

// Expiry returns the time at which the secret expires. That is the leaf's
// NotAfter for a certificate, or the earliest NotAfter for a trust bundle. ok
// is false if the secret is not ready. The result feeds
// istio_agent_cert_expiry_seconds.
func (s SecretStatus) Expiry() (end time.Time, ok bool) {
	switch {
	case len(s.Chain) > 0:
		return s.Chain[0].NotAfter, true
	case len(s.TrustedRoots) > 0:
		return intersectValidityPeriods(s.TrustedRoots).notAfter, true
	}
	return end, false
}

// Status returns the status of the named secret. Its Err field is nil if the
// secret is ready.
func (s *SecretStore) Status(name string) SecretStatus {
	s.mu.Lock()
	h := s.entries[name]
	s.mu.Unlock()
	if h == nil {
		h = &secretHolder{name: name}
	}
	return h.status()
}

// SecretError returns nil if the named secret is ready, and otherwise the
// reason that it is not.
func (s *SecretStore) SecretError(name string) error { return s.Status(name).Err }

// Secrets returns the status of every secret that is present or required,
// sorted by name.
func (s *SecretStore) Secrets() (out []SecretStatus) {
	for _, h := range s.sortedEntries() {
		if status := h.status(); status.Err == nil || status.Warming {
			out = append(out, status)
		}
	}
	return out
}

func (h *secretHolder) status() SecretStatus {
	sec, err := h.load()
	if err != nil {
		return SecretStatus{
			Name:    h.name,
			Version: "uninitialized",
			Secret:  &tlsv3.Secret{Name: h.name},
			Warming: h.isNeededByTLSConfig.Load(),
			Err:     err,
		}
	}
	return sec.SecretStatus
}
