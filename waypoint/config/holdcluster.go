package config

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
)

// # A cluster that cannot be honoured
//
// It stays as it was, and still gets new endpoints. But what protects the way to them is never held back: TLS, and whose name the server's certificate
// has to have, are those of the newest version. If that cannot be read, the cluster refuses.
//
// A cluster whose TLS needs a secret that is not there stays as it was until the secret comes. If its newest version protects more, that is for
// secretWait at most; then it is in force, and nobody gets a connection without the secret.

// secretWait is how long Envoy waits for a secret (initial_fetch_timeout).
const secretWait = 15 * time.Second

// heldCluster is why a cluster is not the newest version of its name.
type heldCluster struct {
	behind   error
	needs    []Secret  // those of the version in force
	waitsFor []Secret  // the newest version is good, and comes into force when these are there,
	until    time.Time // or at this time; zero: at none
}

// over tells whether the newest version comes into force without its secrets.
func (h *heldCluster) over() bool { return !h.until.IsZero() && !time.Now().Before(h.until) }

// holdCluster returns the cluster that is to be in force: b, or last if that is good and b is not.
func (g *graph) holdCluster(last, b *clusterBase) *clusterBase {
	if last.out.Refused != nil || g.forgetful {
		return b
	}
	h := &heldCluster{behind: b.out.Refused, needs: last.needs()}
	out := *last
	if h.behind != nil {
		if !out.protectAs(b) {
			return b
		}
		h.needs = out.secrets
	} else {
		if h.behind = g.missing(b.secrets); h.behind == nil || g.missing(h.needs) != nil {
			return b
		}
		if last.protection() != b.protection() {
			h.until = time.Now().Add(secretWait)
			if last.held != nil && !last.held.until.IsZero() { // for another version, but as unprotected
				h.until = last.held.until
			}
			if h.over() {
				return b
			}
		}
		h.waitsFor = b.secrets
	}
	out.held, out.findings = h, b.findings
	out.secrets = slices.Clone(h.needs)
	for _, s := range b.secrets { // they are asked for, so that it need not wait for long
		if !slices.Contains(out.secrets, s) {
			out.secrets = append(out.secrets, s)
		}
	}
	return &out
}

// protectAs makes b protect the way to its endpoints as the newest version wants it. false: what that wants is not known.
func (b *clusterBase) protectAs(newest *clusterBase) bool {
	if newest.unprotected {
		return false
	}
	if b.protection() == newest.protection() {
		return true
	}
	b.socket, b.matches = newest.socket, newest.matches
	b.secrets, b.out.TellsClient = newest.secrets, newest.out.TellsClient
	b.out.AutoSNI, b.out.AutoSANValidation, b.out.SNIHeader = newest.out.AutoSNI, newest.out.AutoSANValidation, newest.out.SNIHeader
	if b.out.Dynamic != nil {
		own := *b.out.Dynamic
		b.out.Dynamic = &own
		b.dynamicHops()
	}
	return true
}

// protection is equal for clusters that protect the way to their endpoints in the same way. Which certificate this proxy shows is no part of it.
func (b *clusterBase) protection() string {
	var s strings.Builder
	of := func(hops []compiled.Hop) {
		for i := range hops {
			if t := hops[i].TLS; t != nil {
				c := proto.Clone(t.Context).(*tlsv3.UpstreamTlsContext)
				if common := c.GetCommonTlsContext(); common != nil {
					common.TlsCertificates, common.TlsCertificateSdsSecretConfigs = nil, nil
				}
				s.WriteString(contentKey(c))
			}
			s.WriteByte('/')
		}
	}
	fmt.Fprint(&s, b.out.AutoSANValidation, b.out.AutoSNI && b.out.AutoSANValidation, b.out.SNIHeader)
	of(b.socket.hops)
	for _, m := range b.matches {
		fmt.Fprintf(&s, "|%q ", m.match) // in the order of its keys
		of(m.hops)
	}
	return s.String()
}

// needs returns the secrets of the version in force.
func (b *clusterBase) needs() []Secret {
	if b.held != nil {
		return b.held.needs
	}
	return b.secrets
}

// missing says which secrets are not there.
func (g *graph) missing(secrets []Secret) error {
	if g.opt.Secret == nil {
		return nil
	}
	var errs []error
	for _, s := range secrets {
		if err := g.opt.Secret(s.Name); err != nil {
			errs = append(errs, fmt.Errorf("secret %q is missing: %w", s.Name, err))
		}
	}
	return errors.Join(errs...)
}

// secretsCame tells whether a cluster has waited for secrets that are there by now, or for long enough.
func (g *graph) secretsCame(b *clusterBase) bool {
	return b.held != nil && len(b.held.waitsFor) > 0 && (b.held.over() || g.missing(b.held.waitsFor) == nil)
}

// Waits returns when the next wait of a cluster for its secrets, or of a warming
// chain, times out. The caller must compile again at that time. It returns the
// zero time if nothing is waiting.
func (c *Compiler) Waits() time.Time {
	next := c.nextWarmingDeadline
	for name := range c.waiting {
		if until := c.clusters[name].base.held.until; !until.IsZero() && (next.IsZero() || until.Before(next)) {
			next = until
		}
	}
	return next
}
