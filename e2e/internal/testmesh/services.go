package testmesh

import (
	"net/netip"
	"slices"
	"strings"

	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
)

// A Service describes the routes and authorization policies of a service.
type Service struct {
	Protocol PortProtocol // HTTP or HTTP2
	// Routes are tried in order.
	Routes      []Route
	Deny, Allow []Rule
}

// RouteHeader is the request header that a [Route] sets to its name.
const RouteHeader = "x-route"

// A Route matches paths by Regex if that is set, and otherwise by Prefix.
type Route struct{ Name, Prefix, Regex string }

// A Rule is an AuthorizationPolicy with one rule. An empty list matches every
// request. A path that ends in "*" is a prefix.
type Rule struct {
	Name                       string
	Principals, Methods, Paths []string
}

// A ServiceSet generates the xDS resources for services that differ in their
// routes, policies and endpoints. Service i has the name [ServiceName] and the
// address [ServiceVIP]. A ServiceSet is not safe for concurrent use.
type ServiceSet struct {
	config    MultiServiceWaypointConfig
	templates []*ServiceXDSGenerator // one for each service
}

// NewServiceSet returns c.ServiceCount services, which repeat the given ones as
// often as necessary. It does not use c.PodAddr.
func NewServiceSet(c MultiServiceWaypointConfig, services []Service) (*ServiceSet, error) {
	s := &ServiceSet{config: c, templates: make([]*ServiceXDSGenerator, c.ServiceCount)}
	for i := range s.templates {
		if i >= len(services) {
			s.templates[i] = s.templates[i%len(services)]
		} else if err := s.Set(i, services[i]); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// Set replaces service i. It does not push the change.
func (s *ServiceSet) Set(i int, service Service) (err error) {
	c := s.config
	c.PortProtocol = service.Protocol
	c.EditResources = service.apply
	s.templates[i], err = c.Resources()
	return err
}

// Listener returns the listener main_internal, which holds the routes and
// policies of all services.
func (s *ServiceSet) Listener() (*discoveryv3.Resource, error) {
	return s.templates[0].listener(len(s.templates), func(i int) []byte { return s.templates[i].serializedFilterChain })
}

// Endpoints returns the load assignment that gives service i the pods, of which
// there must be at least one.
func (s *ServiceSet) Endpoints(i int, pods []netip.Addr) (resource *discoveryv3.Resource, err error) {
	var all []*endpointv3.LbEndpoint
	var assignment endpointv3.ClusterLoadAssignment
	for _, pod := range pods {
		if resource, err = s.templates[i].Endpoints(i, pod); err != nil {
			return nil, err
		}
		if err := resource.GetResource().UnmarshalTo(&assignment); err != nil {
			return nil, err
		}
		all = append(all, assignment.GetEndpoints()[0].GetLbEndpoints()...)
	}
	locality := assignment.GetEndpoints()[0]
	locality.LbEndpoints = all
	locality.LoadBalancingWeight.Value = uint32(len(all))
	resource.Resource.Value, err = marshalDeterministic(&assignment)
	return resource, err
}

// Serve starts a control plane that serves the services and the workloads. pods
// returns the endpoints of a service.
func (s *ServiceSet) Serve(pods func(service int) []netip.Addr, workloads []Workload) (*ControlPlane, error) {
	listener, err := s.Listener()
	if err != nil {
		return nil, err
	}
	all := slices.Concat(s.templates[0].sharedResources, workloadResources(workloads))
	all = append(all, listener)
	for i, template := range s.templates {
		endpoints, err := s.Endpoints(i, pods(i))
		if err != nil {
			return nil, err
		}
		all = append(all, template.Cluster(i), endpoints)
	}
	return startControlPlane(all)
}

// apply replaces the route and the policy of the template's service.
func (s Service) apply(r *XDSResources) {
	r.ForEachJSONObject(func(o jsonObject) {
		if o["name"] == "inbound|http|8080" {
			template := o["routes"].([]any)[0].(jsonObject)
			var routes []any
			for _, route := range s.Routes {
				routes = append(routes, route.toJSON(template))
			}
			o["routes"] = routes
		}
		if o["shadow_rules_stat_prefix"] == "istio_dry_run_allow_" {
			o["rules"] = rbacRules("ALLOW", s.Allow)
		}
	})
	const rbac = "envoy.filters.http.rbac"
	r.InsertHTTPFilter(rbac, jsonObject{"name": rbac, "typed_config": jsonObject{
		"@type":                    "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC",
		"rules":                    rbacRules("DENY", s.Deny),
		"shadow_rules_stat_prefix": "istio_dry_run_deny_",
	}})
}

func (r Route) toJSON(template jsonObject) jsonObject {
	match := jsonObject{"prefix": r.Prefix}
	if r.Regex != "" {
		match = jsonObject{"safe_regex": jsonObject{"regex": r.Regex}}
	}
	return jsonObject{
		"name":      r.Name,
		"match":     match,
		"route":     template["route"],
		"decorator": template["decorator"],
		"request_headers_to_add": []any{jsonObject{
			"header": jsonObject{"key": RouteHeader, "value": r.Name}, "append_action": "OVERWRITE_IF_EXISTS_OR_ADD",
		}},
	}
}

// rbacRules returns the rules in the shape that istiod generates: permissions
// and principals are each an AND of ORs.
func rbacRules(action string, rules []Rule) jsonObject {
	policies := jsonObject{}
	for _, rule := range rules {
		var methods, paths, principals, permissions []any
		for _, method := range rule.Methods {
			methods = append(methods, jsonObject{
				"header": jsonObject{"name": ":method", "string_match": jsonObject{"exact": method}},
			})
		}
		for _, path := range rule.Paths {
			match := jsonObject{"exact": path}
			if prefix, ok := strings.CutSuffix(path, "*"); ok {
				match = jsonObject{"prefix": prefix}
			}
			paths = append(paths, jsonObject{"url_path": jsonObject{"path": match}})
		}
		for _, principal := range rule.Principals {
			principals = append(principals, jsonObject{"filter_state": jsonObject{
				"key": "io.istio.peer_principal", "string_match": jsonObject{"exact": principal},
			}})
		}
		for _, anyOf := range [][]any{methods, paths} {
			if len(anyOf) > 0 {
				permissions = append(permissions, jsonObject{"or_rules": jsonObject{"rules": anyOf}})
			}
		}
		if len(permissions) == 0 {
			permissions = []any{jsonObject{"any": true}}
		}
		from := jsonObject{"any": true}
		if len(principals) > 0 {
			from = jsonObject{"or_ids": jsonObject{"ids": principals}}
		}
		policies["ns[default]-policy["+templateServiceName+"-"+rule.Name+"]-rule[0]"] = jsonObject{
			"permissions": []any{jsonObject{"and_rules": jsonObject{"rules": permissions}}},
			"principals":  []any{jsonObject{"and_ids": jsonObject{"ids": []any{from}}}},
		}
	}
	return jsonObject{"action": action, "policies": policies}
}
