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

// pendingClusterUpdate records why a cluster uses its last good version instead
// of the newest one.
type pendingClusterUpdate struct {
	newestVersionErr error
	tlsSecretsInUse  []SecretRef // needed by the active version
	// awaitedSecrets is set if the newest version is valid and becomes active
	// once these secrets arrive.
	awaitedSecrets []SecretRef
	// deadline is when the newest version becomes active even without its
	// secrets. Zero means never.
	deadline time.Time
}

// timedOut reports whether the cluster has waited too long for its TLS secrets.
// Its newest version then becomes active without them.
func (h *pendingClusterUpdate) timedOut() bool {
	return !h.deadline.IsZero() && !time.Now().Before(h.deadline)
}

// newestOrLastGoodCluster decides which version of a cluster to activate. It
// normally returns the newest version, b. It keeps the previous version if that
// one is usable and b is unsupported or is missing TLS secrets.
func (g *compilation) newestOrLastGoodCluster(previous, b *clusterSettings) *clusterSettings {
	if previous.clusterTemplate.ConfigErr != nil || g.noFallback {
		return b
	}
	h := &pendingClusterUpdate{
		newestVersionErr: b.clusterTemplate.ConfigErr, tlsSecretsInUse: previous.listTLSSecretsInUse(),
	}
	out := *previous
	if h.newestVersionErr != nil {
		if !out.copySecuritySettingsFrom(b) {
			return b
		}
		h.tlsSecretsInUse = out.secrets
	} else {
		if h.newestVersionErr = g.checkSecrets(b.secrets); h.newestVersionErr == nil ||
			g.checkSecrets(h.tlsSecretsInUse) != nil {
			return b
		}
		if previous.securitySettingsKey() != b.securitySettingsKey() {
			h.deadline = time.Now().Add(secretWaitTimeout)
			// A further update does not extend the wait, because the old
			// security settings are still active.
			if previous.fallback != nil && !previous.fallback.deadline.IsZero() {
				h.deadline = previous.fallback.deadline
			}
			if h.timedOut() {
				return b
			}
		}
		h.awaitedSecrets = b.secrets
	}
	out.fallback, out.xdsFieldStats = h, b.xdsFieldStats
	out.secrets = slices.Clone(h.tlsSecretsInUse)
	for _, s := range b.secrets { // request them, to keep the wait short
		if !slices.Contains(out.secrets, s) {
			out.secrets = append(out.secrets, s)
		}
	}
	return &out
}

// copySecuritySettingsFrom copies the upstream TLS, SNI and PROXY protocol
// settings from newest, the latest version of a cluster, into b. It returns
// false and leaves b unchanged if those settings failed to compile in newest.
func (b *clusterSettings) copySecuritySettingsFrom(newest *clusterSettings) bool {
	if newest.securityFailed {
		return false
	}
	if b.securitySettingsKey() == newest.securitySettingsKey() {
		return true
	}
	b.defaultSocket, b.socketMatches = newest.defaultSocket, newest.socketMatches
	b.secrets, b.clusterTemplate.SendsProxyHeader = newest.secrets, newest.clusterTemplate.SendsProxyHeader
	b.clusterTemplate.AutoSNI = newest.clusterTemplate.AutoSNI
	b.clusterTemplate.AutoSANValidation = newest.clusterTemplate.AutoSANValidation
	b.clusterTemplate.SNIHeader = newest.clusterTemplate.SNIHeader
	if b.clusterTemplate.DynamicDNS != nil {
		own := *b.clusterTemplate.DynamicDNS
		b.clusterTemplate.DynamicDNS = &own
		b.configureDynamicDNSDialing()
	}
	return true
}

// securitySettingsKey returns a string that is equal for clusters with the same
// upstream security settings. It excludes the client certificate that the proxy
// presents.
func (b *clusterSettings) securitySettingsKey() string {
	var s strings.Builder
	writeHops := func(hops []compiled.Hop) {
		for i := range hops {
			if t := hops[i].TLS; t != nil {
				c := proto.Clone(t.Context).(*tlsv3.UpstreamTlsContext)
				if common := c.GetCommonTlsContext(); common != nil {
					common.TlsCertificates, common.TlsCertificateSdsSecretConfigs = nil, nil
				}
				s.WriteString(protoContentKey(c))
			}
			s.WriteByte('/')
		}
	}
	fmt.Fprint(&s, b.clusterTemplate.AutoSANValidation,
		b.clusterTemplate.AutoSNI && b.clusterTemplate.AutoSANValidation,
		b.clusterTemplate.SNIHeader)
	writeHops(b.defaultSocket.layers)
	for _, m := range b.socketMatches {
		fmt.Fprintf(&s, "|%q ", m.criteria) // fmt sorts the map keys
		writeHops(m.layers)
	}
	return s.String()
}

// listTLSSecretsInUse returns the secrets that the active version of the
// cluster needs.
func (b *clusterSettings) listTLSSecretsInUse() []SecretRef {
	if b.fallback != nil {
		return b.fallback.tlsSecretsInUse
	}
	return b.secrets
}

// checkSecrets returns an error that lists the missing secrets, or nil if all
// are available.
func (g *compilation) checkSecrets(secrets []SecretRef) error {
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

// secretWaitOver reports whether the cluster b was waiting for secrets and they
// have now arrived, or the wait has timed out.
func (g *compilation) secretWaitOver(b *clusterSettings) bool {
	return b.fallback != nil && len(b.fallback.awaitedSecrets) > 0 &&
		(b.fallback.timedOut() ||
			g.checkSecrets(b.fallback.awaitedSecrets) == nil)
}

// NextWarmingDeadline returns the earliest time at which a cluster stops
// waiting for its secrets, or a filter chain for its missing resources. The
// caller must compile again at that time. It returns the zero time if nothing
// is waiting.
func (c *Compiler) NextWarmingDeadline() time.Time {
	next := c.nextWarmingDeadline
	for name := range c.awaitingSecrets {
		fallback := c.clusters[name].settings.fallback
		if until := fallback.deadline; !until.IsZero() && (next.IsZero() || until.Before(next)) {
			next = until
		}
	}
	return next
}
