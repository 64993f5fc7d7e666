package config

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
)

// This file lists the mistakes behind each [UnappliedResource], and says what they
// mean for clients.

// These are the values of [problems.Mistake.Effect].
const (
	effectRouteHeld      = "The route's requests are held at their last valid configuration, but will get 500 after a restart"
	effectHeld           = "Requests are held at their last valid configuration, but will get 500 after a restart"
	effectHeldThenSkip   = "Requests are held at their last valid configuration, but will skip the plugin after a restart"
	effectPluginKept     = "The plugin's previous version still runs, but requests will skip the plugin after a restart"
	effectPluginTooLarge = "The plugin's previous version still runs, and a restart frees its memory for the new one"
	effectPluginCrowded  = "Requests get 500, and a restart helps only if an earlier version of the plugin holds the memory"
	effectPluginSkipped  = "Requests skip the plugin, and a restart will not change that"
	effectRewriteSkipped = "The route's requests are handled without the rewrite, and a restart will not change that"
	effectClusterKept    = "Requests use the last valid upstream settings, but will fail after a restart"
	effectRouteFails     = "The route's requests get 500, and a restart will not change that"
	effectRequestsFail   = "Requests get 500, and a restart will not change that"
	effectTrafficFails   = "Requests and connections fail, and a restart will not change that"
)

// maxReportedMistakes limits the mistakes of one part. The others appear once
// those are corrected.
const maxReportedMistakes = 5

// explain returns the distinct mistakes, with the given effect and their remedy.
func explain(effect string, mistakes ...problems.Mistake) (explained []problems.Mistake) {
	for _, m := range mistakes {
		m.Effect = effect
		m.Action = strings.TrimSpace(remedy(&m) + " " + m.Action)
		if len(explained) < maxReportedMistakes && !slices.Contains(explained, m) {
			explained = append(explained, m)
		}
	}
	return explained
}

func remedy(m *problems.Mistake) string {
	switch {
	case m.Effect == effectPluginTooLarge, m.Effect == effectPluginCrowded:
		return "Raise the waypoint's memory limit. If it runs no other Wasm plugin, restarting it is enough."
	case m.Unsupported:
		return "Remove the setting, or replace it with a supported one."
	}
	return "Correct or revert the change."
}

// affectedHosts returns [problems.Problem.Services] for the named filter chain or
// cluster. Any Service's routes and filters can use an outbound cluster.
func affectedHosts(name string) []string {
	if strings.HasPrefix(name, "direct-") {
		return []string{problems.PodIPs}
	}
	if c, _ := istioname.ParseCluster(name); c.Direction == istioname.InboundVIP && c.Host != "" {
		return []string{c.Host}
	}
	return nil
}

// findInvalidRoutes describes each route that Envoy would reject in the serialized
// filter chain raw. One invalid match keeps all routes from compiling, so the
// compiled chain cannot tell.
func (co *compilation) findInvalidRoutes(raw []byte) (mistakes []problems.Mistake) {
	fc, _ := decodeChain(raw) // nil after an error
	for _, host := range decodeHCM(fc).GetRouteConfig().GetVirtualHosts() {
		for _, r := range host.GetRoutes() {
			if err := co.checkRoute(r); err != nil {
				invalid := &route.Route{Name: r.GetName(), Metadata: r.GetMetadata()}
				mistakes = append(mistakes, routeMistake(invalid, err))
			}
		}
	}
	return mistakes
}

// mistakesInRoutes describes the routes of cfg that fail closed and for which
// include returns true. cfg may be nil.
func mistakesInRoutes(cfg *route.Config, include func(*route.Route) bool) (mistakes []problems.Mistake) {
	if cfg == nil {
		return nil
	}
	for _, host := range cfg.VirtualHosts {
		for _, r := range host.Routes {
			if r.ConfigErr != nil && include(r) {
				mistakes = append(mistakes, failedRouteMistakes(r)...)
			}
		}
	}
	return mistakes
}

// explainFailure returns the mistakes for which the whole part fails closed.
func (s *compileStatus) explainFailure() []problems.Mistake {
	if s.cluster != nil {
		return explain(effectTrafficFails, s.clusterMistake(s.configErr))
	}
	ch := s.chain
	if ch == nil {
		return nil
	}
	mistakes := slices.Clone(ch.invalidRoutes)
	lacksMemory := false
	for _, x := range ch.invalidExtensions {
		if !x.failsOpen() && !x.version.disabled {
			mistakes = append(mistakes, x.mistake())
			lacksMemory = x.needsMemoryInUse()
		}
	}
	if ch.hasOtherErrors || len(mistakes) == 0 {
		mistakes = []problems.Mistake{ch.otherMistake(s.configErr)}
	} else if lacksMemory && len(mistakes) == 1 {
		// After a failed download, the retired version keeps its memory.
		return explain(effectPluginCrowded, mistakes...)
	}
	if ch.runtimeChain.HTTP == nil {
		return explain(effectTrafficFails, mistakes...)
	}
	return explain(effectRequestsFail, mistakes...)
}

