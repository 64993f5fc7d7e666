package admin

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// service is an element of /services; its JSON names are an interface.
type service struct {
	Host string `json:"host"`
	// Endpoints are all of the service's, Healthy those that get requests. An endpoint that serves several ports counts for each.
	Endpoints int `json:"endpoints"`
	Healthy   int `json:"healthy"`
	// Refused is why nobody is served at one of its ports.
	Refused []string `json:"refused,omitempty"`
	// What follows is there for one service only. Policies are those that a request to it has to pass, as namespace/name.
	Policies []string          `json:"policies,omitempty"`
	Routes   []string          `json:"routes,omitempty"`
	Details  []serviceEndpoint `json:"details,omitempty"`
}

type serviceEndpoint struct {
	Cluster  string `json:"cluster"`
	Address  string `json:"address"`
	Workload string `json:"workload,omitempty"` // NAME.NAMESPACE
	Health   string `json:"health"`             // as in /clusters
	Active   uint64 `json:"active"`
	Requests uint64 `json:"requests"`
	Errors   uint64 `json:"errors"`
}

// servicesPage answers /services: all of them, by host name, or one with its details. It goes through the whole Program.
func (s *Server) servicesPage(w http.ResponseWriter, r *http.Request) {
	only := r.URL.Query().Get("host")
	all := map[string]*service{}
	of := func(name string) *service { // nil: it is of no service that is asked for
		host := name[strings.LastIndexByte(name, '|')+1:] // DIRECTION|PORT|SUBSET|HOST
		if host == name || host == "" || only != "" && host != only {
			return nil
		}
		if all[host] == nil {
			all[host] = &service{Host: host}
		}
		return all[host]
	}
	p := s.src.Program()
	for _, name := range slices.Sorted(maps.Keys(p.Clusters)) {
		if v, c := of(name), s.src.Clusters().Get(name); v != nil && c != nil { // without c it came a moment ago
			v.addEndpoints(c, only != "")
		}
	}
	p.EachChain(func(c *compiled.Chain) {
		if v := of(c.Name); v != nil {
			v.addChain(c, only != "")
		}
	})
	if only != "" && len(all) == 0 {
		http.Error(w, "unknown service "+only, http.StatusNotFound)
		return
	}
	out := []*service{}
	for _, host := range slices.Sorted(maps.Keys(all)) {
		v := all[host]
		for _, list := range []*[]string{&v.Refused, &v.Policies, &v.Routes} {
			slices.Sort(*list)
			*list = slices.Compact(*list)
		}
		out = append(out, v)
	}
	answerJSON(w, out)
}

func (v *service) addEndpoints(c *cluster.Cluster, details bool) {
	for _, h := range c.Hosts() {
		health := healthFlags(h)
		v.Endpoints++
		if health == healthy {
			v.Healthy++
		}
		if details {
			e := h.Endpoint()
			v.Details = append(v.Details, serviceEndpoint{
				Cluster: c.Name, Address: e.Display, Workload: workload(e.Workload), Health: health,
				Active: positive(h.Active()), Requests: h.Stats.RequestsTotal.Load(), Errors: h.Stats.RequestsError.Load(),
			})
		}
	}
}

func (v *service) addChain(c *compiled.Chain, details bool) {
	if c.Refused != nil {
		v.Refused = append(v.Refused, c.Refused.Error())
	}
	if !details {
		return
	}
	for _, f := range c.Network {
		v.addPolicies(f)
	}
	if c.HTTP == nil || c.HTTP.Routes == nil { // with neither routes nor filters, it refuses
		return
	}
	for _, f := range c.HTTP.Filters {
		v.addPolicies(f.HTTP)
	}
	for _, h := range c.HTTP.Routes.VirtualHosts {
		for _, r := range h.Routes {
			v.Routes = append(v.Routes, r.Name)
		}
	}
}

func (v *service) addPolicies(of any) {
	if f, ok := of.(filter.Enforcer); ok {
		v.Policies = append(v.Policies, f.Policies()...)
	}
}

// workload is the name in istio's metadata of an endpoint: WORKLOAD;NAMESPACE;SERVICE;REVISION;CLUSTER.
func workload(s string) string {
	name, rest, _ := strings.Cut(s, ";")
	namespace, _, _ := strings.Cut(rest, ";")
	if name == "" || namespace == "" {
		return cmp.Or(name, namespace)
	}
	return name + "." + namespace
}
