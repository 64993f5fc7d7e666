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

// # Unsupported cluster updates
//
// A cluster whose newest version is unsupported keeps its previous version and
// still receives new endpoints. Its security settings are never held back: TLS
// and the expected name in the server's certificate always follow the newest
// version. If those settings cannot be compiled, the cluster fails closed.
//
// A cluster whose TLS settings need a missing secret keeps its previous version
// until the secret arrives. If the newest version changes the security
// settings, the wait is limited to secretWaitTimeout. The newest version then
// becomes active, and connections fail until the secret arrives.

// secretWaitTimeout is how long Envoy waits for a secret
// (initial_fetch_timeout).
const secretWaitTimeout = 15 * time.Second

// lastGoodState records why a cluster uses its last good version instead of the
// newest one.
type lastGoodState struct {
	reason        error
	activeSecrets []SecretRef // needed by the active version
	// awaitedSecrets is set if the newest version is valid and becomes active
	// once these secrets arrive.
	awaitedSecrets []SecretRef
	// deadline is when the newest version becomes active even without its
	// secrets. Zero means never.
	deadline time.Time
}

// isExpired reports whether the wait has timed out, so that the newest version
// becomes active without its secrets.
func (h *lastGoodState) isExpired() bool {
	return !h.deadline.IsZero() && !time.Now().Before(h.deadline)
}

// selectClusterVersion returns the version of a cluster to activate. That is
// the newest version b, unless b is unsupported or lacks secrets and the
// previous version last is usable.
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
			// A further update does not extend the wait, because the old
			// security settings are still active.
			if last.lastGood != nil && !last.lastGood.deadline.IsZero() {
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
	for _, s := range b.secrets { // request them, to keep the wait short
		if !slices.Contains(out.secrets, s) {
			out.secrets = append(out.secrets, s)
		}
	}
	return &out
}

// adoptSecurity replaces the upstream security settings of b with those of
// newest. It returns false if the settings of newest could not be compiled.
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

// securityKey returns a string that is equal for clusters with the same
// upstream security settings. It excludes the client certificate that the proxy
// presents.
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
		fmt.Fprintf(&s, "|%q ", m.criteria) // fmt sorts the map keys
		writeHops(m.hops)
	}
	return s.String()
}

// activeSecrets returns the secrets that the active version of the cluster
// needs.
func (b *clusterBase) activeSecrets() []SecretRef {
	if b.lastGood != nil {
		return b.lastGood.activeSecrets
	}
	return b.secrets
}

// checkSecrets returns an error that lists the missing secrets, or nil if all
// are available.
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

// isSecretWaitOver reports whether the cluster b was waiting for secrets and
// they have now arrived, or the wait has timed out.
func (g *resourceGraph) isSecretWaitOver(b *clusterBase) bool {
	return b.lastGood != nil && len(b.lastGood.awaitedSecrets) > 0 &&
		(b.lastGood.isExpired() || g.checkSecrets(b.lastGood.awaitedSecrets) == nil)
}

// NextDeadline returns when the next wait of a cluster for its secrets, or of a
// warming chain, times out. The caller must compile again at that time. It
// returns the zero time if nothing is waiting.
func (c *Compiler) NextDeadline() time.Time {
	next := c.nextWarmingDeadline
	for name := range c.awaitingSecrets {
		if until := c.clusters[name].base.lastGood.deadline; !until.IsZero() && (next.IsZero() || until.Before(next)) {
			next = until
		}
	}
	return next
}
