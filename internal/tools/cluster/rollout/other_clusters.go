package rollout

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// A serviceScope is an entry of MeshConfig.serviceScopeConfigs.
type serviceScope struct {
	NamespaceSelector, ServicesSelector mesh.LabelSelector
	Scope                               string
}

// globalScopes returns the rules that make a Service global, which means that
// other clusters use its pods and it uses theirs.
func (sn *Snapshot) globalScopes() []serviceScope {
	var config struct{ ServiceScopeConfigs []serviceScope }
	sn.decodeMeshConfig(&config)
	if len(config.ServiceScopeConfigs) == 0 { // use the rule of Istio's ambient profile
		return []serviceScope{{ServicesSelector: mesh.LabelSelector{
			MatchLabels: map[string]string{"istio.io/global": "true"},
		}}}
	}
	return slices.DeleteFunc(config.ServiceScopeConfigs, func(s serviceScope) bool { return s.Scope != "GLOBAL" })
}

// globalLabels reports whether the Service s of sn is global, and returns its
// labels that make it so. s may be nil.
func (sn *Snapshot) globalLabels(scopes []serviceScope, s *kubeObject) (labels jsonObject, global bool) {
	for _, scope := range scopes {
		selectsService := s != nil && scope.ServicesSelector.Selects(s.Metadata.Labels)
		if !selectsService || !scope.NamespaceSelector.Selects(sn.Namespace.Metadata.Labels) {
			continue
		}
		keys := slices.Collect(maps.Keys(scope.ServicesSelector.MatchLabels))
		for _, e := range scope.ServicesSelector.MatchExpressions {
			keys = append(keys, e.Key)
		}
		labels = jsonObject{}
		for _, key := range keys {
			if value, ok := s.Metadata.Labels[key]; ok {
				labels[key] = value
			}
		}
		return labels, true
	}
	return nil, false
}

// waypointService returns the Service of the waypoint w, or nil if it is unknown.
func (sn *Snapshot) waypointService(w waypointRef) *kubeObject {
	n := sn.in(w.namespace)
	if n == nil {
		return nil
	}
	for i := range n.Services {
		if s := &n.Services[i]; s.Metadata.Name == w.name || s.Metadata.Labels[gatewayNameLabel] == w.name {
			return s
		}
	}
	return nil
}

// waypointsOf returns the waypoints that get connections to the Service with
// the given key in s.
func (sn *Snapshot) waypointsOf(s objectSet, key string) (all []waypointRef) {
	o := s.object(key)
	if o == nil {
		return nil
	}
	namespace := sn.in(o.namespace()).Namespace
	if changed := s.object(objectKey("Namespace", "", o.namespace())); changed != nil {
		namespace = *changed
	}
	canary, percent := sn.canaryOf(s, key)
	if w := waypointIn(&namespace, o); w.name != "" && percent < 100 {
		all = append(all, w)
	}
	if percent > 0 {
		all = append(all, canary)
	}
	return all
}

// A GlobalChange is the part of a plan that concerns other clusters. The
// commands read and change only one cluster, so they can only give advice.
type GlobalChange struct {
	waypoint waypointRef
	services []string // the global Services whose waypoints change, as NAME.NAMESPACE
	joins    bool     // one of them starts to use the waypoint
	leaves   bool     // one of them stops using it
	deletes  bool     // the Gateway is deleted
}

