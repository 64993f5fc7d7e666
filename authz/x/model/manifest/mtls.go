package manifest

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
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
	object   istio.Object
	name     string
	created  string // RFC 3339 in UTC; empty in a file
	selector labels
	// hasEmptySelector is true if the field selector is present, but has no labels.
	hasEmptySelector bool
	mtlsMode         string
	mtlsModeByPort   map[string]string
}

func (r *manifestReader) readPeerAuthentication(at SourceLocation, n *documentNode) {
	namespace, spec := r.namespaceOf(n), n.memberValue("spec")
	name := n.memberValue("metadata").stringField("name")
	p := peerAuthentication{
		object:         istio.Object{Kind: "PeerAuthentication", Namespace: namespace, Name: name},
		name:           "PeerAuthentication " + namespace + "/" + name + " (" + at.String() + ")",
		selector:       stringMap(spec.memberValue("selector").memberValue("matchLabels")),
		mtlsMode:       spec.memberValue("mtls").stringField("mode"),
		mtlsModeByPort: map[string]string{},
		created:        n.memberValue("metadata").stringField("creationTimestamp"),
	}
	if selector := spec.memberValue("selector"); selector != nil && selector.kind == kindObject {
		p.hasEmptySelector = len(p.selector) == 0
	}
	if untemplated(namespace) == "" && r.options.SkipUnreadable {
		r.addSkipped(Skipped{
			File:   at.File,
			Line:   at.Line,
			Impact: ImpactPolicy,
			Reason: "has unresolved placeholders; " + r.substituteStep(at.File, n.toJSON()),
		}, n.toJSON(), exactly(n.toJSON()))
		return
	}
	// Istio ignores port-level settings without a selector.
	if ports := spec.memberValue("portLevelMtls"); ports != nil && len(p.selector) > 0 {
		for _, m := range ports.objectMembers {
			p.mtlsModeByPort[m.name] = m.value.stringField("mode")
		}
	}
	if r.set.peerAuthentications == nil {
		r.set.peerAuthentications = map[string][]peerAuthentication{}
	}
	if n.memberValue("metadata").stringField("namespace") == "" && r.options.Namespace == defaultNamespace {
		r.unplacedPolicies = append(r.unplacedPolicies, r.newMeshObject(at, n, "PeerAuthentication"))
	}
	r.set.resources.locations[p.object] = at
	r.set.peerAuthentications[namespace] = append(r.set.peerAuthentications[namespace], p)
}

// MTLSModes returns the mutual TLS modes that a port of the workload w may
// have. There is more than one if port is 0 (unknown) and the workload's ports
// have different modes, or if several PeerAuthentications compete. In the
// latter case Istio uses the oldest, which only objects from a cluster show.
func (s *Set) MTLSModes(w *istio.Workload, port uint16) []MTLSSetting {
	return s.MTLSModesIn(s.Mesh.Version, w, port)
}

// MTLSModesIn is like [Set.MTLSModes] for the Istio release v.
func (s *Set) MTLSModesIn(v istio.Version, w *istio.Workload, port uint16) []MTLSSetting {
	lacksEmptySelectors := w.Mode == istio.Ambient && !v.AppliesEmptySelectorAtZtunnel()
	modes := []MTLSSetting{{Mode: MTLSPermissive}}
	for _, level := range []struct {
		namespace string
		selects   bool
	}{{s.RootNamespace(), false}, {w.Namespace, false}, {w.Namespace, true}} {
		var next []MTLSSetting
		var competing []peerAuthentication
		for _, p := range s.peerAuthentications[level.namespace] {
			// Such a release applies an empty selector only within its own namespace.
			if lacksEmptySelectors && p.hasEmptySelector && level.namespace != w.Namespace {
				continue
			}
			// Istio ignores a selector in the root namespace.
			if len(p.selector) > 0 == level.selects && (!level.selects || level.namespace != s.RootNamespace()) &&
				mesh.Selects(p.selector, w.Labels) {
				competing = append(competing, p)
			}
		}
		for _, p := range competing {
			isOlder := func(o peerAuthentication) bool { return o.created != "" && o.created < p.created }
			if slices.ContainsFunc(competing, isOlder) {
				continue
			}
			next = append(next, p.possibleMTLSModes(port, modes)...)
			// For ztunnel, some istiod releases let a port's DISABLE override
			// only a mode that the same object sets.
			if w.Mode == istio.Ambient && cmp.Or(p.mtlsMode, "UNSET") == "UNSET" &&
				p.mtlsModeByPort[strconv.Itoa(int(port))] == MTLSDisable {
				next = append(next, modes...)
			}
		}
		if next != nil {
			slices.SortStableFunc(next, func(a, b MTLSSetting) int { return cmp.Compare(a.Mode, b.Mode) })
			modes = slices.CompactFunc(next, func(a, b MTLSSetting) bool { return a.Mode == b.Mode })
		}
	}
	return modes
}

