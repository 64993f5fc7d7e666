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
type Found struct {
	Namespace      object
	Pods, Services []object
	// Timeout limits each wait for a waypoint's pods. Zero means DefaultTimeout.
	Timeout time.Duration

	entries    []object // ServiceEntries and WorkloadEntries, which can name a waypoint as Services do
	gateways   []object
	policies   []object // AuthorizationPolicies and RequestAuthentications, those of Istio's own namespace too
	extensions []object // of extensionKinds
	elsewhere  []object // of other namespaces, which name a waypoint of this one

	networkPolicies []object
	unread          []string // why some of what may refuse requests is not here
	unseen          []string // why it is not known what other namespaces have

	// get reads the owner of a pod, or of an owner.
	get func(kind, name string) (*object, error)
}

// required are the kinds without which nothing can be said.
const required = "pods,services,gateways.gateway.networking.k8s.io,authorizationpolicies.security.istio.io,requestauthentications.security.istio.io"

// rootNamespace is where policies for all waypoints are, unless MeshConfig names another.
const rootNamespace = "istio-system"

// Find reads what a namespace has, and what may hold for its waypoints.
func Find(ctx context.Context, k kubectl.Command, namespace string) (*Found, error) {
	f := &Found{get: func(kind, name string) (*object, error) {
		var o object
		return &o, k.Get(ctx, &o, kind, name, "-n", namespace)
	}}
	if err := k.Get(ctx, &f.Namespace, "namespace", namespace); err != nil {
		return nil, err
	}
	var all list
	if err := k.Get(ctx, &all, required, "-n", namespace); err != nil {
		return nil, err
	}
	f.add(all.Items)
	var root list
	if err := k.Get(ctx, &root, "authorizationpolicies.security.istio.io,requestauthentications.security.istio.io", "-n", rootNamespace); err != nil {
		f.unseen = append(f.unseen, err.Error())
	} else if namespace != rootNamespace {
		f.add(root.Items)
	}
	f.readExtensions(ctx, k, namespace)
	return f, nil
}

// add puts objects where they belong.
func (f *Found) add(objects []object) {
	lists := map[string]*[]object{
		"Pod": &f.Pods, "Service": &f.Services, "Gateway": &f.gateways, "ServiceEntry": &f.entries, "WorkloadEntry": &f.entries,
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
func (f *Found) readOthers(ctx context.Context, k kubectl.Command, waypoint string) {
	for _, label := range []string{useWaypoint, useCanary} {
		var all list
		if err := k.Get(ctx, &all, "namespaces,services,serviceentries.networking.istio.io", "-A", "-l", label+"="+waypoint); err != nil {
			f.unseen = append(f.unseen, err.Error())
			return
		}
		for _, o := range all.Items {
			if o.in() != f.name() {
				f.elsewhere = append(f.elsewhere, o)
			}
		}
	}
}

// in is the namespace that an object is in, or that it is.
func (o *object) in() string {
	if o.Kind == "Namespace" {
		return o.Metadata.Name
	}
	return o.Metadata.Namespace
}

func (f *Found) name() string { return f.Namespace.Metadata.Name }

// place is a waypoint by namespace and name; the zero value is none.
type place struct{ namespace, name string }

func (p place) String() string { return p.namespace + "/" + p.name }

// led is the waypoint that an object's labels name for itself; named is false if they name none, not even "none".
func led(o *object, label, namespaceLabel string) (p place, named bool) {
	name, named := o.Metadata.Labels[label]
	if name == "" || name == "none" {
		return place{}, named
	}
	return place{cmp.Or(o.Metadata.Labels[namespaceLabel], o.in()), name}, true
}

// waypointOf is the waypoint of a Service or pod: its own, or that of the namespace.
func (f *Found) waypointOf(o *object) place {
	if p, named := led(o, useWaypoint, useNamespace); named {
		return p
	}
	return f.inherited()
}

// inherited is the waypoint of whoever names none.
func (f *Found) inherited() place {
	p, _ := led(&f.Namespace, useWaypoint, useNamespace)
	return p
}

// gateway finds one of the namespace; nil if it is not there.
func (f *Found) gateway(name string) *object {
	for i := range f.gateways {
		if f.gateways[i].Metadata.Name == name {
			return &f.gateways[i]
		}
	}
	return nil
}

// waypoints are the names of the namespace's waypoints.
func (f *Found) waypoints() (names []string) {
	for i := range f.gateways {
		if f.gateways[i].Spec.GatewayClassName == waypointClass {
			names = append(names, f.gateways[i].Metadata.Name)
		}
	}
	return names
}

// accounts are the service accounts that pods run as, apart from waypoints.
func (f *Found) accounts() []string {
	all := map[string]bool{}
	for i := range f.Pods {
		if p := &f.Pods[i]; p.Metadata.Labels[gatewayName] == "" {
			all[p.account()] = true
		}
	}
	return slices.Sorted(maps.Keys(all))
}

// missing tells whether kubectl has said that the cluster does not know a kind: an Istio can be without some.
func missing(err error) bool {
	return strings.Contains(err.Error(), "the server doesn't have a resource type")
}
