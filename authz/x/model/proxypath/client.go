package proxypath

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A client describes how a client's requests enter the mesh. The zero value is
// a client in ambient mode.
type client struct {
	// condition says when the description applies, if there are several.
	condition string
	// bypassReason explains why the client's requests bypass waypoints. It is
	// empty if they do not.
	bypassReason string
	// outsideMesh is true if the client's pods are not in the mesh, so that
	// their connections have no identity.
	outsideMesh bool
	// keepsIdentity is true if the client is known to be in ambient mode and a
	// PeerAuthentication disables mutual TLS, which does not affect HBONE.
	keepsIdentity bool
	// hasSidecar and isGateway indicate that an Envoy routes the client's
	// requests, either as its sidecar or because the client is a gateway.
	hasSidecar, isGateway bool
	// gatewayName is the namespace/name of the client's Gateway. It is empty
	// for a classic gateway, whose routes cannot be identified.
	gatewayName string
	// workload is set for a client with a sidecar.
	workload *istio.Workload
	// unreadableNamespace is the client's namespace, if some of its objects
	// could not be read.
	unreadableNamespace string
}

// key returns a string that differs for clients whose requests pass through
// different proxies.
func (c *client) key(set *manifest.Set) string {
	key := fmt.Sprint(c.bypassReason != "", c.outsideMesh, c.keepsIdentity, c.hasSidecar, c.isGateway, " ",
		c.gatewayName, c.unreadableNamespace)
	if !c.hasSidecar {
		return key
	}
	key += " " + set.ExcludedOutboundPorts(c.workload)
	t := &manifest.Target{Target: istio.Target{RootNamespace: set.RootNamespace(), Workload: c.workload}}
	unknowns := set.UnknownsAt(manifest.AtClient, t, istio.BySidecar)
	for _, u := range unknowns {
		key += " " + u.Key()
	}
	if unknowns != nil || set.HasConsumerRoutes(c.workload.Namespace) {
		key += " " + c.workload.Namespace
	}
	return key
}

func clientsKey(set *manifest.Set, all []client) string {
	key := ""
	for i := range all {
		key += all[i].key(set) + ";"
	}
	return key
}

// ClientKey returns a string that is equal for client identities whose requests
// pass through the same proxies. podMode is the option DefaultPodMode.
func ClientKey(set *manifest.Set, identity string, podMode istio.Mode) string {
	return ClientOptions{podMode: podMode}.Key(set, identity)
}

// ClientOptions holds the options that decide how a client enters the mesh. It is comparable.
type ClientOptions struct {
	workload                     string
	podMode                      istio.Mode
	haveSidecars, assumeEnforced bool
}

// ForClients returns the part of o that is the same for all destinations and identities.
func (o Options) ForClients() ClientOptions {
	return ClientOptions{o.ClientWorkload, o.DefaultPodMode, o.ClientsHaveSidecars, o.AssumeEnforced}
}

// Key is like [ClientKey], with all of the options.
func (c ClientOptions) Key(set *manifest.Set, identity string) string {
	o := Options{
		ClientIdentity:      identity,
		ClientWorkload:      c.workload,
		DefaultPodMode:      c.podMode,
		ClientsHaveSidecars: c.haveSidecars,
		AssumeEnforced:      c.assumeEnforced,
	}
	return clientsKey(set, classifyClient(set, istio.Object{}, &o))
}

// classifyClient returns the ways in which the client of o may send its traffic
// to called: through a sidecar, as a gateway, in ambient mode or from outside
// the mesh. It looks for pods and gateways that use the identity's service
// account. It also recognizes a classic Istio gateway by the account's name.
func classifyClient(set *manifest.Set, called istio.Object, o *Options) []client {
	all := possibleClients(set, called, o)
	if namespace := podOf(o.ClientIdentity).Namespace; namespace != "" && set.Unreadable(namespace) != nil {
		for i := range all {
			all[i].unreadableNamespace = namespace
		}
	}
	return all
}

