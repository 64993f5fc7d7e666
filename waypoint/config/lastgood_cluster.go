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
	// secretDeadline is when the newest version becomes active even without its
	// secrets. Zero means never.
	secretDeadline time.Time
}

// timedOut reports whether the cluster has waited too long for its TLS secrets.
// Its newest version then becomes active without them.
func (u *pendingClusterUpdate) timedOut() bool {
	return !u.secretDeadline.IsZero() && !time.Now().Before(u.secretDeadline)
}

// newestOrLastGoodCluster decides which version of a cluster to activate. It
// normally returns the newest version, cs. It keeps the previous version if
// that one is usable and cs is unsupported or is missing TLS secrets.
func (co *compilation) newestOrLastGoodCluster(previous, cs *clusterSettings) *clusterSettings {
	if previous.clusterTemplate.ConfigErr != nil || co.noFallback {
		return cs
	}
	u := &pendingClusterUpdate{
		newestVersionErr: cs.clusterTemplate.ConfigErr,
		tlsSecretsInUse:  previous.listTLSSecretsInUse(),
	}
	out := *previous
	if u.newestVersionErr != nil {
		if !out.copySecuritySettingsFrom(cs) {
			return cs
		}
		u.tlsSecretsInUse = out.secrets
	} else {
		u.newestVersionErr = co.checkSecrets(cs.secrets)
		if u.newestVersionErr == nil ||
			co.checkSecrets(u.tlsSecretsInUse) != nil {
			return cs
		}
		if previous.securitySettingsKey() != cs.securitySettingsKey() {
			u.secretDeadline = time.Now().Add(secretWaitTimeout)
			// A further update does not extend the wait, because the old
			// security settings are still active.
			if previous.fallback != nil && !previous.fallback.secretDeadline.IsZero() {
				u.secretDeadline = previous.fallback.secretDeadline
			}
			if u.timedOut() {
				return cs
			}
		}
		u.awaitedSecrets = cs.secrets
	}
	out.fallback = u
	out.xdsFieldStats = cs.xdsFieldStats
	out.secrets = slices.Clone(u.tlsSecretsInUse)
	for _, s := range cs.secrets { // request them, to keep the wait short
		if !slices.Contains(out.secrets, s) {
			out.secrets = append(out.secrets, s)
		}
	}
	return &out
}

// copySecuritySettingsFrom copies the upstream TLS, SNI and PROXY protocol
// settings from newest, the latest version of a cluster, into cs. It returns
// false and leaves cs unchanged if those settings failed to compile in newest.
func (cs *clusterSettings) copySecuritySettingsFrom(newest *clusterSettings) bool {
	if newest.securityFailed {
		return false
	}
	if cs.securitySettingsKey() == newest.securitySettingsKey() {
		return true
	}
	cs.defaultSocket = newest.defaultSocket
	cs.socketMatches = newest.socketMatches
	cs.secrets = newest.secrets
	cs.clusterTemplate.SendsProxyHeader = newest.clusterTemplate.SendsProxyHeader
	cs.clusterTemplate.AutoSNI = newest.clusterTemplate.AutoSNI
	cs.clusterTemplate.AutoSANValidation = newest.clusterTemplate.AutoSANValidation
	cs.clusterTemplate.SNIHeader = newest.clusterTemplate.SNIHeader
	if cs.clusterTemplate.DynamicDNS != nil {
		own := *cs.clusterTemplate.DynamicDNS
		cs.clusterTemplate.DynamicDNS = &own
		cs.configureDynamicDNSDialing()
	}
	return true
}

// securitySettingsKey returns a string that is equal for clusters with the same
// upstream security settings. It excludes the client certificate that the proxy
// presents.
func (cs *clusterSettings) securitySettingsKey() string {
	var s strings.Builder
	writeHops := func(hops []compiled.Hop) {
		for i := range hops {
			if t := hops[i].TLS; t != nil {
				c := proto.Clone(t.Context).(*tlsv3.UpstreamTlsContext)
				if common := c.GetCommonTlsContext(); common != nil {
					common.TlsCertificates = nil
					common.TlsCertificateSdsSecretConfigs = nil
				}
				s.WriteString(protoContentKey(c))
			}
			s.WriteByte('/')
		}
	}
	fmt.Fprint(&s, cs.clusterTemplate.AutoSANValidation,
		cs.clusterTemplate.AutoSNI && cs.clusterTemplate.AutoSANValidation,
		cs.clusterTemplate.SNIHeader)
	writeHops(cs.defaultSocket.layers)
	for _, m := range cs.socketMatches {
		fmt.Fprintf(&s, "|%q ", m.criteria) // fmt sorts the map keys
		writeHops(m.layers)
	}
	return s.String()
}

// listTLSSecretsInUse returns the secrets that the active version of the
// cluster needs.
func (cs *clusterSettings) listTLSSecretsInUse() []SecretRef {
	if cs.fallback != nil {
		return cs.fallback.tlsSecretsInUse
	}
	return cs.secrets
}

// checkSecrets returns an error that lists the missing secrets, or nil if all
// are available.
func (co *compilation) checkSecrets(secrets []SecretRef) error {
	if co.opt.CheckSecret == nil {
		return nil
	}
	var errs []error
	for _, s := range secrets {
		if err := co.opt.CheckSecret(s.Name); err != nil {
			errs = append(errs, fmt.Errorf("secret %q is missing: %w", s.Name, err))
		}
	}
	return errors.Join(errs...)
}

// secretWaitOver reports whether the cluster cs was waiting for secrets and
// they have now arrived, or the wait has timed out.
func (co *compilation) secretWaitOver(cs *clusterSettings) bool {
	return cs.fallback != nil && len(cs.fallback.awaitedSecrets) > 0 &&
		(cs.fallback.timedOut() ||
			co.checkSecrets(cs.fallback.awaitedSecrets) == nil)
}

// NextWarmingDeadline returns the earliest time at which a cluster stops
// waiting for its secrets, or a filter chain for its missing resources. The
// caller must compile again at that time. It returns the zero time if nothing
// is waiting.
func (c *Compiler) NextWarmingDeadline() time.Time {
	next := c.nextWarmingDeadline
	for name := range c.awaitingSecrets {
		fallback := c.clusters[name].settings.fallback
		if until := fallback.secretDeadline; !until.IsZero() && (next.IsZero() || until.Before(next)) {
			next = until
		}
	}
	return next
}
