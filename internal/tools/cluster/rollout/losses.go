package rollout

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/envoyfilter"
)

// This file compares what two waypoints have besides their policies: routes,
// settings, and access to the servers that they call.

// A move is the change of a destination's waypoint. Either waypoint may be the
// zero value.
type move struct {
	destination istio.Object
	from, to    waypointRef
}

// addLosses reports what the destinations that move lack in the state after.
func (c *comparison) addLosses(after objectSet) {
	if len(c.moves) == 0 {
		return
	}
	// The Gateways that the steps delete still have their identities here.
	all := maps.Clone(c.today)
	maps.Copy(all, after)
	if model, err := c.model(all, thisSide); err == nil {
		for _, m := range c.moves {
			c.addLossesOf(m, after, model)
		}
	}
}

func (c *comparison) addLossesOf(m move, after objectSet, model *manifest.Set) {
	old, _ := c.cluster.gateway(m.from)
	next := after.object(m.to.key())
	switch {
	case m.from == noWaypoint:
		for _, o := range c.cluster.rulesFor(m.destination) {
			addOnce(&c.Intended, "%s will apply to %s", describeObject(&o), m.destination)
		}
	case m.to == noWaypoint:
		for _, o := range c.cluster.rulesFor(m.destination) {
			c.addLoss(o.Kind != "DestinationRule" || o.originatesTLS(), describeObject(&o), m,
				"move "+m.destination.String()+" to another waypoint first, or delete "+describeObject(&o))
		}
	case old == nil || next == nil:
		addOnce(&c.NotChecked, "the settings of waypoints %s and %s, because a Gateway could not be read", m.from, m.to)
	default:
		c.noteProxyChange(old, next)
		c.compareProxySettings(m, old, next)
		c.comparePodSettings(m, old, next)
		c.compareAttachments(m, old, next)
		c.compareServerAccess(m, model.WaypointPrincipal(m.from.object()), model.WaypointPrincipal(m.to.object()))
	}
}

// addLoss records that the destination of m loses what.
func (c *comparison) addLoss(affectsResponses bool, what string, m move, fix string) {
	if !affectsResponses {
		addOnce(&c.Lost, "%s will no longer apply to %s", what, m.destination)
		return
	}
	addOnce(&c.Unsafe, "this change would stop applying %s to %s", what, m.destination)
	addOnce(&c.Fixes, "%s", fix)
}

// originatesTLS reports whether the DestinationRule o has TLS settings of its own,
// for any subset or port.
func (o *kubeObject) originatesTLS() bool {
	policies := []any{lookupPath(o.spec, "trafficPolicy")}
	for _, subset := range listAt(o.spec, "subsets") {
		policies = append(policies, lookupPath(subset, "trafficPolicy"))
	}
	originates := func(settings any) bool {
		mode := stringAt(settings, "tls", "mode")
		return mode == "SIMPLE" || mode == "MUTUAL"
	}
	return slices.ContainsFunc(policies, func(policy any) bool {
		return originates(policy) || slices.ContainsFunc(listAt(policy, "portLevelSettings"), originates)
	})
}

// providerNames returns the extension providers that the CUSTOM policy or the
// Telemetry o refers to.
func (o *kubeObject) providerNames() (names []string) {
	if name := stringAt(o.spec, "provider", "name"); name != "" {
		names = append(names, name)
	}
	for _, signal := range []string{"tracing", "metrics", "accessLogging"} {
		for _, settings := range listAt(o.spec, signal) {
			for _, provider := range listAt(settings, "providers") {
				names = append(names, stringAt(provider, "name"))
			}
		}
	}
	return names
}