func possibleClients(set *manifest.Set, called istio.Object, o *Options) []client {
	identity := cmp.Or(o.ClientIdentity, "the client")
	pod := podOf(identity)
	gateway := func(description, name string) []client {
		c := client{isGateway: true, gatewayName: name}
		if !o.AssumeEnforced && !set.HasOnlyPolicies(called.Namespace) && called.Kind == "Service" &&
			set.MayLackIngressLabel(called) {
			bypassing := c
			bypassing.condition = "gateways bypass the waypoint"
			bypassing.bypassReason = identity + " belongs to " + description + ", which may bypass waypoints"
			c.condition = "the Namespace has the label " + mesh.LabelIngressUseWaypoint
			return []client{bypassing, c}
		}
		if !set.IngressUsesWaypoint(called) {
			c.bypassReason = fmt.Sprintf("%s belongs to %s, which bypasses waypoints; to change that, label the Service with %s: true. %s",
				identity, description, mesh.LabelIngressUseWaypoint, findingid.EnrollmentCaution)
		}
		return []client{c}
	}
	for _, g := range set.Gateways(pod.Namespace) {
		if !g.IsWaypoint() && manifest.GatewayAccount(g) == pod.ServiceAccount {
			return gateway("Gateway "+g.Namespace+"/"+g.Name, g.Namespace+"/"+g.Name)
		}
	}
	var all []client
	for _, w := range workloadsOf(set, pod) {
		if o.ClientWorkload != "" && w.Name != o.ClientWorkload {
			continue
		}
		if w.Gateway {
			return gateway("the gateway "+w.Namespace+"/"+w.Name, "")
		}
		for _, mode := range clientModes(set, w, o) {
			c := newClient(identity, w, mode)
			c.keepsIdentity = mode == istio.Ambient && set.DisablesMTLS()
			if !slices.ContainsFunc(all, func(o client) bool { return o.key(set) == c.key(set) }) {
				all = append(all, c)
			}
		}
	}
	if len(all) == 0 && isOutsideInCounterpart(set, pod, o) {
		all = []client{newClient(identity, pod, istio.NotInMesh)}
	}
	// istiod names the account after the Gateway and its class.
	missingGateway := pod.Namespace + "/" + strings.TrimSuffix(pod.ServiceAccount, "-istio")
	switch {
	case len(all) == 1:
		all[0].condition = ""
	case len(all) > 1:
		return all
	case strings.HasSuffix(pod.ServiceAccount, "-istio") && set.HasGatewayRoutes(missingGateway):
		return gateway("Gateway "+missingGateway, missingGateway)
	case manifest.IsGatewayServiceAccount(pod.ServiceAccount):
		return gateway("an ingress gateway (assumed from its name)", "")
	case set.DataplaneMode(pod.Namespace) == istio.HasSidecar,
		o.ClientsHaveSidecars && set.DataplaneMode(pod.Namespace) != istio.Ambient:
		all = []client{newClient(identity, pod, istio.HasSidecar)}
		all[0].condition = ""
	default:
		all = []client{{keepsIdentity: set.DataplaneMode(pod.Namespace) == istio.Ambient && set.DisablesMTLS()}}
	}
	return all
}

// workloadsOf returns the workloads that have the namespace and account of pod.
func workloadsOf(set *manifest.Set, pod *istio.Workload) []*istio.Workload {
	isOther := func(w *istio.Workload) bool {
		return w.ServiceAccount != pod.ServiceAccount || manifest.BelongsToWaypoint(w.Labels)
	}
	all := slices.DeleteFunc(set.Workloads(pod.Namespace), isOther)
	if len(all) > 0 || set.Counterpart == nil || set.DataplaneMode(pod.Namespace) != istio.ModeUnknown {
		return all
	}
	// Adding a client raises doubt about its mode, which is not a change.
	return slices.DeleteFunc(set.Counterpart.Workloads(pod.Namespace), func(w *istio.Workload) bool {
		return isOther(w) || w.Mode != istio.ModeUnknown
	})
}

// isOutsideInCounterpart reports whether the other side of a diff has workloads with the
// namespace and account of pod, all of them outside the mesh. Anyone can connect from
// there, so adding or deleting such a client is not a change.
func isOutsideInCounterpart(set *manifest.Set, pod *istio.Workload, o *Options) bool {
	if set.Counterpart == nil {
		return false
	}
	workloads := workloadsOf(set.Counterpart, pod)
	mayBeInside := func(w *istio.Workload) bool {
		return w.Gateway || !slices.Equal(clientModes(set.Counterpart, w, o), []istio.Mode{istio.NotInMesh})
	}
	return len(workloads) > 0 && !slices.ContainsFunc(workloads, mayBeInside)
}

