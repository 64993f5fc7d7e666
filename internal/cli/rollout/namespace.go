package rollout

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
)

// Found is what a namespace has.
type NamespaceState struct {
	Namespace      kubeObject
	Pods, Services []kubeObject
	// Timeout limits each wait for a waypoint's pods. Zero means DefaultTimeout.
	Timeout time.Duration

	meshEntries   []kubeObject // ServiceEntries and WorkloadEntries, which can name a waypoint as Services do
	gateways      []kubeObject
	policies      []kubeObject // AuthorizationPolicies and RequestAuthentications, those of Istio's own namespace too
	extensions    []kubeObject // of extensionKinds
	externalUsers []kubeObject // of other namespaces, which name a waypoint of this one

	networkPolicies      []kubeObject
	extensionErrors      []string // why some of what may refuse requests is not here
	crossNamespaceErrors []string // why it is not known what other namespaces have

	// get reads the owner of a pod, or of an owner.
	getObject func(kind, name string) (*kubeObject, error)
}

// required are the kinds without which nothing can be said.
const requiredKinds = "pods,services,gateways.gateway.networking.k8s.io,authorizationpolicies.security.istio.io,requestauthentications.security.istio.io"

// rootNamespace is where policies for all waypoints are, unless MeshConfig names another.
const rootNamespace = "istio-system"

// Find reads what a namespace has, and what may hold for its waypoints.
func ReadNamespace(ctx context.Context, k kubectl.Command, namespace string) (*NamespaceState, error) {
	f := &NamespaceState{getObject: func(kind, name string) (*kubeObject, error) {
		var o kubeObject
		return &o, k.Get(ctx, &o, kind, name, "-n", namespace)
	}}
	if err := k.Get(ctx, &f.Namespace, "namespace", namespace); err != nil {
		return nil, err
	}
	var all objectList
	if err := k.Get(ctx, &all, requiredKinds, "-n", namespace); err != nil {
		return nil, err
	}
	f.addObjects(all.Items)
	var root objectList
	if err := k.Get(ctx, &root, "authorizationpolicies.security.istio.io,requestauthentications.security.istio.io",
		"-n", rootNamespace); err != nil {
		f.crossNamespaceErrors = append(f.crossNamespaceErrors, err.Error())
	} else if namespace != rootNamespace {
		f.addObjects(root.Items)
	}
	f.readExtensions(ctx, k, namespace)
	return f, nil
}

// add puts objects where they belong.
func (f *NamespaceState) addObjects(objects []kubeObject) {
	lists := map[string]*[]kubeObject{
		"Pod": &f.Pods, "Service": &f.Services, "Gateway": &f.gateways, "ServiceEntry": &f.meshEntries,
		"WorkloadEntry":       &f.meshEntries,
		"AuthorizationPolicy": &f.policies, "RequestAuthentication": &f.policies, "NetworkPolicy": &f.networkPolicies,
	}
	for _, o := range objects {
		list := lists[o.Kind]
		if list == nil {
			list = &f.extensions
		}
		*list = append(*list, o)
	}
}

// readOthers finds what other namespaces send to a waypoint of this one. Only a Gateway that lets them can be used so.
func (f *NamespaceState) readExternalUsers(ctx context.Context, k kubectl.Command, waypoint string) {
	for _, label := range []string{useWaypointLabel, canaryLabel} {
		var all objectList
		if err := k.Get(ctx, &all, "namespaces,services,serviceentries.networking.istio.io", "-A", "-l",
			label+"="+waypoint); err != nil {
			f.crossNamespaceErrors = append(f.crossNamespaceErrors, err.Error())
			return
		}
		for _, o := range all.Items {
			if o.namespace() != f.namespaceName() {
				f.externalUsers = append(f.externalUsers, o)
			}
		}
	}
}

// in is the namespace that an object is in, or that it is.
func (o *kubeObject) namespace() string {
	if o.Kind == "Namespace" {
		return o.Metadata.Name
	}
	return o.Metadata.Namespace
}

func (f *NamespaceState) namespaceName() string { return f.Namespace.Metadata.Name }

// place is a waypoint by namespace and name; the zero value is none.
type waypointRef struct{ namespace, name string }

func (p waypointRef) String() string { return p.namespace + "/" + p.name }

// led is the waypoint that an object's labels name for itself; named is false if they name none, not even "none".
func labeledWaypoint(o *kubeObject, label, namespaceLabel string) (p waypointRef, named bool) {
	name, named := o.Metadata.Labels[label]
	if name == "" || name == "none" {
		return waypointRef{}, named
	}
	return waypointRef{cmp.Or(o.Metadata.Labels[namespaceLabel], o.namespace()), name}, true
}

// waypointOf is the waypoint of a Service or pod: its own, or that of the namespace.
func (f *NamespaceState) waypointOf(o *kubeObject) waypointRef {
	if p, named := labeledWaypoint(o, useWaypointLabel, waypointNamespaceLabel); named {
		return p
	}
	return f.namespaceWaypoint()
}

// inherited is the waypoint of whoever names none.
func (f *NamespaceState) namespaceWaypoint() waypointRef {
	p, _ := labeledWaypoint(&f.Namespace, useWaypointLabel, waypointNamespaceLabel)
	return p
}

// gateway finds one of the namespace; nil if it is not there.
func (f *NamespaceState) findGateway(name string) *kubeObject {
	for i := range f.gateways {
		if f.gateways[i].Metadata.Name == name {
			return &f.gateways[i]
		}
	}
	return nil
}

// waypoints are the names of the namespace's waypoints.
func (f *NamespaceState) waypointNames() (names []string) {
	for i := range f.gateways {
		if f.gateways[i].Spec.GatewayClassName == waypointClass {
			names = append(names, f.gateways[i].Metadata.Name)
		}
	}
	return names
}

// accounts are the service accounts that pods run as, apart from waypoints.
func (f *NamespaceState) serviceAccounts() []string {
	all := map[string]bool{}
	for i := range f.Pods {
		if p := &f.Pods[i]; p.Metadata.Labels[gatewayNameLabel] == "" {
			all[p.serviceAccount()] = true
		}
	}
	return slices.Sorted(maps.Keys(all))
}

// missing tells whether kubectl has said that the cluster does not know a kind: an Istio can be without some.
func isUnknownKind(err error) bool {
	return strings.Contains(err.Error(), "the server doesn't have a resource type")
}