// compareProxySettings reports the [Snapshot.proxySettings] and the Go filters of
// the Gateway old that next lacks.
func (c *comparison) compareProxySettings(m move, old, next *kubeObject) {
	had := c.cluster.in(m.from.namespace).proxySettings(old)
	n := c.cluster.in(m.to.namespace)
	has := n.proxySettings(next)
	isNew := n.findGateway(m.to.name) == nil
	if isNew && !old.isManualGateway() && m.from.namespace == m.to.namespace {
		// The new pods get the mesh's variables and the old Gateway's parameters.
		has = maps.Clone(had)
		maps.Copy(has, n.proxySettings(next))
	}
	if c.cluster.requestsEnvoy(next) && !c.cluster.requestsEnvoy(old) {
		maps.DeleteFunc(has, func(name, _ string) bool { return strings.HasPrefix(name, "GOWAYPOINT_") })
		for _, e := range c.cluster.extensionsFor(m) {
			if strings.Contains(e.specJSON(), goFilterURL) {
				c.addLoss(true, "the Go filter of "+describeObject(&e), m, "delete "+describeObject(&e)+", or run gowaypoint at "+m.to.String())
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(had)) {
		// Envoy ignores gowaypoint's variables, and the version has its own check.
		wasIgnored := strings.HasPrefix(name, "GOWAYPOINT_") && c.cluster.requestsEnvoy(old)
		isLost := has[name] != had[name]
		switch name {
		case proxysetting.KeepEscapedSlashes: // Envoy keeps them for every Service
			isLost = !c.cluster.requestsEnvoy(next) && losesEscapedSlashes(m.destination, had[name], has[name])
		case proxysetting.TrustedGateways: // Envoy trusts every caller, which noteProxyChange reports
			isLost = isLost && !c.cluster.requestsEnvoy(next)
		}
		if isLost && !wasIgnored && name != envoyfilter.PinVariable {
			c.addLoss(affectsResponses(name), "the setting "+name+" of waypoint "+m.from.String(), m,
				"give waypoint "+m.to.String()+" the same "+name+", for example in its annotation "+envoyfilter.PinAnnotation)
		}
	}
}

// losesEscapedSlashes reports whether the value had of [proxysetting.KeepEscapedSlashes] may
// list destination, and has does not. Any entry of its namespace may be a ServiceEntry's host.
func losesEscapedSlashes(destination istio.Object, had, has string) bool {
	before, _ := proxysetting.ParseServices(had)
	after, _ := proxysetting.ParseServices(has)
	return slices.ContainsFunc(before, func(s proxysetting.Service) bool {
		mayHaveName := s.Name == destination.Name || destination.Kind == "ServiceEntry"
		return s.Namespace == destination.Namespace && mayHaveName && !slices.Contains(after, s)
	})
}

// comparePodSettings reports the annotations, labels and parameters that the pods
// of the Gateway old have, and those of next lack.
func (c *comparison) comparePodSettings(m move, old, next *kubeObject) {
	wanted, kept := old.podSettings().PodAnnotations(), next.podSettings().PodAnnotations()
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		isOtherSetting := isProxySetting(name) && name != envoyfilter.PinAnnotation
		if isOtherSetting && kept[name] != wanted[name] && !old.isManualGateway() {
			addOnce(&c.Lost, "waypoint %s lacks the annotation %s=%s", m.to, name, wanted[name])
		}
	}
	for _, field := range []string{"labels", "annotations"} {
		entries := objectAt(old.Spec.Infrastructure, field)
		for _, name := range slices.Sorted(maps.Keys(entries)) {
			isForProxy := isProxySetting(name) || name == proxyImageAnnotation
			if !isForProxy && lookupPath(next.Spec.Infrastructure, field, name) != entries[name] {
				addOnce(&c.Lost, "waypoint %s lacks %s in its infrastructure.%s", m.to, name, field)
			}
		}
	}
	ref := stringAt(old.Spec.Infrastructure, "parametersRef", "name")
	isKept := m.from.namespace == m.to.namespace && ref == stringAt(next.Spec.Infrastructure, "parametersRef", "name")
	if ref != "" && !isKept {
		addOnce(&c.Lost, "waypoint %s lacks the pod settings in ConfigMap %s/%s", m.to, m.from.namespace, ref)
	}
}

// compareAttachments reports the resources that select the pods of the Gateway
// old, or name it as a parent, and that do not apply to next.
func (c *comparison) compareAttachments(m move, old, next *kubeObject) {
	n, sameNamespace := c.cluster.in(m.from.namespace), m.from.namespace == m.to.namespace
	for _, o := range slices.Concat(n.routing, n.trafficRules) {
		selector := o.podSelector()
		applies := func(g *kubeObject) bool {
			return (len(selector) > 0 && mesh.Selects(selector, g.podLabels())) ||
				o.hasParent(istio.Object{Kind: "Gateway", Namespace: g.namespace(), Name: g.Metadata.Name})
		}
		isKept := sameNamespace && applies(next)
		if o.Kind == "PeerAuthentication" || !applies(old) || isKept {
			continue
		}
		matters := true
		switch o.Kind {
		case "DestinationRule":
			matters = o.originatesTLS() || lookupPath(o.spec, "subsets") != nil
		case "ProxyConfig":
			variables := objectAt(o.spec, "environmentVariables")
			matters = slices.ContainsFunc(slices.Collect(maps.Keys(variables)), affectsResponses)
		}
		c.addLoss(matters, describeObject(&o), m, "create a copy of "+describeObject(&o)+" for waypoint "+m.to.String())
	}
}

// extensionsFor returns the policies and extensions that apply to the destination
// of m at its old waypoint.
func (sn *Snapshot) extensionsFor(m move) []kubeObject {
	return slices.DeleteFunc(sn.allPolicies(), func(o kubeObject) bool {
		onDestination := o.namespace() == m.destination.Namespace && o.targets(m.destination.Kind, m.destination.Name)
		return !onDestination && !sn.attachesToGateway(&o, m.from)
	})
}

// serviceHost matches the host name of a Service, and captures its name and
// namespace.
var serviceHost = lazyregexp.New(`([a-z][-a-z0-9]*)\.([a-z0-9][-a-z0-9]*)\.svc\b`)

// calledServers returns the Services that the old waypoint of m calls itself, such
// as authorization and rate limit servers, and a resource that makes it call each.
func (sn *Snapshot) calledServers(m move) map[istio.Object]kubeObject {
	providers := listAt(sn.meshConfig(nil), "extensionProviders")
	servers := map[istio.Object]kubeObject{}
	for _, o := range sn.extensionsFor(m) {
		// An EnvoyFilter or a plugin's configuration can name a host in any field.
		text := ""
		if o.Kind != "AuthorizationPolicy" && o.Kind != "RequestAuthentication" { // istiod fetches the keys
			text = o.specJSON()
		}
		for _, p := range providers {
			if !o.isDryRun() && slices.Contains(o.providerNames(), stringAt(p, "name")) {
				text += encodeJSON(p)
			}
		}
		for _, host := range serviceHost().FindAllStringSubmatch(text, -1) {
			// The mesh's telemetry does not outweigh a filter that calls the same server.
			server := istio.Object{Kind: "Service", Namespace: host[2], Name: host[1]}
			if _, known := servers[server]; !known || o.Kind != "Telemetry" {
				servers[server] = o
			}
		}
	}
	return servers
}

// compareServerAccess reports the servers whose pods admit the identity from, but
// not the identity to.
func (c *comparison) compareServerAccess(m move, from, to string) {
	servers := c.cluster.calledServers(m)
	for _, server := range slices.SortedFunc(maps.Keys(servers), func(a, b istio.Object) int {
		return strings.Compare(a.String(), b.String())
	}) {
		user := servers[server]
		n := c.cluster.readOther(server.Namespace)
		closed, err := c.cluster.admitsOnly(n, server, from, to)
		switch {
		case err != nil:
			addOnce(&c.NotChecked, "whether %s admits waypoint %s: %s", server, m.to, oneLine(err))
		case !closed:
			continue
		case user.Kind == "Telemetry":
			addOnce(&c.Lost, "%s will not receive the telemetry of waypoint %s, because its pods deny it", server, m.to)
		default:
			addOnce(&c.Unsafe, "the pods of %s, which waypoint %s calls for %s, would deny waypoint %s", server, m.from,
				describeObject(&user), m.to)
			c.addIdentityFix(n, server, from, to)
		}
	}
}

// admitsOnly reports whether the pods of a Service in the namespace n admit the
// identity a on a port on which they deny the identity b. A waypoint connects to
// such pods directly, even if their Service has a waypoint.
func (sn *Snapshot) admitsOnly(n *Snapshot, service istio.Object, a, b string) (bool, error) {
	if err := joinUnread(n.unread); err != nil {
		return false, err
	}
	s := sn.objects()
	maps.Copy(s, n.objects())
	set, err := sn.model(s.withoutWaypoints(), noWaypoint, otherSide)
	if err != nil {
		return false, err
	}
	evaluator := proxypath.Evaluator{Manifests: set}
	for _, port := range set.Ports(service) {
		options := proxypath.OptionsTo(set, service, true)
		options.Port = port.Number
		paths, err := evaluator.PossibleProxyPaths(options)
		if err != nil {
			return false, err
		}
		for _, path := range paths.Paths {
			for i := range path.Proxies {
				q := query.Query{IsTCPConnection: true, Port: port.Number, ClientIdentity: a, PrefersKnownPodIP: true}
				resultA, errA := evaluator.EvaluateAt(&path.Proxies[i], q)
				q.ClientIdentity = b
				resultB, errB := evaluator.EvaluateAt(&path.Proxies[i], q)
				if err := cmp.Or(errA, errB); err != nil {
					return false, err
				}
				if resultA.Decision() != proxypath.Deny && resultB.Decision() == proxypath.Deny {
					return true, nil
				}
			}
		}
	}
	return false, nil
}
