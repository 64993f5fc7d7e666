package problems

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
)

// handshakeFailureTTL is how long a TLS handshake that failed because of a
// certificate stays in the list of current problems, unless the failure recurs.
// The time is long because a client with little traffic rarely tries to
// reconnect.
const handshakeFailureTTL = 5 * time.Minute

// Unless a replaced root explains them, failures count as an outage only if they
// are repeated and recent. A single one may be a person's probe of an idle waypoint.
const (
	minOutageFailures = 3
	// outageWindow must contain a failure, and no connected client. It is short, so
	// that the outage ends soon after a repair, even without traffic.
	outageWindow = time.Minute
)

// A HandshakeMonitor reports TLS handshakes that fail because of certificates,
// as happens when some peers still use the old root after the mesh's CA has
// changed. Other failures, such as those caused by port scanners, are ignored.
//
// They are an outage in two cases: the root has been replaced and no handshake has
// succeeded since the last failure, or they are repeated while no client is
// connected. A ztunnel keeps its connection for minutes after its last request.
type HandshakeMonitor struct {
	ProblemNotifier Notifier
	// RootReplaced is [identity.SecretStore.RootReplaced]. It may be nil.
	RootReplaced func() bool

	mu    sync.Mutex
	state handshakeState
}

type handshakeState struct {
	clientCertRejections handshakeFailures // the waypoint rejected a client
	proxyCertRejections  handshakeFailures // a client rejected the waypoint
	revocationListMisses handshakeFailures // the waypoint had no current list for a peer's issuer
	openConns            int               // whose handshakes have succeeded
	lastOpenedAt         time.Time
	lastClosedAt         time.Time
}

// handshakeFailures summarizes the recent TLS handshakes that failed for the
// same kind of reason. It holds their count, the times of the first and last,
// and the last client and error. A failure starts a new summary if it follows the
// last one by more than handshakeFailureTTL.
type handshakeFailures struct {
	firstAt, lastAt time.Time
	count           int
	lastClient      string
	lastErr         error
}

// RecordOpen records that a client has completed its handshake. The caller must
// call [HandshakeMonitor.RecordClose] when that connection ends.
func (h *HandshakeMonitor) RecordOpen() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.state.openConns++
	h.state.lastOpenedAt = time.Now()
}

// RecordClose records the end of a connection.
func (h *HandshakeMonitor) RecordClose() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.state.openConns--
	h.state.lastClosedAt = time.Now()
}

// RecordFailure records that the connection from remote failed with err. It may
// be called for any failure, and ignores those that are unrelated to
// certificates. remote is nil for a connection that the waypoint has dialed.
func (h *HandshakeMonitor) RecordFailure(remote net.Addr, err error) {
	var verify *identity.VerifyError
	var chain *tls.CertificateVerificationError
	var noList *identity.NoCurrentCRLError
	h.mu.Lock()
	defer h.mu.Unlock()
	f := &h.state.clientCertRejections
	switch {
	case errors.As(err, &noList):
		// These have their own summary, so that another client's failure does not hide them.
		f = &h.state.revocationListMisses
	case errors.As(err, &verify), errors.As(err, &chain):
	case isCertificateAlert(err):
		f = &h.state.proxyCertRejections
	default:
		return
	}
	now := time.Now()
	if !f.isRecent() {
		*f = handshakeFailures{firstAt: now}
	}
	f.lastAt = now
	f.lastErr = err
	f.count++
	if remote != nil {
		f.lastClient, _, _ = net.SplitHostPort(remote.String())
	}
	h.ProblemNotifier.Notify()
}

// isCertificateAlert reports whether err is a TLS alert with which a client rejects
// the proxy's certificate.
func isCertificateAlert(err error) bool {
	alert := alertOf(err)
	return strings.Contains(alert, "certificate") || alert == badSignatureAlert
}

// After Istio is reinstalled, the new root has the name of the old one, so ztunnel
// reports a bad signature.
const badSignatureAlert = "error decrypting message"

// alertOf returns the description of the TLS alert that a client has sent, or "" if err is
// no alert. crypto/tls exports no values for alerts.
func alertOf(err error) string {
	_, alert, _ := strings.Cut(err.Error(), "remote error: tls: ")
	return alert
}