// podOf returns a pod with the namespace and service account of identity. They
// are empty if the identity has another form.
func podOf(identity string) *istio.Workload {
	id, ok := istioname.ParsePrincipal(identity)
	if !ok {
		return &istio.Workload{}
	}
	return &istio.Workload{Namespace: id.Namespace, ServiceAccount: id.ServiceAccount}
}

func newClient(identity string, w *istio.Workload, mode istio.Mode) client {
	switch mode {
	case istio.HasSidecar:
		return client{
			condition:    clientModeConditions[mode],
			hasSidecar:   true,
			workload:     w,
			bypassReason: fmt.Sprintf("the pods of %s have sidecars, which bypass waypoints", identity),
		}
	case istio.NotInMesh:
		return client{
			condition:    clientModeConditions[mode],
			outsideMesh:  true,
			bypassReason: fmt.Sprintf("the pods of %s are not in the mesh, so their connections have no identity and bypass waypoints", identity),
		}
	}
	return client{condition: clientModeConditions[istio.Ambient]}
}

// clientModes returns the modes that the client w may have.
func clientModes(set *manifest.Set, w *istio.Workload, o *Options) []istio.Mode {
	if w.Mode == istio.ModeUnknown && o.AssumeEnforced {
		return []istio.Mode{istio.Ambient}
	}
	if w.Mode != istio.NotInMesh || !set.MayBeLabeledToo(w.Namespace) {
		return enrolledModes(set, w, o.DefaultPodMode)
	}

	// The option says how pods are enrolled, but not that these are.
	modes := []istio.Mode{istio.NotInMesh}
	isModeGiven := o.DefaultPodMode == istio.HasSidecar || o.DefaultPodMode == istio.Ambient
	for _, label := range []istio.Mode{istio.HasSidecar, istio.Ambient} {
		mode := set.PodTemplate(w).Mode(w.Labels, manifest.EnrollmentLabels(label))
		if (!isModeGiven || label == o.DefaultPodMode) && !slices.Contains(modes, mode) {
			modes = append(modes, mode)
		}
	}
	return modes
}

// enrolledModes returns the modes that w may have if its Namespace is missing or
// is labeled with kubectl, or else only w.Mode. podMode is the option
// DefaultPodMode.
func enrolledModes(set *manifest.Set, w *istio.Workload, podMode istio.Mode) []istio.Mode {
	_, hasNamespace := set.NamespaceWaypoint(w.Namespace)
	isOutside := w.Mode == istio.NotInMesh && w.Labels[mesh.LabelDataplaneMode] == ""
	mayBeLabeled := w.Mode == istio.NotInMesh && set.MayBeLabeled(w.Namespace)
	if w.Mode != istio.ModeUnknown && !mayBeLabeled && (hasNamespace || !isOutside) {
		return []istio.Mode{w.Mode}
	}
	with := func(mode istio.Mode) istio.Mode {
		return set.PodTemplate(w).Mode(w.Labels, manifest.EnrollmentLabels(mode))
	}
	switch {
	case podMode == istio.Ambient || podMode == istio.HasSidecar:
		return []istio.Mode{with(podMode)}
	case mayBeLabeled:
		return slices.Compact([]istio.Mode{with(istio.HasSidecar), istio.NotInMesh, with(istio.Ambient)})
	}
	return slices.Compact([]istio.Mode{with(istio.HasSidecar), with(istio.Ambient)})
}

// ClientIdentities returns the identities of the gateways and workloads in the
// input, sorted. Their requests may take other paths than an unknown client's.
func ClientIdentities(sets ...*manifest.Set) []string {
	var out []string
	for _, set := range sets {
		for i := range set.Mesh.Gateways {
			if g := &set.Mesh.Gateways[i]; !g.IsWaypoint() {
				out = append(out, set.Principal(g.Namespace, manifest.GatewayAccount(g)))
			}
		}
		for i := range set.Mesh.Workloads {
			if w := &set.Mesh.Workloads[i]; !manifest.BelongsToWaypoint(w.Labels) {
				out = append(out, set.Principal(w.Namespace, w.ServiceAccount))
			}
		}
		// The classic gateway is installed with Istio and is rarely in the input.
		if set.HasRewriteOnUndefinedGateway() {
			out = append(out, set.Principal(set.RootNamespace(), "istio-ingressgateway-service-account"))
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}
