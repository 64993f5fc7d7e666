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
const secretWaitTimeout = 15 * time.Second

// heldCluster is why a cluster is not the newest version of its name.
type lastGoodState struct {
	reason         error
	activeSecrets  []SecretRef // those of the version in force
	awaitedSecrets []SecretRef // the newest version is good, and comes into force when these are there,
	deadline       time.Time   // or at this time; zero: at none
}

// over tells whether the newest version comes into force without its secrets.
func (h *lastGoodState) isExpired() bool {
	return !h.deadline.IsZero() && !time.Now().Before(h.deadline)
}

// holdCluster returns the cluster that is to be in force: b, or last if that is good and b is not.
func (g *resourceGraph) selectClusterVersion(last, b *clusterBase) *clusterBase {
	if last.template.ConfigErr != nil || g.disableLastGood {
		return b
	}
	h := &lastGoodState{reason: b.template.ConfigErr, activeSecrets: last.activeSecrets()}
	out := *last
	if h.reason != nil {
		if !out.adoptSecurity(b) {
			return b
		}
		h.activeSecrets = out.secrets
	} else {
		if h.reason = g.checkSecrets(b.secrets); h.reason == nil || g.checkSecrets(h.activeSecrets) != nil {
			return b
		}
		if last.securityKey() != b.securityKey() {
			h.deadline = time.Now().Add(secretWaitTimeout)
			if last.lastGood != nil && !last.lastGood.deadline.IsZero() { // for another version, but as unprotected
				h.deadline = last.lastGood.deadline
			}
			if h.isExpired() {
				return b
			}
		}
		h.awaitedSecrets = b.secrets
	}
	out.lastGood, out.usage = h, b.usage
	out.secrets = slices.Clone(h.activeSecrets)
	for _, s := range b.secrets { // they are asked for, so that it need not wait for long
		if !slices.Contains(out.secrets, s) {
			out.secrets = append(out.secrets, s)
		}
	}
	return &out
}

// protectAs makes b protect the way to its endpoints as the newest version wants it. false: what that wants is not known.
func (b *clusterBase) adoptSecurity(newest *clusterBase) bool {
	if newest.securityUnknown {
		return false
	}
	if b.securityKey() == newest.securityKey() {
		return true
	}
	b.defaultSocket, b.socketMatches = newest.defaultSocket, newest.socketMatches
	b.secrets, b.template.SendsProxyHeader = newest.secrets, newest.template.SendsProxyHeader
	b.template.AutoSNI, b.template.AutoSANValidation, b.template.SNIHeader = newest.template.AutoSNI,
		newest.template.AutoSANValidation, newest.template.SNIHeader
	if b.template.DynamicDNS != nil {
		own := *b.template.DynamicDNS
		b.template.DynamicDNS = &own
		b.setDynamicDNSHops()
	}
	return true
}

// protection is equal for clusters that protect the way to their endpoints in the same way. Which certificate this proxy shows is no part of it.
func (b *clusterBase) securityKey() string {
	var s strings.Builder
	writeHops := func(hops []compiled.Hop) {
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
	fmt.Fprint(&s, b.template.AutoSANValidation, b.template.AutoSNI && b.template.AutoSANValidation,
		b.template.SNIHeader)
	writeHops(b.defaultSocket.hops)
	for _, m := range b.socketMatches {
		fmt.Fprintf(&s, "|%q ", m.criteria) // in the order of its keys
		writeHops(m.hops)
	}
	return s.String()
}

// needs returns the secrets of the version in force.
func (b *clusterBase) activeSecrets() []SecretRef {
	if b.lastGood != nil {
		return b.lastGood.activeSecrets
	}
	return b.secrets
}

// missing says which secrets are not there.
func (g *resourceGraph) checkSecrets(secrets []SecretRef) error {
	if g.opt.CheckSecret == nil {
		return nil
	}
	var errs []error
	for _, s := range secrets {
		if err := g.opt.CheckSecret(s.Name); err != nil {
			errs = append(errs, fmt.Errorf("secret %q is missing: %w", s.Name, err))
		}
	}
	return errors.Join(errs...)
}

// secretsCame tells whether a cluster has waited for secrets that are there by now, or for long enough.
func (g *resourceGraph) isSecretWaitOver(b *clusterBase) bool {
	return b.lastGood != nil && len(b.lastGood.awaitedSecrets) > 0 &&
		(b.lastGood.isExpired() || g.checkSecrets(b.lastGood.awaitedSecrets) == nil)
}

// Waits returns when the next wait of a cluster for its secrets, or of a warming
// chain, times out. The caller must compile again at that time. It returns the
// zero time if nothing is waiting.
func (c *Compiler) NextDeadline() time.Time {
	next := c.nextWarmingDeadline
	for name := range c.awaitingSecrets {
		if until := c.clusters[name].base.lastGood.deadline; !until.IsZero() && (next.IsZero() || until.Before(next)) {
			next = until
		}
	}
	return next
}
