package rollout

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/envoyfilter"
)

// A Snapshot holds the resources in a namespace that affect its waypoints. The
// one that [ReadNamespace] returns also stands for the cluster: only it has the
// Istio installation, the mesh-wide policies and the related namespaces.
type Snapshot struct {
	Namespace      kubeObject
	Pods, Services []kubeObject
	// PodWaitTimeout limits each wait for a waypoint's pods. Zero means
	// DefaultTimeout.
	PodWaitTimeout time.Duration
	// ByCommits is true if plans are meant for [Snapshot.NextCommit] rather than for
	// kubectl. They then need not survive a deployment of the present manifests.
	ByCommits bool

	// entries are the ServiceEntries and WorkloadEntries, which can use a
	// waypoint as Services do.
	entries            []kubeObject
	gateways           []kubeObject
	policies           []kubeObject // AuthorizationPolicies and RequestAuthentications
	extensionResources []kubeObject // the other kinds that can target a Gateway
	routing            []kubeObject // the routes that the model reads, and PeerAuthentications
	trafficRules       []kubeObject // other routes, DestinationRules and ProxyConfigs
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

	kubectl kubectl.Command // selects the cluster
	istio   installation.Istio
	// readEnvoyFilters reads the EnvoyFilters of this namespace and of the root
	// namespace.
	readEnvoyFilters func() (envoyfilter.Set, error)
	// readDefaultImage returns the image that a ConfigMap sets for all waypoints,
	// and that ConfigMap. The image is "" if there is none or it cannot be read.
	readDefaultImage func() (image, source string)
	// readProxies queries the admin ports of waypoint pods in this namespace, unless
	// it has done so for the same pods.
	readProxies func([]replicas.Pod) []*proxyStatus
	// readControllers reads the namespace's Deployments and similar objects.
	readControllers func() ([]kubeObject, map[string]error)
	// readRelease returns the deployed objects of the Helm release NAMESPACE/NAME.
	readRelease func(release string) ([]jsonObject, error)
	// readOther returns the snapshot of any namespace, and reads it if necessary.
	readOther func(namespace string) *Snapshot
	// getObject reads one object from the namespace. It is used to follow the
	// owner references of pods.
	getObject func(kind, name string) (*kubeObject, error)
}

// namespaces returns sn and the other namespaces that were read with it.
func (sn *Snapshot) namespaces() []*Snapshot { return append([]*Snapshot{sn}, sn.others...) }

// allPolicies returns the policies and extensions of all namespaces that were read.
func (sn *Snapshot) allPolicies() []kubeObject {
	all := slices.Clone(sn.meshWide)
	for _, n := range sn.namespaces() {
		all = slices.Concat(all, n.policies, n.extensionResources)
	}
	return all
}

// enrollable returns the objects of sn that can have a waypoint label.
func (sn *Snapshot) enrollable() []kubeObject {
	return slices.Concat([]kubeObject{sn.Namespace}, sn.Services, sn.entries, sn.Pods)
}

// in returns the snapshot of the named namespace, or nil if it was not read.
func (sn *Snapshot) in(name string) *Snapshot {
	for _, n := range sn.namespaces() {
		if n.namespaceName() == name {
			return n
		}
	}
	return nil
}

// withUsers returns sn and the namespaces that refer to its waypoints.
func (sn *Snapshot) withUsers() []*Snapshot {
	all := []*Snapshot{sn}
	for _, name := range sn.users {
		all = append(all, sn.in(name))
	}
	return all
}

// hasUnknownUsers reports whether namespaces that could not be searched may use
// the Gateway g, which may be nil.
func (sn *Snapshot) hasUnknownUsers(g *kubeObject) bool {
	return g != nil && g.isShared() && sn.usersErr != nil
}

// gateway returns the Gateway w of any namespace, or nil if it was not found.
// The result missing is true if it is known not to exist.
func (sn *Snapshot) gateway(w waypointRef) (g *kubeObject, missing bool) {
	n := sn.in(w.namespace)
	if n == nil {
		return nil, false
	}
	g = n.findGateway(w.name)
	return g, g == nil && n.unread[gatewayKind] == nil
}

// readError returns the error for the first of the kinds that could not be read.
func (sn *Snapshot) readError(kinds ...string) (err error) {
	for _, kind := range kinds {
		err = cmp.Or(err, sn.unread[kind])
	}
	return err
}

