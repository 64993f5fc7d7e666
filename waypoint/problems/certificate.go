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

// A CertificateMonitor reports a workload certificate that is missing or has
// not been renewed. The certificate is normally renewed at about half of its
// lifetime.
type CertificateMonitor struct {
	Store          *identity.SecretStore
	ProxyStartTime time.Time // when the waypoint started
}

// renewalWarningLifetimeDivisor determines when a certificate that has not been
// renewed is first reported as a problem. That happens when its remaining
// validity falls to its lifetime divided by this number.
const certLifetimeDivisorForWarning = 4

// notReadyLeadTimeBeforeExpiry is how long before its certificate expires a pod
// reports that it is not ready. Kubernetes takes a minute to notice, because
// Istio's waypoint template probes every 15 s and requires four failures. For a
// short-lived certificate, a tenth of the lifetime is used instead.
const failReadinessBeforeCertExpiry = 75 * time.Second

// maxCertBackdating is how far a CA may backdate a certificate to tolerate
// clock skew. istiod backdates by two minutes.
const maxNotBeforeBackdating = 2*time.Minute + 10*time.Second

// A validityPeriod is the period during which a certificate is valid.
type validityPeriod struct{ notBefore, notAfter time.Time }

func (v *validityPeriod) lifetime() time.Duration { return v.notAfter.Sub(v.notBefore) }

// podNotReadyTime returns the time at which the pod stops being ready unless
// the certificate is renewed.
func (v *validityPeriod) whenReadinessStartsFailing() time.Time {
	return v.notAfter.Add(-min(failReadinessBeforeCertExpiry, v.lifetime()/10))
}

// currentValidity returns the validity period of the workload certificate. If
// there is no certificate yet, it returns nil and the cause, if known. For a
// newly issued certificate, the period starts at the time of receipt instead of
// at NotBefore. The CA backdates NotBefore, which would make a 30-second
// certificate look nearly expired from the start.
func (c *CertificateMonitor) currentValidity() (v *validityPeriod, cause error) {
	secret := c.Store.Status(identity.WorkloadCertSecretName)
	if secret.Warming {
		return nil, secret.Err
	}
	if len(secret.Chain) > 0 {
		v = &validityPeriod{secret.Chain[0].NotBefore, secret.Chain[0].NotAfter}
		if received := secret.LastUpdated; received.After(v.notBefore) &&
			received.Sub(v.notBefore) <= maxNotBeforeBackdating {
			v.notBefore = received
		}
	}
	return v, nil
}

// CheckExpiry returns an error if the workload certificate has expired or is
// about to, so that clients will reject it.
func (c *CertificateMonitor) CheckExpiry() error {
	if v, _ := c.currentValidity(); v != nil && time.Now().After(v.whenReadinessStartsFailing()) {
		return fmt.Errorf("the workload certificate expires at %s and has not been renewed",
			v.notAfter.Format(time.RFC3339))
	}
	return nil
}

// Problems implements [Source].
func (c *CertificateMonitor) Problems() []Problem {
	p := Problem{
		Kind: CertificateUnavailable, TrafficImpact: ServesAll,
		Hint: "Check the logs of istiod, or of the CA set in MeshConfig, for errors about this pod.",
	}
	v, cause := c.currentValidity()
	now := time.Now()
	if v == nil {
		p.ReportAfter = c.ProxyStartTime.Add(istiodUnreachableGracePeriod)
		p.Reason, p.TrafficImpact, p.Since = "no workload certificate has been issued, so clients cannot connect",
			ServesNone, c.ProxyStartTime
		if cause != nil {
			p.Error = cause.Error()
		}
		return []Problem{p}
	}
	expiry := v.notAfter.Format(time.RFC3339)
	switch begin := v.notAfter.Add(-v.lifetime() / certLifetimeDivisorForWarning); {
	case now.After(v.notAfter):
		p.Reason, p.TrafficImpact, p.Since = "the workload certificate expired at "+expiry+
			" and has not been renewed; clients reject it", ServesNone, v.notAfter
	case now.After(v.whenReadinessStartsFailing()):
		p.Reason, p.TrafficImpact, p.Since = "the workload certificate has not been renewed and expires at "+expiry+
			"; the pod is no longer ready", ServesNone, v.whenReadinessStartsFailing()
	default:
		p.Reason, p.Since, p.ReportAfter = "the workload certificate has not been renewed; clients "+
			"will reject it "+
			"after it expires at "+expiry, begin, begin
	}
	return []Problem{p}
}

// handshakeFailureTTL is how long a certificate rejection is reported after its
// last occurrence. It is long because clients without traffic rarely reconnect.
const handshakeFailureTTL = 5 * time.Minute

// A HandshakeMonitor reports TLS handshakes that fail because of certificates,
// as happens when some peers still use the old root after the mesh's CA has
// changed. Other failures, such as those caused by port scanners, are ignored.
type HandshakeMonitor struct {
	ProblemNotifier Notifier

	mu                   sync.Mutex
	clientCertRejections handshakeFailures // the waypoint rejected a client
	proxyCertRejections  handshakeFailures // a client rejected the waypoint
}

// handshakeFailures summarizes a series of failed handshakes of one kind. The
// series ends after handshakeFailureTTL without a failure.
type handshakeFailures struct {
	firstAt, lastAt time.Time
	count           int
	lastClient      string
	lastErr         error
}

// RecordFailure records that the connection from remote failed with err. It may
// be called for any failure, and ignores those that are unrelated to
// certificates.
func (h *HandshakeMonitor) RecordFailure(remote net.Addr, err error) {
	var verify *identity.VerifyError
	var chain *tls.CertificateVerificationError
	h.mu.Lock()
	defer h.mu.Unlock()
	r := &h.clientCertRejections
	switch {
	case errors.As(err, &verify), errors.As(err, &chain):
	case strings.Contains(err.Error(), "remote error: tls:") && strings.Contains(err.Error(), "certificate"):
		// A TLS alert from the client.
		r = &h.proxyCertRejections
	default:
		return
	}
	now := time.Now()
	if now.Sub(r.lastAt) > handshakeFailureTTL {
		*r = handshakeFailures{firstAt: now}
	}
	r.lastAt, r.lastErr, r.count = now, err, r.count+1
	r.lastClient, _, _ = net.SplitHostPort(remote.String())
	h.ProblemNotifier.Notify()
}

// Problems implements [Source].
func (h *HandshakeMonitor) Problems() []Problem {
	h.mu.Lock()
	defer h.mu.Unlock()
	return append(
		h.clientCertRejections.toProblems("the waypoint rejects the certificates of clients, so they cannot connect"),
		h.proxyCertRejections.toProblems("clients reject the waypoint's certificate")...)
}

func (r *handshakeFailures) toProblems(reason string) []Problem {
	if time.Since(r.lastAt) > handshakeFailureTTL {
		return nil
	}
	return []Problem{{
		Kind: CertificateRejected, Reason: reason, Error: r.lastErr.Error(), AffectedScope: "client " + r.lastClient,
		TrafficImpact: ServesNone, Since: r.firstAt,
		Hint: "Check that the client's ztunnel and this pod have the same root certificate, and restart the one " +
			"with the older root (" + strconv.Itoa(r.count) + " connections have failed so far).",
	}}
}
