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
		return fmt.Errorf("the workload certificate ends at %s, and no new one has come", v.to.Format(time.RFC3339))
	}
	return nil
}

// Problems implements [Source].
func (c *WorkloadCertificate) Problems() []Problem {
	p := Problem{Kind: Certificate, Serves: Everything, LookAt: "istiod signs certificates, unless MeshConfig names another CA: what does its log say of this pod?"}
	v, why := c.now()
	now := time.Now()
	if v == nil {
		p.Due = c.Started.Add(settling)
		p.Reason, p.Serves, p.Since = "no workload certificate has come, and without one no client can connect", Nobody, c.Started
		if why != nil {
			p.Error = why.Error()
		}
		return []Problem{p}
	}
	ends := v.to.Format(time.RFC3339)
	switch begin := v.to.Add(-v.life() / firstWarning); {
	case now.After(v.to):
		p.Reason, p.Serves, p.Since = "the workload certificate has ended at "+ends+", and no new one has come; clients refuse it", Nobody, v.to
	case now.After(v.leaving()):
		p.Reason, p.Serves, p.Since = "the workload certificate is not renewed and ends at "+ends+"; the pod is not ready any more", Nobody, v.leaving()
	default:
		p.Reason, p.Since, p.Due = "the workload certificate is not renewed; clients will refuse it when it ends at "+ends, begin, begin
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
	return append(h.theirs.problem("the certificates of clients are refused, and so are their connections"),
		h.ours.problem("clients refuse the certificate of this waypoint")...)
}

func (r *refused) problem(reason string) []Problem {
	if time.Since(r.last) > refusedFor {
		return nil
	}
	return []Problem{{
		Kind: Clients, Reason: reason, Error: r.err.Error(), Affects: "client " + r.from, Serves: Nobody, Since: r.since,
		LookAt: "the mesh's root certificate: have the ztunnel of that client and this pod the same one? Who has an older one has to be restarted (" + strconv.Itoa(r.times) + " connections so far)",
	}}
}
