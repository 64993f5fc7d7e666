package identity

import (
	"crypto/x509"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
)

// SecretStatus is one entry of config_dump's SecretsConfigDump and of the admin page /certs.
type SecretStatus struct {
	Name string
	// Version is istiod's version for secrets from xDS, a digest of the public content for local ones,
	// and "uninitialized" (which istioctl shows as such) while Warming.
	Version     string
	LastUpdated time.Time
	// Secret as Envoy would dump it: private keys are replaced by "[redacted]". Shared; do not change it.
	Secret *tlsv3.Secret
	// Warming says that the secret is required and has not arrived; Why tells the reason.
	Warming bool
	Err     error
	// Chain is the certificate chain, leaf first; Anchors are the trusted CAs. One of them is set.
	Chain, Anchors []*x509.Certificate
}

// Expiry returns when a secret ends to be valid: the leaf's NotAfter, or the earliest NotAfter of a trust
// bundle. It feeds `istio_agent_cert_expiry_seconds`; ok is false when the secret is not ready.
func (s SecretStatus) Expiry() (end time.Time, ok bool) {
	switch {
	case len(s.Chain) > 0:
		return s.Chain[0].NotAfter, true
	case len(s.Anchors) > 0:
		return commonValidity(s.Anchors).notAfter, true
	}
	return end, false
}

// Status says what there is of a secret. Why is nil when it is ready.
func (s *Store) Status(name string) SecretStatus {
	s.mu.Lock()
	e := s.entries[name]
	s.mu.Unlock()
	if e == nil {
		e = &secretEntry{name: name}
	}
	return e.status()
}

// Err returns nil when name is ready, else why it is not.
func (s *Store) SecretError(name string) error { return s.Status(name).Err }

// Secrets lists every secret that is held or required, sorted by name.
func (s *Store) Secrets() (out []SecretStatus) {
	for _, e := range s.sortedEntries() {
		if status := e.status(); status.Err == nil || status.Warming {
			out = append(out, status)
		}
	}
	return out
}

func (e *secretEntry) status() SecretStatus {
	sec, err := e.load()
	if err != nil {
		return SecretStatus{
			Name: e.name, Version: "uninitialized", Secret: &tlsv3.Secret{Name: e.name},
			Warming: e.required.Load(), Err: err,
		}
	}
	return sec.SecretStatus
}