// Problems implements [CheckFunc].
func (h *HandshakeMonitor) Problems() []Problem {
	h.mu.Lock()
	s := h.state
	h.mu.Unlock()
	return slices.Concat(
		h.problemsOf(&s, &s.revocationListMisses,
			"the waypoint has no current revocation list for an issuer, so new connections with that issuer's workloads fail"),
		h.problemsOf(&s, &s.clientCertRejections,
			"the waypoint rejects the certificates of clients, so they cannot connect"),
		h.problemsOf(&s, &s.proxyCertRejections, "clients reject the waypoint's certificate"))
}

// problemsOf returns the problem for the failures f, which are part of s, if there
// is one.
func (h *HandshakeMonitor) problemsOf(s *handshakeState, f *handshakeFailures, reason string) []Problem {
	if f.count == 0 {
		return nil
	}
	p := Problem{
		Kind:          CertificateRejected,
		Reason:        reason,
		Error:         f.lastErr.Error(),
		TrafficImpact: ServesNone,
		Since:         f.firstAt,
	}
	count := " (failed connections so far: " + strconv.Itoa(f.count) + ")."
	isLatest := !s.lastOpenedAt.After(f.lastAt)
	// This outage does not end by itself, so it has no expiry.
	if isLatest && f.isAboutRoot() && h.RootReplaced != nil && h.RootReplaced() {
		p.Reason += ", because the mesh has a new root certificate"
		p.AllClients = true
		p.Hint = "This happens after Istio is reinstalled. " +
			"Restart this pod, and any ztunnel that started before the root changed" + count
		return []Problem{p}
	}
	if !f.isRecent() {
		return nil
	}
	if f.lastClient != "" {
		p.AffectedScope = "client " + f.lastClient
	}
	p.Expires = f.lastAt.Add(handshakeFailureTTL)
	p.Hint = f.advice() + count
	_, p.LacksRevocationList = errors.AsType[*identity.NoCurrentCRLError](f.lastErr)
	// The log has a line for each reason, and an expiry needs its own.
	if identity.IsExpired(f.lastErr) || f.isExpiredAlert() {
		p.Reason += " (a certificate has expired)"
	}
	windowStart := time.Now().Add(-outageWindow)
	hadClient := s.openConns > 0 || s.lastClosedAt.After(windowStart)
	p.AllClients = f.count >= minOutageFailures && f.lastAt.After(windowStart) && !hadClient
	if p.AllClients {
		p.Reason += "; no client has been connected in the last minute"
	}
	return []Problem{p}
}

func (f *handshakeFailures) isRecent() bool { return time.Since(f.lastAt) <= handshakeFailureTTL }

// isExpiredAlert reports whether the last failure is a client's certificate_expired alert.
func (f *handshakeFailures) isExpiredAlert() bool { return alertOf(f.lastErr) == "expired certificate" }

// isAboutRoot reports whether different roots can explain the last failure.
func (f *handshakeFailures) isAboutRoot() bool {
	switch alertOf(f.lastErr) {
	case "unknown certificate authority", "bad certificate", badSignatureAlert:
		return true
	}
	_, isUnknown := errors.AsType[x509.UnknownAuthorityError](f.lastErr)
	return isUnknown
}

// advice returns what to do about the last failure, as a sentence without its period.
func (f *handshakeFailures) advice() string {
	noList, lacksList := errors.AsType[*identity.NoCurrentCRLError](f.lastErr)
	switch {
	case lacksList:
		return failures.RevocationListAdvice + " The last error was: " + noList.Error()
	case identity.IsExpired(f.lastErr):
		return "The certificate of the client's ztunnel has expired, as happens after a machine sleeps. " +
			"Restart the ztunnel on the client's node"
	case f.isExpiredAlert():
		return "The client finds that this pod's certificate has expired. " +
			"If it is not renewed within a minute, check the clocks and restart this pod"
	case f.isAboutRoot():
		return "Check that the client's ztunnel and this pod have the same root certificate. " +
			"Restart this pod if it has the older root, and otherwise restart the ztunnel"
	}
	return "The last error was: " + f.lastErr.Error()
}
