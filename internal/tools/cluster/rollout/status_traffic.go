package rollout

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/verdict"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// This file checks that the labels send traffic to the waypoint.

const waypointBoundCondition = "istio.io/WaypointBound"

// checkTrafficUsesWaypoint checks every waypoint label in the report's scope,
// and returns the pods behind the waypoint.
func (r *StatusReport) checkTrafficUsesWaypoint(cluster *Snapshot) (backends []*kubeObject) {
	g, _ := cluster.gateway(r.waypoint())
	var isUsed, mayBeUsed, isNamespaceLabeled bool
	for _, n := range r.scope(cluster) {
		if err := joinUnread(n.unread); err != nil {
			r.addNotChecked("binding", "some resources of namespace "+n.namespaceName(), err)
		}
		if n.readError(ownNamespaceKind, serviceKind, serviceEntryKind, workloadEntryKind) != nil {
			mayBeUsed = true
		}
		c := labelChecker{report: r, cluster: cluster, namespace: n, gateway: g}
		backends = append(backends, c.check()...)
		isUsed = isUsed || c.isUsed
		isNamespaceLabeled = isNamespaceLabeled || n.namespaceWaypoint() == r.waypoint()
	}
	if cluster.hasUnknownUsers(g) && r.Namespace == cluster.namespaceName() {
		r.addNotChecked("binding", "other namespaces that use the waypoint", cluster.usersErr)
		mayBeUsed = true
	}
	// A plan may leave a waypoint unused, since that is how one is retired.
	if isUsed || mayBeUsed || r.isPrediction {
		return backends
	}
	// checkAccounts decides whether it matters that the account has left.
	isHandled := func(o *kubeObject) bool { return g.takes(o.trafficType()) }
	hasStrays := slices.ContainsFunc(cluster.straysOf(r.waypoint()), isHandled)
	switch {
	case hasStrays && len(cluster.unread) == 0:
		r.addCheck("binding", Warning, "no Service or pod uses the waypoint", "Delete it, or send it traffic. "+enrollmentCautions)
	case isNamespaceLabeled:
		r.addCheck("binding", Warning, "a namespace is labeled to use the waypoint, but nothing in it does",
			"Deploy a Service, or remove the "+useWaypointLabel+" labels that override the namespace's. "+enrollmentCautions)
	default:
		r.addCheck("binding", Failed, "no Service or pod uses the waypoint",
			"Add the label "+useWaypointLabel+"="+r.Gateway+" to the namespace, a Service or a pod. "+enrollmentCautions)
	}
	return backends
}

// A labelChecker checks the waypoint labels in one namespace.
type labelChecker struct {
	report    *StatusReport
	cluster   *Snapshot
	namespace *Snapshot
	gateway   *kubeObject // of the report's waypoint; nil if it could not be read

	isUsed   bool          // something in the namespace is meant to use the waypoint
	services []*kubeObject // that are meant to use it
	rejected []string      // workloads that are labeled to use it, and that it does not accept
}

// check adds the checks for the namespace, and returns its pods behind the waypoint.
func (c *labelChecker) check() (backends []*kubeObject) {
	r, n := c.report, c.namespace
	c.checkTargets()
	for _, o := range slices.Concat(n.Services, n.entries) {
		if o.Kind != "WorkloadEntry" {
			c.checkService(&o)
		} else if c.checkWorkload(&o, describeObject(&o)) {
			r.addPassedCheck("binding", r.describe(&o)+" uses the waypoint")
		}
	}
	var clients []*kubeObject
	direct := 0
	for i := range n.Pods {
		p := &n.Pods[i]
		isRunning := p.Status.Phase == "Running" && p.isLive()
		switch {
		case !isRunning || p.isGatewayPod():
			continue
		case c.checkWorkload(p, p.Metadata.Name):
			backends = append(backends, p)
			direct++
		case slices.ContainsFunc(c.services, func(s *kubeObject) bool { return s.selectsPod(p) }):
			backends = append(backends, p)
		default:
			clients = append(clients, p)
		}
	}
	if len(c.rejected) > 0 {
		r.addCheck("binding", Failed, "the waypoint does not accept pods that are labeled to use it: "+abbreviateNames(c.rejected),
			"Check the Gateway's "+waypointForLabel+" label and allowedRoutes. "+findingid.EnrollmentCaution)
	}
	if direct > 0 {
		r.addPassedCheck("binding", fmt.Sprintf("pods that use the waypoint for traffic to their IPs: %d", direct))
	}
	if n.unread[ownNamespaceKind] == nil && !r.isPrediction {
		r.checkAmbientEnrollment(n, backends, clients)
	}
	return backends
}