// explainFailingRoutes returns the mistakes for which single routes of ch fail.
func (ch *compiledChain) explainFailingRoutes() []problems.Mistake {
	h := ch.runtimeChain.HTTP
	if h == nil {
		return nil
	}
	fails := func(r *route.Route) bool { return !h.HeldRoutes[r] }
	return explain(effectRouteFails, mistakesInRoutes(cmp.Or(h.Routes, ch.faultyRoutes), fails)...)
}

// explainHeldRoutes returns the mistakes in the routes of ch, which has a hold.
func (ch *compiledChain) explainHeldRoutes() []problems.Mistake {
	if len(ch.invalidRoutes) > 0 {
		return explain(effectHeld, ch.invalidRoutes...)
	}
	if ch.hasInvalidRouteConfig {
		return explain(effectHeld, newMistake(envoyFilterSource, ch.hold.routeErr))
	}
	isHeld := func(r *route.Route) bool {
		return ch.runtimeChain.HTTP.HeldRoutes[r] || (ch.holdsAllRequests() && r.Mistakes() != nil)
	}
	return explain(effectRouteHeld, mistakesInRoutes(ch.faultyRoutes, isHeld)...)
}

func (x invalidExtension) mistake() problems.Mistake {
	m := extensionMistake(x.version.name, x.cause())
	if _, isMissing := errors.AsType[*filter.ModuleError](x.cause()); isMissing {
		m.Action = "If the plugin is correct, check that its module and its pull secret are available."
	}
	return m
}

// staleEffect returns the effect of x, whose earlier version runs in the chain ch.
func (x invalidExtension) staleEffect(ch *compiledChain) string {
	switch {
	case x.needsMemoryInUse():
		return effectPluginTooLarge
	case !x.failsOpen():
		return effectHeld
	case ch.holdsAllRequests():
		return effectHeldThenSkip
	}
	return effectPluginKept
}

// explainSkippedPlugin returns the mistake behind n, a note about a plugin that
// ch skips.
func (ch *compiledChain) explainSkippedPlugin(n *Note) problems.Mistake {
	for _, x := range ch.invalidExtensions {
		if strings.Contains(n.SkippedPlugin, x.cause().Error()) {
			return explain(effectPluginSkipped, x.mistake())[0]
		}
	}
	return problems.Mistake{}
}

// explainSkippedRewrite returns the mistake behind a warning from compiling rc, if
// that is about an invalid rewrite.
func explainSkippedRewrite(rc *routev3.RouteConfiguration, warning string) problems.Mistake {
	detail, isSkipped := strings.CutSuffix(warning, configwarning.RewriteSkipped)
	if !isSkipped {
		return problems.Mistake{}
	}
	for i, host := range rc.GetVirtualHosts() {
		for j, r := range host.GetRoutes() {
			path := fmt.Sprintf("virtual_hosts[%d].routes[%d].", i, j)
			if inRoute, ok := strings.CutPrefix(detail, path); ok {
				invalid := &route.Route{Name: r.GetName(), Metadata: r.GetMetadata()}
				return explain(effectRewriteSkipped, routeMistake(invalid, errors.New(inRoute)))[0]
			}
		}
	}
	return problems.Mistake{}
}

// isRepeatedIn reports whether n is about one of the mistakes of parts.
func (n *Note) isRepeatedIn(parts []UnappliedResource) bool {
	for i := range parts {
		for _, m := range parts[i].Mistakes {
			if strings.Contains(withoutEnvoyNames(n.Text), m.Detail) {
				return true
			}
		}
	}
	return false
}

func (s *compileStatus) clusterMistake(err error) problems.Mistake {
	host := cmp.Or(istioname.ClusterHost(s.resourceName), s.resourceName)
	return clusterMistake(host, s.cluster.Metadata, err)
}

// ExplainRejection sets the mistakes and the Services of u, a whole resource that
// a [Validator] has rejected.
func (u *UnappliedResource) ExplainRejection() {
	var m problems.Mistake
	effect := effectTrafficFails
	switch host := istioname.ClusterHost(u.Name); {
	case u.TypeURL == TypeCluster && host != "":
		m = clusterMistake(host, nil, errors.New(u.Reason))
		u.Services = affectedHosts(u.Name)
	case u.TypeURL == TypeExtension:
		m = extensionMistake(u.Name, errors.New(u.Reason))
	default:
		return
	}
	if u.ServesLastGood && u.TypeURL == TypeCluster {
		effect = effectClusterKept
	} else if u.ServesLastGood {
		effect = effectHeld
	}
	u.Mistakes = explain(effect, m)
}
