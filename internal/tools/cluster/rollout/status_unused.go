package rollout

import (
	"bytes"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// This file finds configuration that istiod ignores without reporting it.

// checkShadowedAnnotations warns about the proxy settings of the Gateway g that
// do not reach its pods.
func (r *StatusReport) checkShadowedAnnotations(g *kubeObject) {
	copied := g.podSettings().PodAnnotations()
	for _, name := range slices.Sorted(maps.Keys(g.Metadata.Annotations)) {
		isSetting := isProxySetting(name) || strings.HasPrefix(name, "ambient.istio.io/")
		if isSetting && !g.isManualGateway() && copied[name] != g.Metadata.Annotations[name] {
			r.addCheck("gateway", Warning,
				"the Gateway's annotation "+name+" has no effect, because the pods get only spec.infrastructure.annotations",
				"Move it there, or move those annotations to the Gateway's metadata.")
		}
	}
}

// checkRouteParents warns about the routes whose parent Service does not exist.
func (c *policyChecker) checkRouteParents() {
	for _, n := range c.scope {
		for _, o := range slices.Concat(n.routing, n.trafficRules) {
			for _, ref := range listAt(o.spec, "parentRefs") {
				parent := o.parent(ref)
				home := c.cluster.in(parent.Namespace)
				knowsServices := home != nil && home.unread[serviceKind] == nil
				if parent.Kind == "Service" && knowsServices && c.cluster.findDestination(parent) == nil {
					c.report.addCheck("route", Warning, fmt.Sprintf("%s has the parent %s, which does not exist", c.report.describe(&o), parent),
						"Correct the route's parentRefs, or create the Service.")
				}
			}
		}
	}
}

// checkEnvoyFilterPatches warns about the EnvoyFilters for the waypoint of which
// no replica has any patch.
func (c *policyChecker) checkEnvoyFilterPatches(all []kubeObject) {
	for i := range all {
		o := &all[i]
		if o.Kind != "EnvoyFilter" || !c.cluster.attachesToGateway(o, c.report.waypoint()) {
			continue
		}
		var reasons []string
		for _, p := range c.proxies {
			for _, patch := range listAt(o.spec, "configPatches") {
				addOnce(&reasons, "%s", p.whyNotPatched(patch))
			}
		}
		if len(reasons) > 0 && !slices.Contains(reasons, "") {
			c.report.addCheck("policy", Warning, "no patch of "+c.report.describe(o)+" applies: "+strings.Join(reasons, "; "),
				"Correct the match of its patches, or delete it.")
		}
	}
}

// whyNotPatched returns why p lacks a patch of an EnvoyFilter, or "" if p may
// have it.
func (p *proxyStatus) whyNotPatched(patch any) string {
	expression := stringAt(patch, "match", "proxy", "proxyVersion")
	// istiod treats an invalid expression like an empty one.
	if pattern, err := regexp.Compile(expression); err == nil && p.istioVersion != "" && !pattern.MatchString(p.istioVersion) {
		return fmt.Sprintf("its proxyVersion is %s, and the waypoint reports version %s", expression, p.istioVersion)
	}
	if stringAt(patch, "match", "context") == "GATEWAY" {
		return "the context GATEWAY is for ingress and egress gateways"
	}
	name, operation := stringAt(patch, "patch", "value", "name"), stringAt(patch, "patch", "operation")
	adds := operation == "ADD" || operation == "REPLACE" || strings.HasPrefix(operation, "INSERT_")
	addsFilter := adds && name != "" && strings.HasSuffix(stringAt(patch, "applyTo"), "_FILTER")
	if dump := p.policies.listeners; addsFilter && dump != nil && !bytes.Contains(dump, []byte(name+`"`)) {
		return "the waypoint has no filter " + name
	}
	return ""
}