// checkWorkload reports whether the traffic to the IP of the pod or WorkloadEntry
// o uses the waypoint. If it should but does not, name is added to c.rejected.
func (c *labelChecker) checkWorkload(o *kubeObject, name string) bool {
	if c.gateway == nil || c.namespace.effectiveWaypoint(o) != c.report.waypoint() {
		return false
	}
	takesPods := c.gateway.takes("workload")
	if takesPods && c.gateway.allows(&c.namespace.Namespace) {
		c.isUsed = true
		return true
	}
	// A namespace's label for a waypoint for Services is not meant for its pods.
	if _, hasOwnLabel := o.labeledWaypoint(); hasOwnLabel || takesPods {
		c.rejected = append(c.rejected, name)
	}
	return false
}

// checkService checks the Service or ServiceEntry o.
func (c *labelChecker) checkService(o *kubeObject) {
	g := c.gateway
	_, hasOwnLabel := o.labeledWaypoint()
	namesWaypoint := c.namespace.effectiveWaypoint(o) == c.report.waypoint()
	resolvesToPods := o.isHeadless() && o.Spec.Selector != nil
	ignoresServices := g != nil && !g.takes("service")
	switch {
	case o.isGatewayService(), o.Spec.Type == "ExternalName":
		return // Istio binds neither.
	case namesWaypoint && resolvesToPods:
		if g == nil || !g.takes("workload") {
			c.addBypass(o, "is headless", c.headlessHint())
		}
	case namesWaypoint && !hasOwnLabel && ignoresServices:
		c.addBypass(o, "needs a waypoint for Services", "Label the waypoint "+waypointForLabel+
			"=all, or the Service "+useWaypointLabel+"=none. "+findingid.EnrollmentCaution+" "+findingid.TrafficTypeCaution)
	case c.checkBinding(o):
		c.services = append(c.services, o)
		c.isUsed = true
	}
}

// headlessHint returns the advice for a headless Service that bypasses the waypoint.
func (c *labelChecker) headlessHint() string {
	w := c.report.waypoint()
	if accounts := c.namespace.accountsOf(w); len(accounts) > 0 && !c.gateway.isManualGateway() {
		return c.report.repairHint(c.namespace, "Run", w, accounts[0], "all", nil)
	}
	return verdict.HeadlessHint
}

// addBypass reports that requests to the Service s bypass the waypoint in spite
// of its label. That is a failure if it evades a policy of the waypoint and no
// other Service leads to the same pods through it.
func (c *labelChecker) addBypass(s *kubeObject, reason, hint string) {
	r, result := c.report, Warning
	enforced := slices.DeleteFunc(slices.Clone(c.cluster.in(r.Namespace).policies), func(p kubeObject) bool {
		return !p.targetsGateway(r.Gateway) || p.isDryRun()
	})
	if len(enforced) > 0 && !c.namespace.hasOrdinaryCounterpart(s) && c.mayEvade(s, enforced) {
		result = Failed
	}
	r.addCheck("binding", result, r.describe(s)+" "+reason+", so its requests bypass the waypoint", hint)
	r.identifyLastCheck(failureID{problem: outsideWaypoint, object: s.destination()})
}

// mayEvade reports whether the Service s, which bypasses the waypoint, may allow a
// request that one of the enforced policies would deny. It returns true in doubt.
func (c *labelChecker) mayEvade(s *kubeObject, enforced []kubeObject) bool {
	if !s.isHeadless() {
		return true
	}
	set, err := c.cluster.model(c.cluster.objects(), c.report.waypoint(), thisSide)
	if err != nil {
		return true
	}
	var policies []*istio.Policy
	for _, o := range enforced {
		if p := set.Policy(o.namespace(), o.Metadata.Name); p != nil && o.Kind == "AuthorizationPolicy" {
			policies = append(policies, &p.Policy)
		} else if o.Kind == "AuthorizationPolicy" || verdict.MayServeHTTP(set, s.destination()) {
			return true
		}
	}
	waypoint := manifest.GatewayObject(c.report.Namespace, c.report.Gateway)
	isBypassed, err := verdict.IsBypassedByHeadless(set, s.destination(), waypoint, policies...)
	return isBypassed || err != nil
}

