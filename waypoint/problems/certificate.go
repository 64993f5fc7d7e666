package problems

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/identity"
)

// WorkloadCertificate watches over the certificate that clients are shown. A new one comes at about half of its life.
type CertificateMonitor struct {
	Store   *identity.Store
	Started time.Time // the waypoint
}

// firstWarning is which part of a certificate's life is left when the log begins to say that no new one has come.
const warnLifetimeDivisor = 4

// leaveBefore is how long before the end of its certificate a pod stops being ready. Kubernetes takes a minute to notice: Istio's template for
// waypoints asks every 15 s, and the fourth failure counts. Of a certificate that lives for minutes it is a tenth.
const unreadyBeforeExpiry = 75 * time.Second

// backDated is how far CAs date a certificate back against clock differences: istiod two minutes.
const maxBackdating = 2*time.Minute + 10*time.Second

// validity is the time for which a certificate can be used.
type validityPeriod struct{ notBefore, notAfter time.Time }

func (v *validityPeriod) lifetime() time.Duration { return v.notAfter.Sub(v.notBefore) }

// leaving is when the pod stops being ready.
func (v *validityPeriod) unreadyAt() time.Time {
	return v.notAfter.Add(-min(unreadyBeforeExpiry, v.lifetime()/10))
}

// now returns the certificate's validity, nil if there is none yet, and why there is none. One that came as soon as it was made counts from
// then on, or one for half a minute would be old at once.
func (c *CertificateMonitor) currentValidity() (v *validityPeriod, cause error) {
	secret := c.Store.Status(identity.WorkloadCertificate)
	if secret.Warming {
		return nil, secret.Err
	}
	if len(secret.Chain) > 0 {
		v = &validityPeriod{secret.Chain[0].NotBefore, secret.Chain[0].NotAfter}
		if received := secret.LastUpdated; received.After(v.notBefore) && received.Sub(v.notBefore) <= maxBackdating {
			v.notBefore = received
		}
	}
	return v, nil
}

// EndsSoon returns an error when clients are about to refuse the certificate.
func (c *CertificateMonitor) CheckExpiry() error {
	if v, _ := c.currentValidity(); v != nil && time.Now().After(v.unreadyAt()) {
		return fmt.Errorf("the workload certificate expires at %s and has not been renewed",
			v.notAfter.Format(time.RFC3339))
	}
	return nil
}

// Problems implements [Source].
func (c *CertificateMonitor) Problems() []Problem {
	p := Problem{
		Kind: CertificateUnavailable, Serves: ServesAll,
		Hint: "Check the logs of istiod, or of the CA set in MeshConfig, for errors about this pod.",
	}
	v, cause := c.currentValidity()
	now := time.Now()
	if v == nil {
		p.ActiveAt = c.Started.Add(controlPlaneGrace)
		p.Reason, p.Serves, p.Since = "no workload certificate has been issued, so clients cannot connect",
			ServesNone, c.Started
		if cause != nil {
			p.Error = cause.Error()
		}
		return []Problem{p}
	}
	expiry := v.notAfter.Format(time.RFC3339)
	switch begin := v.notAfter.Add(-v.lifetime() / warnLifetimeDivisor); {
	case now.After(v.notAfter):
		p.Reason, p.Serves, p.Since = "the workload certificate expired at "+expiry+
			" and has not been renewed; clients reject it", ServesNone, v.notAfter
	case now.After(v.unreadyAt()):
		p.Reason, p.Serves, p.Since = "the workload certificate has not been renewed and expires at "+expiry+
			"; the pod is no longer ready", ServesNone, v.unreadyAt()
	default:
		p.Reason, p.Since, p.ActiveAt = "the workload certificate has not been renewed; clients will reject it "+
			"after it expires at "+expiry, begin, begin
	}
	return []Problem{p}
}

// refusedFor is how long refused certificates are a problem after the last one: clients that nobody asks anything of come back seldom.
const handshakeFailureTTL = 5 * time.Minute

// Handshakes notes TLS connections that failed over certificates: after a change of the mesh's CA, some have the old one. A port scanner is none of these.
type HandshakeMonitor struct {
	Notifier Notifier

	mu                 sync.Mutex
	clientCertRejected handshakeFailures // certificates of clients
	ownCertRejected    handshakeFailures // by clients
}

// refused are connections of one kind that failed, until none has for a while.
type handshakeFailures struct {
	firstAt, lastAt time.Time
	count           int
	lastClient      string
	lastErr         error
}

// Failed is told of each connection that has failed, whatever the reason.
func (h *HandshakeMonitor) RecordFailure(remote net.Addr, err error) {
	var verify *identity.VerifyError
	var chain *tls.CertificateVerificationError
	h.mu.Lock()
	defer h.mu.Unlock()
	r := &h.clientCertRejected
	switch {
	case errors.As(err, &verify), errors.As(err, &chain):
	case strings.Contains(err.Error(), "remote error: tls:") && strings.Contains(err.Error(), "certificate"): // the alert that a client has sent
		r = &h.ownCertRejected
	default:
		return
	}
	now := time.Now()
	if now.Sub(r.lastAt) > handshakeFailureTTL {
		*r = handshakeFailures{firstAt: now}
	}
	r.lastAt, r.lastErr, r.count = now, err, r.count+1
	r.lastClient, _, _ = net.SplitHostPort(remote.String())
	h.Notifier.Notify()
}

// Problems implements [Source].
func (h *HandshakeMonitor) Problems() []Problem {
	h.mu.Lock()
	defer h.mu.Unlock()
	return append(
		h.clientCertRejected.toProblems("the waypoint rejects the certificates of clients, so they cannot connect"),
		h.ownCertRejected.toProblems("clients reject the waypoint's certificate")...)
}

func (r *handshakeFailures) toProblems(reason string) []Problem {
	if time.Since(r.lastAt) > handshakeFailureTTL {
		return nil
	}
	return []Problem{{
		Kind: CertificateRejected, Reason: reason, Error: r.lastErr.Error(), Affects: "client " + r.lastClient,
		Serves: ServesNone, Since: r.firstAt,
		Hint: "Check that the client's ztunnel and this pod have the same root certificate, and restart the one " +
			"with the older root (" + strconv.Itoa(r.count) + " connections have failed so far).",
	}}
}
