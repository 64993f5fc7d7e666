package admin

import (
	"strconv"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
)

// A serviceRule describes one route rule of a Service in /services.
type serviceRule struct {
	Name string `json:"name"`
	Port string `json:"port"`
	// Source is the VirtualService or HTTPRoute, if the rule comes from one.
	Source string `json:"source,omitempty"`
	// Matches lists the conditions that a request must meet.
	Matches  []string      `json:"matches,omitempty"`
	Backends []ruleBackend `json:"backends,omitempty"`
	// Action describes a rule that has no fixed backends.
	Action string `json:"action,omitempty"`
}

type ruleBackend struct {
	Host   string `json:"host"`
	Port   string `json:"port,omitempty"`
	Subset string `json:"subset,omitempty"`
	// Percent is the backend's share of the rule's requests.
	Percent float64 `json:"percent"`
}

// newServiceRule describes the rule r of the named filter chain.
func newServiceRule(chain string, r *route.Route) serviceRule {
	rule := serviceRule{Name: r.Name, Port: parseBackend(chain).Port, Matches: r.Match.Describe()}
	if source := diagnosis.RouteSource(r); source.Name != "" {
		rule.Source = source.String()
	}
	switch {
	case r.ConfigErr != nil:
		rule.Action = "fails closed: " + r.ConfigErr.Error()
	case r.Redirect != nil:
		rule.Action = "redirects with status " + strconv.Itoa(r.Redirect.Status)
	case r.Direct != nil:
		rule.Action = "responds with status " + strconv.Itoa(r.Direct.Status)
	case r.Forward.ClusterHeader != "":
		rule.Action = "forwards to the cluster in header " + r.Forward.ClusterHeader
	default:
		for i := range r.Forward.Clusters {
			c := &r.Forward.Clusters[i]
			backend := parseBackend(c.Name)
			backend.Percent = 100
			if len(r.Forward.Clusters) > 1 {
				backend.Percent = 100 * float64(c.Weight) / float64(max(r.Forward.TotalWeight, 1))
			}
			rule.Backends = append(rule.Backends, backend)
		}
	}
	return rule
}

// parseBackend parses a cluster name. A name that istiod would not generate
// becomes the host.
func parseBackend(name string) ruleBackend {
	c, ok := istioname.ParseCluster(name)
	if !ok {
		return ruleBackend{Host: name}
	}
	b := ruleBackend{Host: c.Host, Subset: c.Subset}
	if c.Port != 0 {
		b.Port = strconv.Itoa(int(c.Port))
	}
	return b
}
