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

// lastGoodClusterState records why a cluster uses its last good version instead
// of the newest one.
type lastGoodClusterState struct {
	reason        error
	activeSecrets []SecretRef // needed by the active version
	// awaitedSecrets is set if the newest version is valid and becomes active
	// once these secrets arrive.
	awaitedSecrets []SecretRef
	// deadline is when the newest version becomes active even without its
	// secrets. Zero means never.
	deadline time.Time
}

// isExpired reports whether the cluster has waited too long for its TLS
// secrets. Its newest version then becomes active without them.
func (h *lastGoodClusterState) isExpired() bool {
	return !h.deadline.IsZero() && !time.Now().Before(h.deadline)
}

// selectClusterVersion decides which version of a cluster to activate. It
// normally returns the newest version, b. It keeps the previous version if that
// one is usable and b is unsupported or is missing TLS secrets.
func (g *resourceGraph) selectClusterVersion(previous, b *clusterBase) *clusterBase {
	if previous.template.ConfigErr != nil || g.disableLastGood {
		return b
	}
	h := &lastGoodClusterState{reason: b.template.ConfigErr, activeSecrets: previous.activeSecrets()}
	out := *previous
	if h.reason != nil {
		if !out.adoptSecuritySettings(b) {
			return b
		}
		h.activeSecrets = out.secrets
	} else {
		if h.reason = g.checkSecrets(b.secrets); h.reason == nil || g.checkSecrets(h.activeSecrets) != nil {
			return b
		}
		if previous.securitySettingsKey() != b.securitySettingsKey() {
			h.deadline = time.Now().Add(secretWaitTimeout)
			// A further update does not extend the wait, because the old
			// security settings are still active.
			if previous.lastGood != nil && !previous.lastGood.deadline.IsZero() {
				h.deadline = previous.lastGood.deadline
			}
			if h.isExpired() {
				return b
			}
		}
		h.awaitedSecrets = b.secrets
	}
	out.lastGood, out.fieldUsage = h, b.fieldUsage
	out.secrets = slices.Clone(h.activeSecrets)
	for _, s := range b.secrets { // request them, to keep the wait short
		if !slices.Contains(out.secrets, s) {
			out.secrets = append(out.secrets, s)
		}
	}
	return &out
}

// adoptSecuritySettings replaces the upstream security settings of b with those
// of newest. It returns false if the settings of newest could not be compiled.
func (b *clusterBase) adoptSecuritySettings(newest *clusterBase) bool {
	if newest.securitySettingsUnknown {
		return false
	}
	if b.securitySettingsKey() == newest.securitySettingsKey() {
		return true
	}
	b.defaultTransportSocket, b.socketMatches = newest.defaultTransportSocket, newest.socketMatches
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

// securitySettingsKey returns a string that is equal for clusters with the same
// upstream security settings. It excludes the client certificate that the proxy
// presents.
func (b *clusterBase) securitySettingsKey() string {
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
	writeHops(b.defaultTransportSocket.hops)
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

// NextWaitDeadline returns when the next wait of a cluster for its secrets, or
// of a warming chain, times out. The caller must compile again at that time. It
// returns the zero time if nothing is waiting.
func (c *Compiler) NextWaitDeadline() time.Time {
	next := c.nextWarmingDeadline
	for name := range c.clustersAwaitingSecrets {
		if until := c.clusters[name].base.lastGood.deadline; !until.IsZero() && (next.IsZero() || until.Before(next)) {
			next = until
		}
	}
	return next
}
