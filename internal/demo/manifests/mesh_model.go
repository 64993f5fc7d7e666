package manifests

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// TrustDomain is the trust domain of the demo's mesh, which is Istio's default.
const TrustDomain = "cluster.local"

// WaypointIP is the address of the waypoint's pod. It is outside the range of
// the other pods.
var WaypointIP = netip.MustParseAddr("10.245.0.1")

// A Mesh holds the resources that the manifests define. It is not modified
// after [Load] returns.
type Mesh struct {
	Waypoint Waypoint
	// Services are the Services that use the waypoint, sorted by namespace and
	// name.
	Services []*Service
	// ServicesWithoutWaypoint are the Services that do not use the demo's
	// waypoint. They receive requests only as the backend of a route.
	ServicesWithoutWaypoint []*Service
	Pods                    []*Pod
	ServiceAccounts         []ServiceAccount // all service accounts mentioned, sorted
	Policies                []istio.Policy
	// RequestAuthentications are the RequestAuthentications. Their keys are not
	// used, because the demo signs tokens with its own key.
	RequestAuthentications []istio.RequestAuthentication
	Routes                 []*Route // in order of precedence
	DestinationRules       []DestinationRule
	Plugins                []Plugin
	// Warnings has one line for each object that the demo skips in whole or in
	// part, or that is unlikely to work as intended.
	Warnings []string
	// FirstDuplicateResourceName is the first object that has two different
	// definitions, if any.
	FirstDuplicateResourceName string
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
	return "spiffe://" + TrustDomain + "/ns/" + a.Namespace + "/sa/" + a.Name
}

var accountPattern = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/[a-z0-9]([-.a-z0-9]{0,251}[a-z0-9])?$`)

// IsValid reports whether Kubernetes accepts the account's namespace and name.
func (a ServiceAccount) IsValid() bool { return accountPattern.MatchString(a.String()) }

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
}

// Host returns the Service's fully qualified host name.
func (s *Service) Host() string { return s.Name + "." + s.Namespace + ".svc." + TrustDomain }

// A Port is a TCP port of a Service.
type Port struct {
	Name     string
	Number   uint16
	Protocol Protocol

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

// A Protocol is the application protocol of a port. As in Istio's protocol
// selection, it is derived from the port's appProtocol or name.
type Protocol uint8

// These are the protocols that a port can have.
const (
	AutoDetectProtocol Protocol = iota // undeclared; detected from the first bytes
	TCP
	HTTP
	HTTP2 // includes gRPC
	TLS   // opaque to the waypoint
)

// A Pod is a pod of the demo, which acts as a backend or as a client.
type Pod struct {
	Namespace, Name   string
	IP                netip.Addr
	Labels            map[string]string
	ServiceAccount    ServiceAccount
	WorkloadName      string            // name of the Deployment, or of the pod
	OwnedByDeployment bool              // Workload names a Deployment
	NamedPorts        map[string]uint16 // container ports by name
	ContainerPorts    []uint16          // empty if none are declared
	// UsesHBONE is false if the pod is outside the mesh because of the label
	// istio.io/dataplane-mode: none.
	UsesHBONE bool

	ztunnelAuthzChain authz.Chain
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
		if p.Namespace == s.Namespace && len(s.Selector) > 0 && matchesSelector(s.Selector, p.Labels) {
			out = append(out, p)
		}
	}
	return out
}

// SelectPods returns the pods that have all the given labels.
func SelectPods(pods []*Pod, labels map[string]string) []*Pod {
	return slices.DeleteFunc(slices.Clone(pods), func(p *Pod) bool { return !matchesSelector(labels, p.Labels) })
}

func matchesSelector(selector, labels map[string]string) bool {
	for k, v := range selector {
		if labels[k] != v {
			return false
		}
	}
	return true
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

// RouteBackend returns the Service that a route names as a backend, or nil if
// it does not exist. A backend does not need to use the waypoint.
func (m *Mesh) RouteBackend(b Backend) *Service {
	for _, s := range slices.Concat(m.Services, m.ServicesWithoutWaypoint) {
		if s.Namespace == b.Namespace && s.Name == b.Name {
			return s
		}
	}
	return nil
}

// BackendsByPodIP converts byName, which maps a Service (<name> or
// <name>.<namespace>) to a backend address, into a map from the IP of each of
// the Service's pods to that address. It returns an error for an unknown
// Service.
func (m *Mesh) BackendsByPodIP(byName map[string]string) (map[netip.Addr]string, error) {
	out := map[netip.Addr]string{}
	for name, address := range byName {
		found := false
		for _, s := range m.Services {
			if name == s.Name || name == s.Name+"."+s.Namespace {
				found = true
				for _, p := range m.Endpoints(s) {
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
