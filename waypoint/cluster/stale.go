package cluster

import (
	"reflect"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// This file handles existing connections when the configuration changes.
//
// A connection that was dialed with outdated settings, for example in plaintext
// or without verifying the server's name, carries no new request, whether it
// was idle or busy at the time of the change. Its current requests may finish,
// unless TLS to the endpoint has been enabled or tightened. See
// [SettingsVersion.HasCurrentTLS].

// A SettingsVersion records which version of a host's connection settings, such
// as its TLS configuration, was used to open a connection. The version number
// increases each time these settings change.
type SettingsVersion struct {
	dialedHost    *Host
	versionNumber uint32
}

// SettingsVersion returns the current version of the host's connection
// settings, such as its TLS configuration. Call it before dialing, so that a
// later change to the settings can be detected.
func (h *Host) SettingsVersion() SettingsVersion {
	return SettingsVersion{h, h.dialConfigVersion.Load()}
}

// HasCurrentTLS reports whether a long-lived stream, such as a WebSocket or a
// TCP session, may continue on a connection that was opened with the settings
// version v. It returns false if TLS to the endpoint has since been enabled or
// made stricter.
func (v SettingsVersion) HasCurrentTLS() bool {
	return v.dialedHost == nil || v.versionNumber >= v.dialedHost.minTLSSettings.Load()
}

// isUpToDate reports whether v is still the latest version of the host's
// connection settings, such as its TLS configuration.
func (v SettingsVersion) isUpToDate() bool {
	return v.versionNumber == v.dialedHost.dialConfigVersion.Load()
}

// setEndpoint replaces the host's endpoint configuration with ep. If the
// connection settings changed, it increments their version number and closes
// idle connections. sanCheckAdded indicates that the cluster has just started
// to verify the server's name.
func (h *Host) setEndpoint(ep *compiled.Endpoint, sanCheckAdded bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	oldHops := h.endpoint.Swap(ep)
	if oldHops == nil || (!sanCheckAdded && sameHops(oldHops.Hops, ep.Hops)) {
		return
	}
	// Increment after storing the endpoint, so that a reader of the new
	// generation also sees the new endpoint.
	newHops := h.dialConfigVersion.Add(1)
	if tlsChanged(oldHops.Hops, ep.Hops, sanCheckAdded) {
		h.minTLSSettings.Store(newHops)
	}
	h.closeIdleLocked()
}

// replaceConns makes later requests to h use new connections.
func (h *Host) replaceConns() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dialConfigVersion.Add(1)
	h.closeIdleLocked()
}

// sameConnSettings reports whether a connection that was opened for the cluster
// prev is as good as one for next. It lists the fields that do not matter, so
// that a change of any other field replaces the connections.
func sameConnSettings(prev, next *compiled.Cluster) bool {
	c := *prev
	// These fields select hosts, whose hops are compared separately.
	c.InternalListener = next.InternalListener
	c.Endpoints = next.Endpoints
	c.Warm = next.Warm
	c.OriginalDst = next.OriginalDst
	c.DNS = next.DNS
	c.DynamicDNS = next.DynamicDNS
	// These fields are read for each request or dial.
	c.DropFraction = next.DropFraction
	c.ConnectTimeout = next.ConnectTimeout
	c.LB = next.LB
	c.Outlier = next.Outlier
	c.Metadata = next.Metadata
	// Open connections could exceed a lower limit.
	if c.CircuitBreakers.MaxConnections <= next.CircuitBreakers.MaxConnections {
		c.CircuitBreakers = next.CircuitBreakers
	}
	return reflect.DeepEqual(&c, next)
}

// sameHops reports whether a and b establish the same kind of connection.
func sameHops(a, b []compiled.Hop) bool {
	return computeConnPoolKey(a) == computeConnPoolKey(b) && slices.EqualFunc(a, b, func(x, y compiled.Hop) bool {
		// The key covers these fields, and ignores the order of addresses.
		x.Dial = y.Dial
		x.FallbackAddrs = y.FallbackAddrs
		x.TLS = y.TLS
		return reflect.DeepEqual(x, y)
	})
}

// tlsChanged reports whether a configuration update adds or changes TLS to an
// endpoint. Starting to verify the server's name (sanCheckAdded) counts as a
// change. Removing TLS does not count, because there is then nothing to
// protect.
//
// oldHops and newHops are the steps that establish a connection before and
// after the update. Only the last step, which reaches the endpoint itself, is
// compared.
func tlsChanged(oldHops, newHops []compiled.Hop, sanCheckAdded bool) bool {
	key := endpointTLSKey(newHops)
	return key != "" && (sanCheckAdded || key != endpointTLSKey(oldHops))
}

func endpointTLSKey(hops []compiled.Hop) string {
	if n := len(hops); n > 0 && hops[n-1].TLS != nil {
		return hops[n-1].TLS.Key
	}
	return ""
}

// closeReplaced closes h when a configuration update creates a new Host for the
// same endpoint. Set tightened if the update enabled TLS to the endpoint or
// made TLS stricter. In that case, long-lived streams to h, such as WebSockets,
// must also end.
func (h *Host) closeReplaced(tightened bool) {
	if tightened {
		h.minTLSSettings.Store(h.dialConfigVersion.Add(1))
	}
	h.close()
}
