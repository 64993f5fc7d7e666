package admin

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// A serviceStatus describes the endpoints, policies and routes of one
// Kubernetes Service in the JSON response of the /services admin endpoint. Its
// JSON names are part of the public interface.
type serviceStatus struct {
	Host string `json:"host"`
	// EndpointCount is the number of the Service's endpoints, and
	// HealthyEndpoints is the number that receive requests on all their ports. A
	// pod counts once, however many ports and subsets it serves.
	EndpointCount    int `json:"endpoints"`
	HealthyEndpoints int `json:"healthy"`
	// Ports lists the Service's ports, and HTTPPorts those that can carry HTTP. The
	// others carry only TCP.
	Ports     []uint16 `json:"ports,omitempty"`
	HTTPPorts []uint16 `json:"http_ports,omitempty"`
	// ConfigErrors lists the reasons why ports of the Service fail closed.
	ConfigErrors []string `json:"refused,omitempty"`
	// Skipped lists the reasons why extensions of the Service do not run.
	Skipped []string `json:"skipped,omitempty"`
	// The remaining fields are set only when a single Service is requested.
	// Policies lists the policies that apply to its requests, as
	// namespace/name.
	Policies        []string          `json:"policies,omitempty"`
	Routes          []string          `json:"routes,omitempty"`
	EndpointDetails []serviceEndpoint `json:"details,omitempty"`
	// Rules describes the routes, in the order in which they are matched.
	Rules []serviceRule `json:"rules,omitempty"`

	isHealthy map[endpointID]bool
}

// An endpointID identifies an endpoint across the clusters of a Service. The index tells
// apart the endpoints of one cluster that differ only in their ports.
type endpointID struct {
	addressWithoutPort string
	index              int
}

type serviceEndpoint struct {
	Cluster        string `json:"cluster"`
	Address        string `json:"address"`
	Workload       string `json:"workload,omitempty"` // NAME.NAMESPACE
	Pod            string `json:"pod,omitempty"`      // NAME.NAMESPACE
	Health         string `json:"health"`             // as in /clusters
	ActiveRequests uint64 `json:"active"`
	TotalRequests  uint64 `json:"requests"`
	FailedRequests uint64 `json:"errors"`
	// RemoteCluster is the endpoint's cluster, if it is not the proxy's. Gateway
	// reports whether Address is that of another network's east-west gateway.
	RemoteCluster string `json:"remote_cluster,omitempty"`
	Gateway       bool   `json:"gateway,omitempty"`
}

// serveServices serves /services. It lists all Services sorted by host, or with
// ?host= one Service with its details. It scans the whole active configuration.
func (s *Server) serveServices(w http.ResponseWriter, r *http.Request) {
	wantHost := r.URL.Query().Get("host")
	all := map[string]*serviceStatus{}
	of := func(name string) *serviceStatus { // nil if name belongs to no requested Service
		host := istioname.ClusterHost(name)
		if host == "" || (wantHost != "" && host != wantHost) {
			return nil
		}
		if all[host] == nil {
			all[host] = &serviceStatus{Host: host, isHealthy: map[endpointID]bool{}}
		}
		return all[host]
	}
	config := s.dataSources.CompiledConfig()
	for _, name := range slices.Sorted(maps.Keys(config.Clusters)) {
		// c is nil for a very new cluster.
		if v, c := of(name), s.dataSources.Clusters().Get(name); v != nil && c != nil {
			v.addEndpoints(c, wantHost != "", s.dataSources.Proxy)
		}
	}
	config.EachChain(func(c *compiled.Chain) {
		if v := of(c.Name); v != nil {
			v.addFilterChain(c, wantHost != "")
		}
	})
	for _, note := range s.dataSources.ConfigReport().Notes {
		if note.SkippedPlugin != "" {
			if v := of(note.Resource); v != nil {
				v.Skipped = append(v.Skipped, note.SkippedPlugin)
			}
		}
	}
	if wantHost != "" && len(all) == 0 {
		http.Error(w, "unknown service "+wantHost, http.StatusNotFound)
		return
	}
	out := []*serviceStatus{}
	for _, host := range slices.Sorted(maps.Keys(all)) {
		v := all[host]
		for _, list := range []*[]string{&v.ConfigErrors, &v.Skipped, &v.Policies, &v.Routes} {
			slices.Sort(*list)
			*list = slices.Compact(*list)
		}
		slices.Sort(v.Ports)
		slices.Sort(v.HTTPPorts)
		out = append(out, v)
	}
	writeJSONValue(w, out)
}

