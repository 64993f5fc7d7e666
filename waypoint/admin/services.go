package admin

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/program"
)

// service is an element of /services; its JSON names are an interface.
type service struct {
	Host string `json:"host"`
	// Endpoints are all of the service's, Healthy those that get requests. An endpoint that serves several ports counts for each.
	Endpoints int `json:"endpoints"`
	Healthy   int `json:"healthy"`
	// Refused is why nobody is served at one of its ports.
	Refused []string `json:"refused,omitempty"`
	// What follows is there for one service only.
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

// servicesPage answers /services: all of them, by host name, or one with its details.
func (s *Server) servicesPage(w http.ResponseWriter, r *http.Request) {
	views, clusters := s.src.Program().Services(), s.src.Clusters().All()
	out := []service{}
	if host := r.URL.Query().Get("host"); host != "" {
		view := views[host]
		if view == nil {
			http.Error(w, "there is no service "+host, http.StatusNotFound)
			return
		}
		out = append(out, describe(view, clusters, true))
	} else {
		for _, host := range slices.Sorted(maps.Keys(views)) {
			out = append(out, describe(views[host], clusters, false))
		}
	}
	answerJSON(w, out)
}

func describe(v *program.ServiceView, clusters map[string]*cluster.Cluster, details bool) service {
	out := service{Host: v.Host, Refused: v.Refused}
	for _, name := range v.Clusters {
		c := clusters[name]
		if c == nil {
			continue // it came a moment ago
		}
		for _, h := range c.Hosts() {
			health := healthFlags(h)
			out.Endpoints++
			if health == healthy {
				out.Healthy++
			}
			if details {
				e := h.Endpoint()
				out.Details = append(out.Details, serviceEndpoint{
					Cluster: name, Address: e.Display, Workload: workload(e.Workload), Health: health,
					Active: positive(h.Active()), Requests: h.Stats.RequestsTotal.Load(), Errors: h.Stats.RequestsError.Load(),
				})
			}
		}
	}
	if details {
		out.Policies, out.Routes = v.Policies, v.Routes
	}
	return out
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
