package rollout

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/cli/envoyfilter"
	"github.com/gowaypoint/gowaypoint/internal/cli/installation"
	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
)

// A NamespaceSnapshot is a snapshot of the resources in a namespace that affect
// its waypoints.
type NamespaceSnapshot struct {
	Namespace      kubeObject
	Pods, Services []kubeObject
	// PodWaitTimeout limits each wait for a waypoint's pods. Zero means
	// DefaultTimeout.
	PodWaitTimeout time.Duration

	// serviceAndWorkloadEntries are the ServiceEntries and WorkloadEntries,
	// which can use a waypoint as Services do.
	serviceAndWorkloadEntries []kubeObject
	gateways                  []kubeObject
	// policies are the AuthorizationPolicies and RequestAuthentications of this
	// namespace and of Istio's root namespace.
	policies           []kubeObject
	extensionResources []kubeObject // objects of extensionKinds
	// waypointUsersInOtherNamespaces are the objects in other namespaces whose
	// labels name a waypoint of this namespace.
	waypointUsersInOtherNamespaces []kubeObject

	networkPolicies []kubeObject
	// extensionReadErrors are the errors from reading resources that could deny
	// requests at a waypoint.
	extensionReadErrors []string
	// otherNamespaceReadErrors are the errors from reading other namespaces.
	otherNamespaceReadErrors []string

	istio installation.Istio
	// readEnvoyFilters reads the EnvoyFilters of this namespace and of the root
	// namespace.
	readEnvoyFilters func() (envoyfilter.Set, error)
	// getObject reads one object from the namespace. It is used to follow the
	// owner references of pods.
	getObject func(kind, name string) (*kubeObject, error)
}

// kindsRequiringReadAccess are the resource kinds that must be readable for any
// command to work.
const kindsRequiringReadAccess = "pods,services,gateways.gateway.networking.k8s.io,authorizationpolicies.security.istio.io,requestauthentications.security.istio.io"

// ReadNamespace reads the resources of the namespace of a waypoint, along with
// the mesh-wide policies that may apply to it.
func ReadNamespace(ctx context.Context, k kubectl.Command, o installation.Options) (*NamespaceSnapshot, error) {
	namespace := o.Namespace
	f := &NamespaceSnapshot{getObject: func(kind, name string) (*kubeObject, error) {
		var o kubeObject
		return &o, k.Get(ctx, &o, kind, name, "-n", namespace)
	}}
	f.readEnvoyFilters = func() (envoyfilter.Set, error) { return envoyfilter.Read(ctx, k, &f.istio, namespace) }
	if err := k.Get(ctx, &f.Namespace, "namespace", namespace); err != nil {
		return nil, err
	}
	var all objectList
	if err := k.Get(ctx, &all, kindsRequiringReadAccess, "-n", namespace); err != nil {
		return nil, err
	}
	f.addObjects(all.Items)
	f.istio = *installation.Discover(ctx, k, o)
	if f.istio.MeshErr != nil {
		f.otherNamespaceReadErrors = append(f.otherNamespaceReadErrors, f.istio.MeshErr.Error())
	}
	var root objectList
	if err := k.Get(ctx, &root, "authorizationpolicies.security.istio.io,requestauthentications.security.istio.io",
		"-n", f.istio.RootNamespace); err != nil {
		f.otherNamespaceReadErrors = append(f.otherNamespaceReadErrors, err.Error())
	} else if namespace != f.istio.RootNamespace {
		f.addObjects(root.Items)
	}
	f.readExtensions(ctx, k, namespace)
	return f, nil
}

// addObjects stores each Kubernetes object in the field of f that holds objects
// of its kind, such as Pods or Services.
func (f *NamespaceSnapshot) addObjects(objects []kubeObject) {
	lists := map[string]*[]kubeObject{
		"Pod": &f.Pods, "Service": &f.Services, "Gateway": &f.gateways, "ServiceEntry": &f.serviceAndWorkloadEntries,
		"WorkloadEntry":       &f.serviceAndWorkloadEntries,
		"AuthorizationPolicy": &f.policies, "RequestAuthentication": &f.policies, "NetworkPolicy": &f.networkPolicies,
	}
	for _, o := range objects {
		list := lists[o.Kind]
		if list == nil {
			list = &f.extensionResources
		}
		*list = append(*list, o)
	}
}

