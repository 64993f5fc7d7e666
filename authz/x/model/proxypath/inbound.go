package proxypath

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// An inboundConnectionMode describes how a connection arrives at a pod: with
// mutual TLS or in plaintext, and through the pod's sidecar or bypassing it.
type inboundConnectionMode struct {
	// appliesWhenText describes when this transport is used. It is empty if
	// this is the only possible transport.
	appliesWhenText string
	// bypassesSidecar is true if the sidecar does not intercept the port.
	bypassesSidecar bool
	// plaintext is true if the connection has no client identity.
	plaintext bool
	// rejectionReason explains why the proxy closes the connection, if it does.
	rejectionReason string
}

const (
	sidecarBypassConditionText = "the port bypasses the sidecar"
	mtlsModeConditionPrefix    = "the mTLS mode is "
)

// PlaintextRejection ends the reason of a proxy that rejects a connection because
// of the mode STRICT.
const PlaintextRejection = " requires mutual TLS, so the plaintext connection is closed"

// ConditionVariesByPort reports whether condition mentions a setting that can
// vary by port: the mutual TLS mode, or whether the sidecar intercepts the
// port. Pass the AppliesWhenText field of a [ProxySequence], which is the text
// that explains when a request follows that path.
func ConditionVariesByPort(condition string) bool {
	return strings.Contains(condition, sidecarBypassConditionText) ||
		strings.Contains(condition, mtlsModeConditionPrefix)
}

// possibleInboundConnectionModes returns the ways in which a connection may
// arrive at the sidecar or ztunnel p: with mutual TLS, in plaintext, or
// bypassing the sidecar. They depend on PeerAuthentications and on the ports
// that sidecars intercept.
func (f *pathFinder) possibleInboundConnectionModes(p *Proxy) []inboundConnectionMode {
	w := p.Target.Workload
	if w == nil || p.Enforcer == istio.ByGateway {
		return f.gatewayConnectionModes(p)
	}
	sidecar := p.Enforcer == istio.BySidecar
	var all []inboundConnectionMode
	annotation := f.manifests.SidecarBypassAnnotation(w, p.Port)
	if sidecar && annotation != "" && p.WaypointIdentity == "" {
		if p.Port != 0 {
			f.addNote("port %d bypasses %s because of the annotation %s, so no policy is enforced there",
				p.Port, p, annotation)
			return []inboundConnectionMode{{bypassesSidecar: true}}
		}
		all = append(all, inboundConnectionMode{
			appliesWhenText: sidecarBypassConditionText + " (" + annotation + ")",
			bypassesSidecar: true,
		})
	}
	// A waypoint always uses mutual TLS, but a client without an identity cannot
	// use a waypoint to get past that requirement.
	behindWaypoint := p.WaypointIdentity != ""
	if behindWaypoint && (!f.Anonymous || len(f.rules) > 0) {
		return []inboundConnectionMode{{}}
	}
	plaintext := !behindWaypoint && f.clientConnectsWithoutMTLS(p)
	for _, m := range f.manifests.MTLSModesIn(p.Target.Version, w, p.Port) {
		f.foundPaths.recordMTLSMode(w, m.Mode == manifest.MTLSStrict)
		t := inboundConnectionMode{appliesWhenText: mtlsModeConditionPrefix + m.Mode, plaintext: plaintext}
		switch {
		case m.Mode == manifest.MTLSStrict:
			if plaintext || f.Anonymous {
				t.plaintext = true
				t.rejectionReason = m.PeerAuthenticationName + PlaintextRejection
			}
		// HBONE ignores DISABLE.
		case m.Mode == manifest.MTLSDisable && !behindWaypoint && sidecar && !f.client.keepsIdentity:
			t.plaintext = true
			f.addNote("%s disables mutual TLS, so clients have no identity at %s", m.PeerAuthenticationName, p)
		}
		if !slices.ContainsFunc(all, func(o inboundConnectionMode) bool {
			o.appliesWhenText = t.appliesWhenText
			return o == t
		}) {
			all = append(all, t)
		}
	}
	if len(all) == 1 {
		all[0].appliesWhenText = ""
	}
	return all
}

// recordMTLSMode records one of the modes of mutual TLS that w may have.
func (c *Chains) recordMTLSMode(w *istio.Workload, isStrict bool) {
	if c.RequiresMTLS == nil {
		c.RequiresMTLS = map[istio.Object]bool{}
	}
	name := istio.Object{Namespace: w.Namespace, Name: w.Name}
	c.RequiresMTLS[name] = c.RequiresMTLS[name] || isStrict
	c.MayRequireMTLS = c.MayRequireMTLS || isStrict
}

// gatewayConnectionModes returns the ways in which a connection may arrive at p.
// A gateway sees an identity only on a listener with mutual TLS. If the input
// does not show its listeners, they are assumed to suit its policies.
func (f *pathFinder) gatewayConnectionModes(p *Proxy) []inboundConnectionMode {
	if p.Enforcer != istio.ByGateway || p.ReceivesPlaintext {
		return []inboundConnectionMode{{plaintext: p.ReceivesPlaintext}}
	}
	all := f.manifests.Listeners(p.Target.Workload)
	// An Istio Gateway names the port of either the Service or the pod.
	onPort := slices.DeleteFunc(slices.Clone(all), func(l manifest.Listener) bool {
		return l.Port != p.Port && l.Port != f.port
	})
	if len(onPort) > 0 {
		all = onPort
	}
	with := slices.ContainsFunc(all, func(l manifest.Listener) bool { return l.SeesIdentity })
	without := slices.ContainsFunc(all, func(l manifest.Listener) bool { return !l.SeesIdentity })
	switch {
	case !without:
		return []inboundConnectionMode{{}}
	case !with:
		f.foundPaths.IgnoresIdentity = true
		return []inboundConnectionMode{{plaintext: true}}
	}
	for _, l := range all {
		if f.foundPaths.Destination.Kind != "Service" {
			f.foundPaths.listenerPorts = append(f.foundPaths.listenerPorts, l.Port)
		}
	}
	return []inboundConnectionMode{
		{appliesWhenText: "the gateway's listener uses mutual TLS"},
		{appliesWhenText: "the gateway's listener does not use mutual TLS", plaintext: true},
	}
}

