package manifest

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// The modes of a PeerAuthentication.
const (
	MTLSPermissive = "PERMISSIVE"
	MTLSStrict     = "STRICT"
	MTLSDisable    = "DISABLE"
)

// An MTLSSetting is a mutual TLS mode together with the resource that sets it.
type MTLSSetting struct {
	Mode string
	// PeerAuthenticationName names the PeerAuthentication that sets the mode.
	// It is empty for the mesh's default.
	PeerAuthenticationName string
}

// peerAuthentication holds the mutual TLS settings of a PeerAuthentication.
type peerAuthentication struct {
	name           string
	selector       labels
	mtlsMode       string
	mtlsModeByPort map[string]string
}

func (r *manifestReader) readPeerAuthentication(at SourceLocation, n *documentNode) {
	namespace, spec := r.namespaceOf(n), n.memberValue("spec")
	p := peerAuthentication{
		name: "PeerAuthentication " + namespace + "/" + n.memberValue("metadata").stringField("name") + " (" +
			at.String() + ")",
		selector:       stringMap(spec.memberValue("selector").memberValue("matchLabels")),
		mtlsMode:       spec.memberValue("mtls").stringField("mode"),
		mtlsModeByPort: map[string]string{},
	}
	if emptyIfHasTemplateVariable(namespace) == "" && r.options.SkipUnreadableInput {
		r.recordSkippedManifest(SkippedManifest{
			File: at.File, Line: at.Line, ImpactOnAuthorization: ImpactPolicy, Reason: skipReasonPlaceholders,
		}, n.toJSON())
		return
	}
	// Istio ignores port-level settings without a selector.
	if ports := spec.memberValue("portLevelMtls"); ports != nil && len(p.selector) > 0 {
		for _, m := range ports.objectMembers {
			p.mtlsModeByPort[m.name] = m.value.stringField("mode")
		}
	}
	if r.loadedManifests.peerAuthentications == nil {
		r.loadedManifests.peerAuthentications = map[string][]peerAuthentication{}
	}
	r.loadedManifests.peerAuthentications[namespace] = append(r.loadedManifests.peerAuthentications[namespace], p)
}

// MTLSModes returns the mutual TLS modes that a port of the workload w may
// have. There is more than one if port is 0 (unknown) and the workload's ports
// have different modes, or if several PeerAuthentications compete. In the
// latter case Istio uses the oldest, which cannot be determined from files.
func (s *Set) MTLSModes(w *istio.Workload, port uint16) []MTLSSetting {
	modes := []MTLSSetting{{Mode: MTLSPermissive}}
	for _, level := range []struct {
		namespace string
		selects   bool
	}{{s.RootNamespace(), false}, {w.Namespace, false}, {w.Namespace, true}} {
		var next []MTLSSetting
		for _, p := range s.peerAuthentications[level.namespace] {
			if len(p.selector) > 0 == level.selects && matchesSelector(p.selector, w.Labels) {
				next = append(next, p.possibleMTLSModes(port, modes)...)
			}
		}
		if next != nil {
			slices.SortStableFunc(next, func(a, b MTLSSetting) int { return cmp.Compare(a.Mode, b.Mode) })
			modes = slices.CompactFunc(next, func(a, b MTLSSetting) bool { return a.Mode == b.Mode })
		}
	}
	return modes
}

// possibleMTLSModes returns the mutual TLS modes that may be in effect on the
// given port under the PeerAuthentication p. The argument inherited holds the
// modes from the enclosing namespace-wide or mesh-wide setting.
func (p *peerAuthentication) possibleMTLSModes(port uint16, inherited []MTLSSetting) []MTLSSetting {
	resolve := func(mode string, inherited []MTLSSetting) []MTLSSetting {
		switch mode {
		case "", "UNSET":
			return slices.Clone(inherited)
		case MTLSPermissive, MTLSStrict, MTLSDisable:
			return []MTLSSetting{{mode, p.name}}
		}
		// The value is a placeholder or a typo, so any mode is possible.
		return []MTLSSetting{{MTLSPermissive, p.name}, {MTLSStrict, p.name}, {MTLSDisable, p.name}}
	}
	own := resolve(p.mtlsMode, inherited)
	if port != 0 {
		return resolve(p.mtlsModeByPort[strconv.Itoa(int(port))], own)
	}
	all := slices.Clone(own)
	for _, mode := range p.mtlsModeByPort {
		all = append(all, resolve(mode, own)...)
	}
	return all
}

// Annotations that select the ports that a sidecar intercepts.
const (
	annotationIncludeInbound  = "traffic.sidecar.istio.io/includeInboundPorts"
	annotationExcludeInbound  = "traffic.sidecar.istio.io/excludeInboundPorts"
	annotationExcludeOutbound = "traffic.sidecar.istio.io/excludeOutboundPorts"
)

// savePodAnnotations copies each parsed workload's pod annotations to the
// resulting Set, keyed by workload. It must run before resolveWaypoints, which
// discards the parsed workloads' annotations.
func (r *manifestReader) savePodAnnotations() {
	r.loadedManifests.podAnnotations = map[istio.Object]labels{}
	for i := range r.loadedManifests.parsedMeshResources.workloads {
		if w := &r.loadedManifests.parsedMeshResources.workloads[i]; len(w.annotations) > 0 {
			r.loadedManifests.podAnnotations[workloadObject(w.Namespace, w.Name)] = w.annotations
		}
	}
}

// SidecarBypassAnnotation checks whether a pod annotation of w excludes the
// given inbound port from the sidecar's traffic interception. It returns the
// annotation's name, such as traffic.sidecar.istio.io/excludeInboundPorts, or
// "" if the port is intercepted. Pass port 0 to check whether any port is
// excluded.
func (s *Set) SidecarBypassAnnotation(w *istio.Workload, port uint16) string {
	annotations := s.podAnnotations[workloadObject(w.Namespace, w.Name)]
	// The exclusions apply only if all ports are included.
	if included, ok := annotations[annotationIncludeInbound]; ok && strings.TrimSpace(included) != "*" {
		if PortListContains(included, port) {
			return ""
		}
		return annotationIncludeInbound
	}
	if excluded := annotations[annotationExcludeInbound]; PortListContains(excluded, port) ||
		port == 0 && excluded != "" {
		return annotationExcludeInbound
	}
	return ""
}

// ExcludedOutboundPorts returns the comma-separated destination ports for which
// the workload's connections bypass its own sidecar.
func (s *Set) ExcludedOutboundPorts(w *istio.Workload) string {
	return s.podAnnotations[workloadObject(w.Namespace, w.Name)][annotationExcludeOutbound]
}

// PortListContains reports whether a comma-separated list contains the port.
func PortListContains(list string, port uint16) bool {
	return slices.ContainsFunc(strings.Split(list, ","), func(item string) bool {
		return strings.TrimSpace(item) == strconv.Itoa(int(port))
	})
}