// hasOrdinaryCounterpart reports whether s is headless, and an ordinary Service
// has the same selector.
func (sn *Snapshot) hasOrdinaryCounterpart(s *kubeObject) bool {
	return s.isHeadless() && slices.ContainsFunc(sn.Services, func(o kubeObject) bool {
		return !o.isHeadless() && reflect.DeepEqual(o.Spec.Selector, s.Spec.Selector)
	})
}

// checkTargets reports the labels that name something other than a waypoint.
// Istio then sends the traffic straight to the pods.
func (c *labelChecker) checkTargets() {
	n := c.namespace
	reportedForPod := map[waypointRef]bool{} // the pods come last, and one stands for all
	check := func(o *kubeObject, label string, w waypointRef, result CheckResult) {
		problem := c.whyUnusable(w, o)
		if problem == "" || reportedForPod[w] {
			return
		}
		reportedForPod[w] = o.Kind == "Pod"
		c.report.addCheck("binding", result,
			fmt.Sprintf("%s is labeled to use waypoint %s, which %s", c.report.describe(o), w, problem),
			"Correct or remove the label "+label+", or create the waypoint. "+enrollmentCautions)
	}
	for _, o := range n.enrollable() {
		primary, _ := o.labeledWaypoint()
		check(&o, useWaypointLabel, primary, Failed)
		canary, _ := o.labeledCanary()
		check(&o, canaryLabel, canary, Warning) // the primary waypoint keeps the traffic
	}
}

// whyUnusable says what is wrong with w, which a label of o names, or returns "".
func (c *labelChecker) whyUnusable(w waypointRef, o *kubeObject) string {
	g, missing := c.cluster.gateway(w)
	bound := o.findCondition(waypointBoundCondition)
	switch {
	case w.name == "" || w == c.report.waypoint() || !o.isLive():
		return ""
	case g != nil && !g.canBeWaypoint():
		return "is not a waypoint"
	case missing:
		return "does not exist"
	case g == nil && bound != nil && bound.Status == "False":
		return "istiod cannot bind (" + bound.Message + ")"
	}
	return ""
}

// checkBinding checks that istiod has bound the Service or ServiceEntry o to the
// waypoint. It returns false, and adds no check, if o is not labeled to use that
// waypoint as either its primary or its canary.
func (c *labelChecker) checkBinding(o *kubeObject) bool {
	r, here := c.report, c.report.waypoint()
	const hint = "Check the " + useWaypointLabel + " label, and the Gateway's " + waypointForLabel +
		" label and allowedRoutes. " + findingid.EnrollmentCaution
	bound := cmp.Or(o.findCondition(waypointBoundCondition), &statusCondition{})
	claim := r.describe(o) + " uses the waypoint"
	rejected := bound.Status == "True" && !strings.Contains(bound.Message+".", "waypoint "+here.String()+".")
	if primary := c.namespace.effectiveWaypoint(o); primary != here {
		canary, weight := declaredCanary(o, &c.namespace.Namespace)
		_, hasOwnCanary := o.Metadata.Labels[canaryLabel]
		hasOptedOut := !hasOwnCanary && primary == noWaypoint
		if canary != here || hasOptedOut {
			return false
		}
		claim = fmt.Sprintf("%s sends %s%% of its connections to the waypoint", r.describe(o), weight)
		rejected = strings.Contains(bound.Message, canaryRejectedMessage)
		// istiod's conditions do not mention a canary that it accepts or ignores.
		istiod := &c.cluster.istio
		if !rejected && istiod.OlderThan(firstCanaryRelease) {
			r.addCheck("binding", Failed, claim+": no (istiod "+istiod.Version+" ignores the canary label)",
				fmt.Sprintf("A canary requires Istio 1.%d or later.", firstCanaryRelease))
			return true
		}
		if !rejected && istiod.VersionErr != nil && bound.Status == "True" {
			r.addNotChecked("binding", "whether "+claim, istiod.VersionErr)
			return true
		}
	}
	if r.isPrediction {
		return true // istiod has not seen the labels
	}
	if rejected {
		r.addCheck("binding", Failed, claim+": no ("+bound.Message+")", hint)
	} else {
		r.checkCondition("binding", o, waypointBoundCondition, claim, hint)
	}
	return true
}