// MeshWideMTLSWithSelector returns the mesh-wide PeerAuthentications that require mutual TLS,
// and whose effect depends on [istio.Version.AppliesEmptySelectorAtZtunnel].
func (s *Set) MeshWideMTLSWithSelector() (all []istio.Object) {
	for _, p := range s.peerAuthentications[s.RootNamespace()] {
		if p.hasEmptySelector && p.mtlsMode == MTLSStrict {
			all = append(all, p.object)
		}
	}
	return all
}

// AuthenticationSelectors returns the selectors of the PeerAuthentications and
// RequestAuthentications that can apply to pods in namespace.
func (s *Set) AuthenticationSelectors(namespace string) (all []map[string]string) {
	for _, p := range s.peerAuthentications[namespace] {
		all = append(all, p.selector)
	}
	for _, from := range slices.Compact([]string{namespace, s.RootNamespace()}) {
		for _, i := range s.lazyLookupTables().authentications[from] {
			all = append(all, s.Authentications[i].Spec.GetSelector().GetMatchLabels())
		}
	}
	return all
}

// HasPeerAuthentications reports whether the set has any PeerAuthentication.
func (s *Set) HasPeerAuthentications() bool { return len(s.peerAuthentications) > 0 }

// PeerAuthenticationsNotIn returns, by namespace, the selectors of the
// PeerAuthentications in s whose settings other lacks. A selector is empty for
// one that applies to its whole namespace.
func (s *Set) PeerAuthenticationsNotIn(other *Set) map[string][]map[string]string {
	selectors := map[string][]map[string]string{}
	for namespace, all := range s.peerAuthentications {
		for _, p := range all {
			if !slices.ContainsFunc(other.peerAuthentications[namespace], p.hasSameSettings) {
				selectors[namespace] = append(selectors[namespace], p.selector)
			}
		}
	}
	return selectors
}

func (p *peerAuthentication) hasSameSettings(other peerAuthentication) bool {
	return p.mtlsMode == other.mtlsMode && maps.Equal(p.selector, other.selector) &&
		p.hasEmptySelector == other.hasEmptySelector && maps.Equal(p.mtlsModeByPort, other.mtlsModeByPort)
}

// DisablesMTLS reports whether any PeerAuthentication has the mode DISABLE.
func (s *Set) DisablesMTLS() bool {
	for _, all := range s.peerAuthentications {
		for _, p := range all {
			if p.mtlsMode == MTLSDisable ||
				slices.Contains(slices.Collect(maps.Values(p.mtlsModeByPort)), MTLSDisable) {
				return true
			}
		}
	}
	return false
}

// possibleMTLSModes returns the mutual TLS modes that may be in effect on the
// given port under the PeerAuthentication p. inherited holds the modes from the
// enclosing namespace-wide or mesh-wide setting.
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

// SidecarBypassAnnotation checks whether a pod annotation of w excludes the
// given inbound port from the sidecar's traffic interception. It returns the
// annotation's name, such as traffic.sidecar.istio.io/excludeInboundPorts, or
// "" if the port is intercepted. Pass port 0 to check whether any port is
// excluded.
func (s *Set) SidecarBypassAnnotation(w *istio.Workload, port uint16) string {
	annotations := s.PodTemplate(w).Annotations
	// The exclusions apply only if all ports are included.
	if included, ok := annotations[annotationIncludeInbound]; ok && strings.TrimSpace(included) != "*" {
		if PortListContains(included, port) {
			return ""
		}
		return annotationIncludeInbound
	}
	excluded := annotations[annotationExcludeInbound]
	if PortListContains(excluded, port) || (port == 0 && excluded != "") {
		return annotationExcludeInbound
	}
	return ""
}

// ExcludedOutboundPorts returns the comma-separated destination ports for which
// the workload's connections bypass its own sidecar.
func (s *Set) ExcludedOutboundPorts(w *istio.Workload) string {
	return s.PodTemplate(w).Annotations[annotationExcludeOutbound]
}

// PortListContains reports whether a comma-separated list contains the port.
func PortListContains(list string, port uint16) bool {
	return slices.ContainsFunc(strings.Split(list, ","), func(item string) bool {
		return strings.TrimSpace(item) == strconv.Itoa(int(port))
	})
}

// NamedPorts returns the ports of w that a Service, a PeerAuthentication or an
// annotation names. A port may be listed twice.
func (s *Set) NamedPorts(w *istio.Workload) []uint16 {
	var ports []uint16
	for _, svc := range s.ServicesOf(w) {
		for _, p := range svc.Ports {
			ports = append(ports, s.PodPort(svc.Object, p.Number, w))
			if svc.Headless {
				ports = append(ports, p.Number)
			}
		}
	}
	annotations := s.PodTemplate(w).Annotations
	names := strings.Split(annotations[annotationIncludeInbound]+","+annotations[annotationExcludeInbound], ",")
	for _, p := range s.peerAuthentications[w.Namespace] {
		if mesh.Selects(p.selector, w.Labels) {
			names = append(names, slices.Sorted(maps.Keys(p.mtlsModeByPort))...)
		}
	}
	for _, name := range names {
		if n, err := strconv.ParseUint(strings.TrimSpace(name), 10, 16); err == nil {
			ports = append(ports, uint16(n))
		}
	}
	return ports
}
