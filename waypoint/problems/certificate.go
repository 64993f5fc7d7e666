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
type WorkloadCertificate struct {
	Store   *identity.Store
	Started time.Time // the waypoint
}

// firstWarning is which part of a certificate's life is left when the log begins to say that no new one has come.
const firstWarning = 4

// leaveBefore is how long before the end of its certificate a pod stops being ready. Kubernetes takes a minute to notice: Istio's template for
// waypoints asks every 15 s, and the fourth failure counts. Of a certificate that lives for minutes it is a tenth.
const leaveBefore = 75 * time.Second

// backDated is how far CAs date a certificate back against clock differences: istiod two minutes.
const backDated = 2*time.Minute + 10*time.Second

// validity is the time for which a certificate can be used.
type validity struct{ from, to time.Time }

func (v *validity) life() time.Duration { return v.to.Sub(v.from) }

// leaving is when the pod stops being ready.
func (v *validity) leaving() time.Time { return v.to.Add(-min(leaveBefore, v.life()/10)) }

// now returns the certificate's validity, nil if there is none yet, and why there is none. One that came as soon as it was made counts from
// then on, or one for half a minute would be old at once.
func (c *WorkloadCertificate) now() (v *validity, why error) {
	secret := c.Store.Status(identity.WorkloadCertificate)
	if secret.Warming {
		return nil, secret.Why
	}
	if len(secret.Chain) > 0 {
		v = &validity{secret.Chain[0].NotBefore, secret.Chain[0].NotAfter}
		if came := secret.LastUpdated; came.After(v.from) && came.Sub(v.from) <= backDated {
			v.from = came
		}
	}
	return v, nil
}

// EndsSoon returns an error when clients are about to refuse the certificate.
func (c *WorkloadCertificate) EndsSoon() error {
	if v, _ := c.now(); v != nil && time.Now().After(v.leaving()) {
		return fmt.Errorf("the workload certificate expires at %s and has not been renewed", v.to.Format(time.RFC3339))
	}
	return nil
}

// Problems implements [Source].
func (c *WorkloadCertificate) Problems() []Problem {
	p := Problem{Kind: Certificate, Serves: Everything, LookAt: "Check the logs of istiod, or of the CA set in MeshConfig, for errors about this pod."}
	v, why := c.now()
	now := time.Now()
	if v == nil {
		p.Due = c.Started.Add(settling)
		p.Reason, p.Serves, p.Since = "no workload certificate has been issued, so clients cannot connect", Nobody, c.Started
		if why != nil {
			p.Error = why.Error()
		}
		return []Problem{p}
	}
	ends := v.to.Format(time.RFC3339)
	switch begin := v.to.Add(-v.life() / firstWarning); {
	case now.After(v.to):
		p.Reason, p.Serves, p.Since = "the workload certificate expired at "+ends+" and has not been renewed; clients reject it", Nobody, v.to
	case now.After(v.leaving()):
		p.Reason, p.Serves, p.Since = "the workload certificate has not been renewed and expires at "+ends+"; the pod is no longer ready", Nobody, v.leaving()
	default:
		p.Reason, p.Since, p.Due = "the workload certificate has not been renewed; clients will reject it after it expires at "+ends, begin, begin
	}
	return []Problem{p}
}

// refusedFor is how long refused certificates are a problem after the last one: clients that nobody asks anything of come back seldom.
const refusedFor = 5 * time.Minute

// Handshakes notes TLS connections that failed over certificates: after a change of the mesh's CA, some have the old one. A port scanner is none of these.
type Handshakes struct {
	Bell Bell

	mu     sync.Mutex
	theirs refused // certificates of clients
	ours   refused // by clients
}

// refused are connections of one kind that failed, until none has for a while.
type refused struct {
	since, last time.Time
	times       int
	from        string
	err         error
}

// Failed is told of each connection that has failed, whatever the reason.
func (h *Handshakes) Failed(remote net.Addr, err error) {
	var verify *identity.VerifyError
	var chain *tls.CertificateVerificationError
	h.mu.Lock()
	defer h.mu.Unlock()
	r := &h.theirs
	switch {
	case errors.As(err, &verify), errors.As(err, &chain):
	case strings.Contains(err.Error(), "remote error: tls:") && strings.Contains(err.Error(), "certificate"): // the alert that a client has sent
		r = &h.ours
	default:
		return
	}
	now := time.Now()
	if now.Sub(r.last) > refusedFor {
		*r = refused{since: now}
	}
	r.last, r.err, r.times = now, err, r.times+1
	r.from, _, _ = net.SplitHostPort(remote.String())
	h.Bell.Ring()
}

// Problems implements [Source].
func (h *Handshakes) Problems() []Problem {
	h.mu.Lock()
	defer h.mu.Unlock()
	return append(h.theirs.problem("the waypoint rejects the certificates of clients, so they cannot connect"),
		h.ours.problem("clients reject the waypoint's certificate")...)
}

func (r *refused) problem(reason string) []Problem {
	if time.Since(r.last) > refusedFor {
		return nil
	}
	return []Problem{{
		Kind: Clients, Reason: reason, Error: r.err.Error(), Affects: "client " + r.from, Serves: Nobody, Since: r.since,
		LookAt: "Check that the client's ztunnel and this pod have the same root certificate, and restart the one with the older root (" + strconv.Itoa(r.times) + " connections have failed so far).",
	}}
}
