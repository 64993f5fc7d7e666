package rollout

import (
	"maps"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/mesh"
	"github.com/gowaypoint/gowaypoint/internal/cli/envoyfilter"
	"github.com/gowaypoint/gowaypoint/internal/cli/installation"
)

// A Snapshot is a snapshot of the resources in a namespace that affect its
// waypoints.
type Snapshot struct {
	Namespace      kubeObject
	Pods, Services []kubeObject
	// PodWaitTimeout limits each wait for a waypoint's pods. Zero means
	// DefaultTimeout.
	PodWaitTimeout time.Duration

	// entries are the ServiceEntries and WorkloadEntries, which can use a
	// waypoint as Services do.
	entries            []kubeObject
	gateways           []kubeObject
	policies           []kubeObject // AuthorizationPolicies and RequestAuthentications
	extensionResources []kubeObject // the other kinds that can target a Gateway
	routing            []kubeObject // routes and PeerAuthentications
	networkPolicies    []kubeObject
	unread             map[string]error // by kind
	// routesErr is not among unread, because routes follow a Service to any
	// waypoint and so need not stop a move.
	routesErr error

	// others are the namespaces that use a waypoint of this one, or whose
	// waypoints this one uses. users names the former, unless usersErr is set.
	others   []*Snapshot
	users    []string
	usersErr error
	// meshWide holds the objects of the root namespace, unless that is this one
	// or among others.
	meshWide    []kubeObject
	meshWideErr error

	istio installation.Istio
	// readEnvoyFilters reads the EnvoyFilters of this namespace and of the root
	// namespace.
	readEnvoyFilters func() (envoyfilter.Set, error)
	// getObject reads one object from the namespace. It is used to follow the
	// owner references of pods.
	getObject func(kind, name string) (*kubeObject, error)
}

// in returns the snapshot of the named namespace, or nil if it was not read.
func (f *Snapshot) in(name string) *Snapshot {
	for _, n := range append([]*Snapshot{f}, f.others...) {
		if n.namespaceName() == name {
			return n
		}
	}
	return nil
}

// withUsers returns f and the namespaces that refer to its waypoints.
func (f *Snapshot) withUsers() []*Snapshot {
	all := []*Snapshot{f}
	for _, name := range f.users {
		all = append(all, f.in(name))
	}
	return all
}

// gateway returns the Gateway w of any namespace, or nil if it was not found.
// The result missing is true if it is known not to exist.
func (f *Snapshot) gateway(w waypointRef) (g *kubeObject, missing bool) {
	n := f.in(w.namespace)
	if n == nil {
		return nil, false
	}
	g = n.findGateway(w.name)
	return g, g == nil && n.unread[gatewayKind] == nil
}

// addObjects stores each Kubernetes object in the field of f that holds objects
// of its kind, such as Pods or Services.
func (f *Snapshot) addObjects(objects []kubeObject) {
	lists := map[string]*[]kubeObject{
		"Pod": &f.Pods, "Service": &f.Services, "Gateway": &f.gateways, "ServiceEntry": &f.entries,
		"WorkloadEntry":       &f.entries,
		"AuthorizationPolicy": &f.policies, "RequestAuthentication": &f.policies, "NetworkPolicy": &f.networkPolicies,
		"HTTPRoute": &f.routing, "VirtualService": &f.routing, "PeerAuthentication": &f.routing,
	}
	for _, o := range objects {
		list := lists[o.Kind]
		if list == nil {
			list = &f.extensionResources
		}
		*list = append(*list, o)
	}
}

// namespace returns the namespace that o is in, or the name of o if it is a
// Namespace.
func (o *kubeObject) namespace() string {
	if o.Kind == "Namespace" {
		return o.Metadata.Name
	}
	return o.Metadata.Namespace
}

func (f *Snapshot) namespaceName() string { return f.Namespace.Metadata.Name }

// A waypointRef identifies a waypoint by namespace and name. The zero value
// means no waypoint.
type waypointRef struct{ namespace, name string }

func (p waypointRef) String() string { return p.namespace + "/" + p.name }

// waypointFromLabels reads a reference to a waypoint from the labels of the
// object o. label is the key for the waypoint's name, such as
// istio.io/use-waypoint. namespaceLabel is the key for its namespace, which
// defaults to the namespace of o.
//
// The result named is true if the name label is present. If that label has the
// value "none", named is true and p is the zero value.
func waypointFromLabels(o *kubeObject, label, namespaceLabel string) (p waypointRef, named bool) {
	_, named = o.Metadata.Labels[label]
	p.namespace, p.name = mesh.WaypointNamed(o.namespace(), o.Metadata.Labels, label, namespaceLabel)
	return p, named
}

// effectiveWaypoint returns the waypoint of a Service or pod: the one that its
// own label names, or else that of the namespace.
func (f *Snapshot) effectiveWaypoint(o *kubeObject) waypointRef {
	namespace, name := mesh.Waypoint(f.namespaceName(), o.Metadata.Labels, f.Namespace.Metadata.Labels)
	return waypointRef{namespace, name}
}

// namespaceWaypoint returns the waypoint that the namespace's label names.
// Objects without a waypoint label inherit it.
func (f *Snapshot) namespaceWaypoint() waypointRef {
	p, _ := waypointFromLabels(&f.Namespace, useWaypointLabel, waypointNamespaceLabel)
	return p
}

// findGateway returns the namespace's Gateway with the given name, or nil if it
// does not exist.
func (f *Snapshot) findGateway(name string) *kubeObject {
	for i := range f.gateways {
		if f.gateways[i].Metadata.Name == name {
			return &f.gateways[i]
		}
	}
	return nil
}

// waypointNames returns the names of the namespace's waypoint Gateways.
func (f *Snapshot) waypointNames() (names []string) {
	for i := range f.gateways {
		if f.gateways[i].Spec.GatewayClassName == waypointClass {
			names = append(names, f.gateways[i].Metadata.Name)
		}
	}
	return names
}

// serviceAccounts returns the sorted service accounts of the namespace's pods,
// excluding gateway pods.
func (f *Snapshot) serviceAccounts() []string {
	all := map[string]bool{}
	for i := range f.Pods {
		if p := &f.Pods[i]; p.Metadata.Labels[gatewayNameLabel] == "" {
			all[p.serviceAccount()] = true
		}
	}
	return slices.Sorted(maps.Keys(all))
}
