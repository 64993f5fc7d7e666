package manifests

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// TrustDomain of the demo's mesh, Istio's default.
const TrustDomain = "cluster.local"

// WaypointIP is the address of the waypoint's pod. It is outside the range of
// the other pods.
var WaypointIP = netip.MustParseAddr("10.245.0.1")

// Mesh is what the manifests say. It is not changed after Load.
type Mesh struct {
	Waypoint Waypoint
	// Services that go through the waypoint, by namespace and name.
	Services []*Service
	// Direct are Services without a waypoint, which nothing of the demo leads to.
	DirectServices []*Service
	Pods           []*Pod
	Accounts       []Account // all that are mentioned, sorted
	Policies       []istio.Policy
	// Authentications are the RequestAuthentications. Their issuers have no keys here: the demo signs tokens itself.
	Authentications  []istio.RequestAuthentication
	Routes           []*Route
	DestinationRules []DestinationRule
	Plugins          []Plugin
	// Warnings has one line for each object that the demo skips in whole or in
	// part, or that is unlikely to work as intended.
	Warnings []string
	// Redefined is the first object that has two different definitions, if any.
	Redefined string
}

// Waypoint is the Gateway.
type Waypoint struct {
	Namespace, Name string
}

// Account is a service account.
type Account struct{ Namespace, Name string }

// Principal is the identity of an account.
func (a Account) Principal() string {
	return "spiffe://" + TrustDomain + "/ns/" + a.Namespace + "/sa/" + a.Name
}

var accountPattern = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/[a-z0-9]([-.a-z0-9]{0,251}[a-z0-9])?$`)

// IsValid reports whether Kubernetes accepts the account's namespace and name.
func (a Account) IsValid() bool { return accountPattern.MatchString(a.String()) }

func (a Account) String() string { return a.Namespace + "/" + a.Name }

// Service is a Service with its addresses.
type Service struct {
	Namespace, Name string
	VIP             netip.Addr
	Ports           []Port
	Selector        map[string]string
	// Demo says that it is one of the demo's own, which are there beside the user's.
	Demo bool
}

// Host is the service's name in the mesh.
func (s *Service) Host() string { return s.Name + "." + s.Namespace + ".svc." + TrustDomain }

// Port is a TCP port of a service.
type Port struct {
	Name     string
	Number   uint16
	Protocol Protocol

	targetNumber uint16
	targetName   string
}

// Target is the port of a pod that a service port leads to, 0 when the pod has none of that name.
func (p *Port) TargetPort(pod *Pod) uint16 {
	switch {
	case p.targetName != "":
		return pod.NamedPorts[p.targetName]
	case p.targetNumber != 0:
		return p.targetNumber
	}
	return p.Number
}

// Protocol says what a port speaks, by its appProtocol or its name (Istio's protocol selection).
type Protocol uint8

// What a port may speak.
const (
	Auto Protocol = iota // not declared: the waypoint looks at the first bytes
	TCP
	HTTP
	HTTP2 // gRPC included
	TLS   // of which the waypoint sees bytes alone
)

// Pod is one pod of the demo's destination node, or a client.
type Pod struct {
	Namespace, Name string
	IP              netip.Addr
	Labels          map[string]string
	Account         Account
	Workload        string            // name of the Deployment, or of the pod
	InDeployment    bool              // what Workload names
	NamedPorts      map[string]uint16 // container ports that have a name
	ContainerPorts  []uint16          // container ports; none: not declared
	HBONE           bool              // false: label istio.io/dataplane-mode: none

	ztunnelRules authz.Chain
}

// Canonical returns the canonical service and revision, as Istio reads them off labels.
func (p *Pod) Canonical() (service, revision string) {
	return firstLabel(p.Labels, p.Workload, "service.istio.io/canonical-name", "app.kubernetes.io/name", "app"),
		firstLabel(p.Labels, "latest", "service.istio.io/canonical-revision", "app.kubernetes.io/version", "version")
}

func firstLabel(labels map[string]string, fallback string, keys ...string) string {
	for _, k := range keys {
		if v := labels[k]; v != "" {
			return v
		}
	}
	return fallback
}

// Endpoints are the pods that a service selects.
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

// Service finds a service that goes through the waypoint; nil when there is none.
func (m *Mesh) Service(namespace, name string) *Service {
	for _, s := range m.Services {
		if s.Namespace == namespace && s.Name == name {
			return s
		}
	}
	return nil
}

// RouteBackend returns the Service that a route names as a backend, or nil if it
// does not exist. A backend does not need to use the waypoint.
func (m *Mesh) RouteBackend(b Backend) *Service {
	for _, s := range slices.Concat(m.Services, m.DirectServices) {
		if s.Namespace == b.Namespace && s.Name == b.Name {
			return s
		}
	}
	return nil
}

// Backends finds the pods of Services by name, <name> or <name>.<namespace>, and returns the addresses given for them by pod.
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

// Port finds a port by number; nil when there is none.
func (s *Service) Port(number uint16) *Port {
	for i := range s.Ports {
		if s.Ports[i].Number == number {
			return &s.Ports[i]
		}
	}
	return nil
}