func (s *serviceStatus) addEndpoints(c *cluster.Cluster, details bool, proxy Proxy) {
	countByAddress := map[string]int{}
	for _, h := range c.Hosts() {
		health := healthFlags(h)
		address, _, _ := strings.CutLast(h.Endpoint().DisplayName, ":")
		s.countEndpoint(endpointID{address, countByAddress[address]}, health == healthyHostFlagText)
		countByAddress[address]++
		if details {
			e := h.Endpoint()
			pod := ""
			w := proxy.WorkloadOf(e)
			if w != nil && w.Name != "" {
				pod = w.Name + "." + w.Namespace
			}
			s.EndpointDetails = append(s.EndpointDetails, serviceEndpoint{
				Cluster:        c.Name,
				Address:        e.DisplayName,
				Workload:       workloadName(e.Workload),
				Pod:            pod,
				Health:         health,
				ActiveRequests: clampToUint64(h.InFlightCount()),
				TotalRequests:  h.Stats.RequestsTotal.Load(),
				FailedRequests: h.Stats.RequestsError.Load(),
				RemoteCluster:  w.RemoteCluster(),
				Gateway:        e.ViaNetworkGateway,
			})
		}
	}
}

// countEndpoint counts the endpoint id, as one of its clusters sees it.
func (s *serviceStatus) countEndpoint(id endpointID, isHealthy bool) {
	if _, isKnown := s.isHealthy[id]; !isKnown {
		s.isHealthy[id] = true
		s.EndpointCount++
		s.HealthyEndpoints++
	}
	if s.isHealthy[id] && !isHealthy {
		s.isHealthy[id] = false
		s.HealthyEndpoints--
	}
}

func (s *serviceStatus) addFilterChain(c *compiled.Chain, details bool) {
	if c.ConfigErr != nil {
		s.ConfigErrors = append(s.ConfigErrors, c.ConfigErr.Error())
	}
	s.addPort(c)
	if !details {
		return
	}
	for _, f := range c.NetworkFilters {
		s.addPolicies(f)
	}
	if c.HTTP == nil || c.HTTP.Routes == nil { // not HTTP, or the chain fails closed
		return
	}
	for _, f := range c.HTTP.Filters {
		s.addPolicies(f.HTTPFilter)
	}
	var rules []serviceRule
	for _, h := range c.HTTP.Routes.VirtualHosts {
		for _, r := range h.Routes {
			s.Routes = append(s.Routes, r.Name)
			rules = append(rules, newServiceRule(c.Name, r))
		}
	}
	s.Rules = appendUnique(s.Rules, rules) // a chain can serve several addresses
}

// addPort adds the port of c. A port whose protocol is detected has two chains.
func (s *serviceStatus) addPort(c *compiled.Chain) {
	name, _ := istioname.ParseCluster(c.Name)
	if name.Port == 0 {
		return
	}
	if !slices.Contains(s.Ports, name.Port) {
		s.Ports = append(s.Ports, name.Port)
	}
	// A chain that fails closed has only its name to go by.
	isHTTP := c.HTTP != nil || name.Protocol == "http"
	if isHTTP && !slices.Contains(s.HTTPPorts, name.Port) {
		s.HTTPPorts = append(s.HTTPPorts, name.Port)
	}
}

func (s *serviceStatus) addPolicies(of any) {
	if f, ok := of.(filter.PolicyHolder); ok {
		s.Policies = append(s.Policies, f.AuthzPolicyNames()...)
	}
}

// workloadName returns WORKLOAD.NAMESPACE from an endpoint's Istio metadata s,
// which has the form WORKLOAD;NAMESPACE;SERVICE;REVISION;CLUSTER.
func workloadName(s string) string {
	name, rest, _ := strings.Cut(s, ";")
	namespace, _, _ := strings.Cut(rest, ";")
	if name == "" || namespace == "" {
		return cmp.Or(name, namespace)
	}
	return name + "." + namespace
}
