package manifest

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/xdsmatch"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

// ChainRuntime is like [Set.WaypointRuntimeFor] for the proxy that c belongs to.
func (s *Set) ChainRuntime(c *FilterChain) *query.Waypoint {
	w := &query.Waypoint{Rewrite: c.prefixRewrite}
	applySettings(w, c.variables, s.trustDomainsOfDump())
	w.Called = c.calledService(w.KeepEscapedSlashes)
	w.ServesPod = strings.HasPrefix(c.Name, "direct-")
	// Sidecars and gateways run Envoy.
	mayBeWaypoint := c.ListenerName == "" || c.ListenerName == "main_internal" || strings.HasPrefix(c.Name, "inbound-vip|")
	switch {
	case c.UserAgent == "gowaypoint":
		w.Implementation = query.Gowaypoint
	case c.UserAgent == "envoy" || !mayBeWaypoint:
		w.Implementation = query.Envoy
	}
	return w
}

// trustDomainsOfDump returns the trust domains that a dump's HBONE port accepts.
func (s *Set) trustDomainsOfDump() []string {
	for i := range s.FilterChains {
		if domains := s.FilterChains[i].TrustDomains; domains != nil {
			return domains
		}
	}
	return s.acceptedTrustDomains()
}

// calledService returns the Service that c serves. The name of a chain lacks the namespace
// of a ServiceEntry, so that is taken from listed.
func (c *FilterChain) calledService(listed []proxysetting.Service) []proxysetting.Service {
	host := istioname.ClusterHost(c.Name)
	if name, namespace, ok := mesh.SplitServiceHost(host); ok {
		return []proxysetting.Service{{Namespace: namespace, Name: name}}
	}
	return slices.DeleteFunc(slices.Clone(listed), func(s proxysetting.Service) bool { return s.Name != host })
}

// A chainRoute is a route of a dump that matches requests by their path alone.
type chainRoute struct {
	prefix string
	// isExact and isSegments limit what may follow the prefix.
	isExact, isSegments bool
	// At most one of replacement and regex is set.
	replacement string
	regex       *xdsmatch.RegexRewrite
}

func (r chainRoute) rewritesPrefix() bool { return r.replacement != "" || r.regex != nil }

// readChainRoutes returns the routes in config, a RouteConfiguration, or nil if none rewrites
// a prefix. It omits the routes that have a regular expression or further conditions.
func readChainRoutes(config *documentNode) (all []chainRoute) {
	for _, host := range config.protoList("virtual_hosts") {
		for _, route := range host.protoList("routes") {
			match := route.memberValue("match")
			exact, segments := match.protoString("path"), match.protoString("path_separated_prefix")
			prefix := cmp.Or(match.protoString("prefix"), exact, segments)
			if prefix == "" || len(match.protoList("headers"))+len(match.protoList("query_parameters")) > 0 {
				continue
			}
			action := route.memberValue("route")
			all = append(all, chainRoute{
				prefix:      prefix,
				isExact:     exact != "",
				isSegments:  segments != "",
				replacement: action.protoString("prefix_rewrite"),
				regex:       readRegexRewrite(action.memberByProtoName("regex_rewrite")),
			})
		}
	}
	if !slices.ContainsFunc(all, chainRoute.rewritesPrefix) {
		return nil
	}
	return all
}

// readRegexRewrite returns the regex_rewrite n, or nil if it is absent or invalid.
func readRegexRewrite(n *documentNode) *xdsmatch.RegexRewrite {
	if n == nil {
		return nil
	}
	return xdsmatch.ParseRegexRewrite(n.memberValue("pattern").protoString("regex"), n.protoString("substitution"))
}

// prefixRewrite returns the change that the first matching route of c makes to path.
func (c *FilterChain) prefixRewrite(path string) authz.PrefixRewrite {
	path, _, _ = strings.Cut(path, "?")
	for _, r := range c.routes {
		rest, hasPrefix := strings.CutPrefix(path, r.prefix)
		mayFollow := rest == "" || (!r.isExact && (!r.isSegments || rest[0] == '/'))
		if !hasPrefix || !mayFollow {
			continue
		}
		if r.replacement == "" {
			return r.regex.Rewrite(path)
		}
		return xdsmatch.NewPrefixRewrite(r.prefix, r.replacement, rest)
	}
	return authz.PrefixRewrite{}
}