// mayRejectClient reports whether the client has no identity and some of the
// destination's pods may require mutual TLS.
func (f *pathFinder) mayRejectClient() bool {
	return f.Anonymous && slices.ContainsFunc(f.servicePods(), func(c candidatePods) bool {
		return slices.ContainsFunc(f.possibleDataplaneModes(&c, true), func(mode istio.Mode) bool {
			p, _ := f.findInboundProxyOfPods(&c, mode, nil)
			return p.Target.Workload != nil && p.Enforcer != istio.ByGateway &&
				slices.ContainsFunc(f.manifests.MTLSModesIn(p.Target.Version, p.Target.Workload, p.Port),
					func(m manifest.MTLSSetting) bool { return m.Mode == manifest.MTLSStrict })
		})
	})
}

// isTCPOnHTTPPort reports whether the client sends another protocol to a Service
// port that is declared as HTTP.
func (f *pathFinder) isTCPOnHTTPPort() bool {
	s := f.manifests.Service(f.backend)
	return f.TCP && !f.httpOnTCPPort && s != nil && slices.ContainsFunc(s.Ports, func(p istio.Port) bool {
		return p.Number == f.port && p.HTTP && !f.manifests.IsSniffed(s.Object, p.Number)
	})
}

// clientConnectsWithoutMTLS reports whether the client connects to a pod
// without mutual TLS.
func (f *pathFinder) clientConnectsWithoutMTLS(p *Proxy) bool {
	w := p.Target.Workload
	switch {
	case f.client.outsideMesh:
		return true
	case f.client.hasSidecar && !f.usesClientSidecar():
		f.addNote("port %d bypasses the client's sidecar (traffic.sidecar.istio.io/excludeOutboundPorts), so the connection has no identity",
			f.foundPaths.DestinationPort)
		return true
	case p.Enforcer == istio.BySidecar && (f.client.hasSidecar || f.client.isGateway) && f.disablesMTLS(w.Namespace):
		return true
	case f.client.hasSidecar && p.Enforcer == istio.ByZtunnel && f.isTCPOnHTTPPort():
		f.addNote("port %d is declared as HTTP, so the client's sidecar forwards other protocols without an identity",
			f.port)
		return true
	case f.backend.Kind != "Workload":
		s := f.manifests.Service(f.backend)
		return (f.client.hasSidecar || f.client.isGateway) && s != nil && s.Headless && !f.hasOnlySidecars(s, w)
	case f.TargetName == "":
		return false
	case !f.client.hasSidecar || w.Name == "":
		// For pods that are not in the input, the user usually means calls to
		// their Service.
		if p.Enforcer == istio.BySidecar && !f.SkipNameCheck &&
			len(f.manifests.PoliciesFor(&p.Target.Target)) > 0 {
			f.addNote("the decision assumes mutual TLS; a sidecar that calls a pod IP instead of a Service sends plaintext, which has no identity")
		}
		return false
	}
	// A sidecar uses mutual TLS for a pod IP only on a port of a headless
	// Service. On an HTTP port, it recognizes that Service only by its name.
	for _, s := range f.manifests.ServicesOf(w) {
		if s.Headless && slices.ContainsFunc(s.Ports, func(p istio.Port) bool {
			return (f.port == 0 || p.Number == f.port) && (!p.HTTP || f.manifests.IsSniffed(s.Object, p.Number))
		}) {
			return !f.hasOnlySidecars(s, w)
		}
	}
	f.addNote("the client's sidecar sends plaintext to a pod IP, so the connection has no identity; " +
		"use --for with the Service to evaluate calls to the Service")
	return true
}

// hasOnlySidecars reports whether all pods of s may have sidecars, given the mode
// of pod, which is one of them. An Envoy sends plaintext to all pods of a headless
// Service unless they do.
func (f *pathFinder) hasOnlySidecars(s *istio.Service, pod *istio.Workload) bool {
	if pod.Mode != istio.HasSidecar {
		return false
	}
	return !slices.ContainsFunc(f.manifests.WorkloadsWithLabels(s.Namespace, s.Selector), func(w *istio.Workload) bool {
		return w.Mode != istio.ModeUnknown &&
			!slices.Contains(enrolledModes(f.manifests, w, f.DefaultPodMode), istio.HasSidecar)
	})
}

// disablesMTLS reports whether the mode of a whole namespace is DISABLE. An Envoy
// then sends plaintext, even to pods that have another mode.
func (f *pathFinder) disablesMTLS(namespace string) bool {
	modes := f.manifests.MTLSModes(&istio.Workload{Namespace: namespace}, 0)
	return len(modes) == 1 && modes[0].Mode == manifest.MTLSDisable
}
