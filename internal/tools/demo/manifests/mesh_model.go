package manifests

import (
	"fmt"
	"net/netip"
	"slices"

	securityv1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// TrustDomain is the trust domain of the demo's mesh, which is Istio's default.
const TrustDomain = "cluster.local"

// rootNamespace is the namespace of mesh-wide configuration, by Istio's default.
const rootNamespace = "istio-system"

// WaypointIP is the address of the waypoint's pod. It is outside the range of
// the other pods.
var WaypointIP = netip.MustParseAddr("10.245.0.1")

// A Mesh holds the resources that the manifests define. It is not modified
// after [Load] returns.
type Mesh struct {
	Waypoint Waypoint
	// Settings holds those of the waypoint's variables that affect decisions, by name.
	Settings map[string]string
	// SettingMistakes describes the invalid entries, which Settings lacks.
	SettingMistakes []string
	// Services are the Services that use the waypoint, sorted by namespace and
	// name.
	Services []*Service
	// ServicesWithoutWaypoint are the Services that do not use the demo's
	// waypoint. They receive requests only as the backend of a route.
	ServicesWithoutWaypoint []*Service
	Pods                    []*Pod
	ServiceAccounts         []ServiceAccount // all service accounts mentioned, sorted
	Policies                []istio.Policy
	RequestAuthentications  []istio.RequestAuthentication
	Routes                  []*Route // oldest first
	Plugins                 []Plugin
	// Warnings has one line for each object that the demo skips in whole or in
	// part, or that is unlikely to work as intended.
	Warnings []string
	// FirstDuplicate is the first object that has two different definitions, if
	// any.
	FirstDuplicate string

	assumedWaypoint bool // the user's manifests define no waypoint
}

// A Waypoint identifies the waypoint's Gateway.
type Waypoint struct {
	Namespace, Name string
}

func (w Waypoint) String() string { return w.Namespace + "/" + w.Name }

// A ServiceAccount is a Kubernetes service account.
type ServiceAccount struct{ Namespace, Name string }

// Principal returns the SPIFFE identity of the account.
func (a ServiceAccount) Principal() string {
	return istioname.Principal{TrustDomain: TrustDomain, Namespace: a.Namespace, ServiceAccount: a.Name}.URI()
}

var accountPattern = lazyregexp.New(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/[a-z0-9]([-.a-z0-9]{0,251}[a-z0-9])?$`)

// IsValid reports whether Kubernetes accepts the account's namespace and name.
func (a ServiceAccount) IsValid() bool { return accountPattern().MatchString(a.String()) }

func (a ServiceAccount) String() string { return a.Namespace + "/" + a.Name }

// A Service is a Kubernetes Service with its assigned address.
type Service struct {
	Namespace, Name string
	VIP             netip.Addr
	Ports           []Port
	Selector        map[string]string
	// BuiltIn is true for a built-in Service that was added to the user's
	// manifests.
	BuiltIn bool
	// DeniesWaypoint is true if ztunnel denies the waypoint's connections to
	// any of the Service's pods.
	DeniesWaypoint bool

	rules []*destinationRule // those that the waypoint uses, oldest first
}

// Host returns the Service's fully qualified host name.
func (s *Service) Host() string { return mesh.ServiceHost(s.Namespace, s.Name) }

// A Port is a TCP port of a Service.
type Port struct {
	Name     string
	Number   uint16
	Protocol mesh.Protocol
	TLS      bool // clients use TLS, which is TCP to the waypoint
	GRPCWeb  bool // the waypoint translates gRPC-Web to gRPC

	targetPortNumber uint16
	targetPortName   string
}

// TargetPort returns the port of pod that the Service port p forwards to. It
// returns 0 if the target is a named port that pod does not have.
func (p *Port) TargetPort(pod *Pod) uint16 {
	switch {
	case p.targetPortName != "":
		return pod.NamedPorts[p.targetPortName]
	case p.targetPortNumber != 0:
		return p.targetPortNumber
	}
	return p.Number
}

// A Pod is a pod of the demo, which acts as a backend or as a client.
type Pod struct {
	// Generated is true for a client that only a policy names.
	Generated         bool
	Namespace, Name   string
	IP                netip.Addr
	Labels            map[string]string
	ServiceAccount    ServiceAccount
	WorkloadName      string // name of the Deployment, or of the pod
	OwnedByDeployment bool   // WorkloadName names a Deployment
	NamedPorts        map[string]uint16
	ContainerPorts    []uint16 // empty if none are declared
	// UsesHBONE is false if the pod is outside the mesh because of the label
	// istio.io/dataplane-mode: none.
	UsesHBONE bool

	ztunnelAuthzChain authz.Chain
	source            *manifestDocument // nil for a generated client
}

// CanonicalService returns the pod's canonical service and revision, which are
// derived from its labels as in Istio.
func (p *Pod) CanonicalService() (service, revision string) {
	return firstNonEmptyLabel(p.Labels, p.WorkloadName, "service.istio.io/canonical-name",
			"app.kubernetes.io/name", "app"),
		firstNonEmptyLabel(p.Labels, "latest", "service.istio.io/canonical-revision",
			"app.kubernetes.io/version", "version")
}

func firstNonEmptyLabel(labels map[string]string, fallback string, keys ...string) string {
	for _, k := range keys {
		if v := labels[k]; v != "" {
			return v
		}
	}
	return fallback
}

// Endpoints returns the pods that s selects.
func (m *Mesh) Endpoints(s *Service) []*Pod {
	var out []*Pod
	for _, p := range m.Pods {
		if p.Namespace == s.Namespace && len(s.Selector) > 0 && mesh.Selects(s.Selector, p.Labels) {
			out = append(out, p)
		}
	}
	return out
}

// SelectPods returns the pods that have all the given labels.
func SelectPods(pods []*Pod, labels map[string]string) []*Pod {
	return slices.DeleteFunc(slices.Clone(pods), func(p *Pod) bool { return !mesh.Selects(labels, p.Labels) })
}

// Service returns the named Service if it uses the waypoint, and nil otherwise.
func (m *Mesh) Service(namespace, name string) *Service {
	for _, s := range m.Services {
		if s.Namespace == namespace && s.Name == name {
			return s
		}
	}
	return nil
}

// ServiceForHost returns the Service with a fully qualified host name, or nil
// if there is none. The Service does not need to use the waypoint.
func (m *Mesh) ServiceForHost(host string) *Service {
	for _, s := range slices.Concat(m.Services, m.ServicesWithoutWaypoint) {
		if s.Host() == host {
			return s
		}
	}
	return nil
}

// Target returns the target of the policies and extensions that the waypoint
// applies to requests for services.
func (m *Mesh) Target(services ...*Service) *istio.Target {
	t := &istio.Target{
		Gateway:       istio.Object{Namespace: m.Waypoint.Namespace, Name: m.Waypoint.Name},
		RootNamespace: rootNamespace,
	}
	for _, s := range services {
		t.Objects = append(t.Objects, istio.Object{Kind: "Service", Namespace: s.Namespace, Name: s.Name})
	}
	return t
}

// JWTRules returns the rules of the RequestAuthentications that apply to s.
func (m *Mesh) JWTRules(s *Service) []*securityv1.JWTRule {
	var rules []*securityv1.JWTRule
	for _, a := range m.RequestAuthentications {
		if m.Target(s).IsSelectedBy(a.Namespace, a.Spec) {
			rules = append(rules, a.Spec.GetJwtRules()...)
		}
	}
	return rules
}

// BackendsByPodIP converts byName, which maps a Service (<name> or
// <name>.<namespace>) to a backend address, into a map from the IP of each of
// the Service's pods to that address. It returns an error if a Service is
// unknown or has no pods.
func (m *Mesh) BackendsByPodIP(byName map[string]string) (map[netip.Addr]string, error) {
	out := map[netip.Addr]string{}
	for name, address := range byName {
		found := false
		for _, s := range m.Services {
			if name == s.Name || name == s.Name+"."+s.Namespace {
				found = true
				pods := m.Endpoints(s)
				if len(pods) == 0 {
					return nil, fmt.Errorf("backend %s: Service %s/%s selects no pod for the backend to replace; add its Deployment to the manifests",
						name, s.Namespace, s.Name)
				}
				for _, p := range pods {
					out[p.IP] = address
				}
			}
		}
		if !found {
			return nil, fmt.Errorf("backend %s: no Service with this name uses the waypoint", name)
		}
	}
	return out, nil
}

// Port returns the Service's port with the given number, or nil if there is
// none.
func (s *Service) Port(number uint16) *Port {
	for i := range s.Ports {
		if s.Ports[i].Number == number {
			return &s.Ports[i]
		}
	}
	return nil
}