// findWaypointUseInOtherNamespaces finds the Kubernetes objects in other
// namespaces that are labeled to use the given waypoint. They can use the
// waypoint only if its Gateway permits that.
func (f *NamespaceSnapshot) findWaypointUseInOtherNamespaces(ctx context.Context, k kubectl.Command, waypoint string) {
	for _, label := range []string{useWaypointLabel, canaryLabel} {
		var all objectList
		if err := k.Get(ctx, &all, "namespaces,services,serviceentries.networking.istio.io", "-A", "-l",
			label+"="+waypoint); err != nil {
			f.otherNamespaceReadErrors = append(f.otherNamespaceReadErrors, err.Error())
			return
		}
		for _, o := range all.Items {
			if o.namespace() != f.namespaceName() {
				f.waypointUsersInOtherNamespaces = append(f.waypointUsersInOtherNamespaces, o)
			}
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

func (f *NamespaceSnapshot) namespaceName() string { return f.Namespace.Metadata.Name }

// A waypointRef identifies a waypoint by namespace and name. The zero value
// means no waypoint.
type waypointRef struct{ namespace, name string }

func (p waypointRef) String() string { return p.namespace + "/" + p.name }

// waypointFromLabels reads a reference to a waypoint from the labels of the
// object o. The argument label is the key for the waypoint's name, such as
// istio.io/use-waypoint. The argument namespaceLabel is the key for its
// namespace, which defaults to the namespace of o.
//
// The result named is true if the name label is present. If that label has the
// value "none", named is true and p is the zero value.
func waypointFromLabels(o *kubeObject, label, namespaceLabel string) (p waypointRef, named bool) {
	name, named := o.Metadata.Labels[label]
	if name == "" || name == "none" {
		return waypointRef{}, named
	}
	return waypointRef{cmp.Or(o.Metadata.Labels[namespaceLabel], o.namespace()), name}, true
}

// effectiveWaypointOfObject returns the waypoint of a Service or pod: the one
// that its own label names, or else that of the namespace.
func (f *NamespaceSnapshot) effectiveWaypointOfObject(o *kubeObject) waypointRef {
	if p, named := waypointFromLabels(o, useWaypointLabel, waypointNamespaceLabel); named {
		return p
	}
	return f.namespaceWaypoint()
}

// namespaceWaypoint returns the waypoint that the namespace's label names.
// Objects without a waypoint label inherit it.
func (f *NamespaceSnapshot) namespaceWaypoint() waypointRef {
	p, _ := waypointFromLabels(&f.Namespace, useWaypointLabel, waypointNamespaceLabel)
	return p
}

// findGateway returns the namespace's Gateway with the given name, or nil if it
// does not exist.
func (f *NamespaceSnapshot) findGateway(name string) *kubeObject {
	for i := range f.gateways {
		if f.gateways[i].Metadata.Name == name {
			return &f.gateways[i]
		}
	}
	return nil
}

// waypointNames returns the names of the namespace's waypoint Gateways.
func (f *NamespaceSnapshot) waypointNames() (names []string) {
	for i := range f.gateways {
		if f.gateways[i].Spec.GatewayClassName == waypointClass {
			names = append(names, f.gateways[i].Metadata.Name)
		}
	}
	return names
}

// serviceAccounts returns the sorted service accounts of the namespace's pods,
// excluding gateway pods.
func (f *NamespaceSnapshot) serviceAccounts() []string {
	all := map[string]bool{}
	for i := range f.Pods {
		if p := &f.Pods[i]; p.Metadata.Labels[gatewayNameLabel] == "" {
			all[p.serviceAccount()] = true
		}
	}
	return slices.Sorted(maps.Keys(all))
}

// isUnknownKind reports whether err is kubectl's error for a resource kind that
// the cluster does not have. An Istio installation may lack some kinds.
func isUnknownKind(err error) bool {
	return strings.Contains(err.Error(), "the server doesn't have a resource type")
}