// addObjects stores each Kubernetes object in the field of sn that holds
// objects of its kind, such as Pods or Services.
func (sn *Snapshot) addObjects(objects []kubeObject) {
	for _, o := range objects {
		switch o.Kind {
		case "Pod":
			sn.Pods = append(sn.Pods, o)
		case "Service":
			sn.Services = append(sn.Services, o)
		case "Gateway":
			sn.gateways = append(sn.gateways, o)
		case "ServiceEntry", "WorkloadEntry":
			sn.entries = append(sn.entries, o)
		case "AuthorizationPolicy", "RequestAuthentication":
			sn.policies = append(sn.policies, o)
		case "NetworkPolicy":
			sn.networkPolicies = append(sn.networkPolicies, o)
		case "HTTPRoute", "VirtualService", "PeerAuthentication":
			sn.routing = append(sn.routing, o)
		case "GRPCRoute", "TCPRoute", "TLSRoute", "DestinationRule", "ProxyConfig":
			sn.trafficRules = append(sn.trafficRules, o)
		default:
			sn.extensionResources = append(sn.extensionResources, o)
		}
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

func (sn *Snapshot) namespaceName() string { return sn.Namespace.Metadata.Name }

// A waypointRef identifies a waypoint by namespace and name. The zero value
// means no waypoint.
type waypointRef struct{ namespace, name string }

func (r waypointRef) String() string { return r.namespace + "/" + r.name }

// key returns the key of the waypoint's Gateway in an [objectSet].
func (r waypointRef) key() string { return objectKey("Gateway", r.namespace, r.name) }

// object returns the waypoint's Gateway, as a model names it.
func (r waypointRef) object() istio.Object { return manifest.GatewayObject(r.namespace, r.name) }

// refTo returns the reference to a Gateway of a model.
func refTo(gateway istio.Object) waypointRef { return waypointRef{gateway.Namespace, gateway.Name} }

// noWaypoint is the zero value, for comparisons.
var noWaypoint waypointRef

// waypointFromLabels reads a reference to a waypoint from the labels of the
// object o. label is the key for the waypoint's name, such as
// istio.io/use-waypoint. namespaceLabel is the key for its namespace, which
// defaults to the namespace of o.
//
// The result named is true if the name label is present. If that label has the
// value "none", named is true and r is the zero value.
func waypointFromLabels(o *kubeObject, label, namespaceLabel string) (r waypointRef, named bool) {
	_, named = o.Metadata.Labels[label]
	r.namespace, r.name = mesh.WaypointNamed(o.namespace(), o.Metadata.Labels, label, namespaceLabel)
	return r, named
}

func (o *kubeObject) labeledWaypoint() (w waypointRef, named bool) {
	return waypointFromLabels(o, useWaypointLabel, waypointNamespaceLabel)
}

func (o *kubeObject) labeledCanary() (w waypointRef, named bool) {
	return waypointFromLabels(o, canaryLabel, canaryNamespaceLabel)
}

// effectiveWaypoint returns the waypoint of a Service or pod: the one that its
// own label names, or else that of the namespace.
func (sn *Snapshot) effectiveWaypoint(o *kubeObject) waypointRef { return waypointIn(&sn.Namespace, o) }

// waypointIn is like [Snapshot.effectiveWaypoint] for the given Namespace.
func waypointIn(namespace, o *kubeObject) (w waypointRef) {
	w.namespace, w.name = mesh.Waypoint(namespace.Metadata.Name, o.Metadata.Labels, namespace.Metadata.Labels)
	return w
}

// namespaceWaypoint returns the waypoint that the namespace's label names.
// Objects without a waypoint label inherit it.
func (sn *Snapshot) namespaceWaypoint() waypointRef {
	return sn.effectiveWaypoint(&sn.Namespace)
}

// findGateway returns the namespace's Gateway with the given name, or nil if it
// does not exist.
func (sn *Snapshot) findGateway(name string) *kubeObject {
	for i := range sn.gateways {
		if sn.gateways[i].Metadata.Name == name {
			return &sn.gateways[i]
		}
	}
	return nil
}

// hasGateway reports whether w is an existing Gateway of the namespace sn.
func (sn *Snapshot) hasGateway(w waypointRef) bool {
	return w.namespace == sn.namespaceName() && sn.findGateway(w.name) != nil
}

// waypointNames returns the names of the namespace's waypoint Gateways.
func (sn *Snapshot) waypointNames() (names []string) {
	for i := range sn.gateways {
		if sn.gateways[i].Spec.GatewayClassName == waypointClass {
			names = append(names, sn.gateways[i].Metadata.Name)
		}
	}
	return names
}

// serviceAccounts returns the sorted service accounts of the namespace's pods,
// excluding gateway pods.
func (sn *Snapshot) serviceAccounts() []string {
	all := map[string]bool{}
	for i := range sn.Pods {
		if p := &sn.Pods[i]; !p.isGatewayPod() {
			all[p.serviceAccount()] = true
		}
	}
	return slices.Sorted(maps.Keys(all))
}