// PlanForOtherClusters finds the global Services whose waypoints the steps
// change. The steps act on the named waypoint. If it takes over from a waypoint
// that other clusters can fail over to, the returned steps also make it
// reachable from those clusters.
func (sn *Snapshot) PlanForOtherClusters(waypoint string, steps []KubectlStep) (GlobalChange, []KubectlStep) {
	c := GlobalChange{waypoint: waypointRef{sn.namespaceName(), waypoint}}
	before, after := sn.objects(), sn.objectsAfter(steps)
	c.deletes = after[c.waypoint.key()] == nil
	scopes, inherited := sn.globalScopes(), jsonObject{}
	for _, n := range sn.withUsers() {
		for i := range n.Services {
			s := &n.Services[i]
			if _, global := n.globalLabels(scopes, s); !global || s.isGatewayService() {
				continue
			}
			key := s.key()
			was, is := sn.waypointsOf(before, key), sn.waypointsOf(after, key)
			if slices.Equal(was, is) {
				continue
			}
			c.services = append(c.services, s.Metadata.Name+"."+s.Metadata.Namespace)
			used, uses := slices.Contains(was, c.waypoint), slices.Contains(is, c.waypoint)
			c.joins = c.joins || (uses && !used)
			c.leaves = c.leaves || (used && !uses)
			for _, old := range was {
				if owner := sn.in(old.namespace); uses && owner != nil {
					labels, _ := owner.globalLabels(scopes, sn.waypointService(old))
					maps.Copy(inherited, labels)
				}
			}
		}
	}
	own := sn.waypointService(c.waypoint)
	if _, global := sn.globalLabels(scopes, own); global || len(inherited) == 0 {
		return c, steps
	}
	if own == nil { // istiod creates it before the Gateway is programmed
		own = &kubeObject{Kind: "Service"}
		own.Metadata.Name = waypoint
		own.Metadata.Namespace = sn.namespaceName()
	}
	return c, slices.Insert(slices.Clone(steps), indexOfMove(steps, c.waypoint), labelStep(own, inherited))
}

// indexOfMove returns the index of the first step that edits a Service once the
// waypoint w is programmed. Earlier edits only prepare the move, and the Service
// of w may not exist until then.
func indexOfMove(steps []KubectlStep, w waypointRef) int {
	start := 1 + slices.IndexFunc(steps, func(s KubectlStep) bool { return s.programmed == w })
	editsService := func(s KubectlStep) bool { return s.patch != nil && s.patch.kind == "Service" }
	return start + max(slices.IndexFunc(steps[start:], editsService), 0)
}

// AddTo adds to e what the change means for other clusters. Unless prepared is
// true, a change that they must prepare for is unsafe. A rollback never is.
func (c *GlobalChange) AddTo(e *Effects, prepared bool) {
	if len(c.services) == 0 {
		return
	}
	subject := "global Service " + strings.Join(c.services, ", ")
	e.NotChecked = append(e.NotChecked, "the other clusters of "+subject+": only this cluster was checked")
	repeat := fmt.Sprintf("run the same command in every other cluster; "+
		"until all have the same waypoints, a client whose waypoint has no ready pod cannot fail over to waypoint %s", c.waypoint)
	var risk, preparation string
	switch {
	case c.joins:
		risk = fmt.Sprintf("the pods of %s in other clusters may deny waypoint %s, and failover between waypoints ends until they use it too",
			subject, c.waypoint)
		preparation = fmt.Sprintf("in every other cluster, "+
			"add the service account of waypoint %s to the AuthorizationPolicies that limit who may reach those pods; "+
			"this command without --yes prints the fixes for the cluster that it runs in", c.waypoint)
	case c.deletes && c.leaves:
		risk = fmt.Sprintf("clients of %s in other clusters may fail over to waypoint %s, and the pods there may admit only that waypoint", subject, c.waypoint)
		preparation = "in every other cluster, run this command without --yes and apply the fixes that it prints"
	}
	if risk == "" || prepared {
		e.Intended = append(e.Intended, "next, "+repeat)
		return
	}
	e.Unsafe = append(e.Unsafe, risk+"; only this cluster was checked")
	e.Fixes = append(e.Fixes, "1. "+preparation, "2. run this command with --other-clusters-prepared", "3. "+repeat)
}

// Qualify returns verdict, the result of [Snapshot.Run], with what the other
// clusters leave open.
func (c *GlobalChange) Qualify(verdict Verdict) Verdict {
	if len(c.services) > 0 && !verdict.isZero() {
		verdict.limit(partlyVerified, "pods and clients in other clusters were not verified")
	}
	return verdict
}
