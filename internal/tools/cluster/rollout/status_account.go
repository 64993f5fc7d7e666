package rollout

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/model/verdict"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// checkAccounts reports the Services and workloads that do not use the waypoint
// of their service account, if they should or do use the report's waypoint.
func (c *policyChecker) checkAccounts() {
	sn, here := c.cluster, c.report.waypoint()
	for _, name := range sn.waypointNames() {
		w := waypointRef{sn.namespaceName(), name}
		for _, account := range sn.accountsOf(w) {
			m := sn.membersOf(w, account)
			models := sync.OnceValues(func() (strayModels, error) { return c.modelStrays(m.strays, w) })
			seen := map[istio.Object]bool{}
			for _, o := range slices.Concat(m.strays, m.optedOut) {
				isLeftHere := m.percent > 0 && sn.effectiveWaypoint(o) == here
				if d := o.destination(); !seen[d] && (w == here || isLeftHere) {
					seen[d] = true
					c.checkStray(o, w, account, &m, models)
				}
			}
		}
	}
}

// checkStray reports that o does not use the waypoint w of its account.
func (c *policyChecker) checkStray(
	o *kubeObject, w waypointRef, account string, m *membership, models func() (strayModels, error),
) {
	sn, r := c.cluster, c.report
	g := sn.findGateway(w.name)
	usesPodIPs := o.Kind == "Pod" || o.isHeadless()
	cannotBeMoved := usesPodIPs && g.isManualGateway()
	if !g.takes(o.trafficType()) || cannotBeMoved {
		return
	}
	claim := fmt.Sprintf("%s of service account %s does not use waypoint %s", o.destination(), account, w)
	label, labeled := o.Metadata.Labels[useWaypointLabel]
	if labeled {
		claim += ", because it has the label " + useWaypointLabel + "=" + label
	}
	if sn.choosesWaypoint(o) {
		r.addPassedCheck("account", claim)
		return
	}
	hint := c.strayHint(o, w, account, m)
	if labeled || !sn.mustUseWaypoint(o, w, m) {
		r.addCheck("account", Warning, claim, hint)
		return
	}
	harm, err := c.harmOfStray(o, models)
	switch {
	case harm != "":
		r.addCheck("account", Failed, claim+": "+harm, hint)
		r.identifyLastCheck(failureID{problem: outsideWaypoint, object: o.destination()})
	case err != nil:
		r.addNotChecked("account", claim+", which may matter", err)
		r.setLastHint(hint)
	default:
		r.addCheck("account", Warning, claim, hint)
	}
}

// strayHint returns the advice for the Service or pod o, which does not use the
// waypoint w of its account.
func (c *policyChecker) strayHint(o *kubeObject, w waypointRef, account string, m *membership) string {
	sn, r := c.cluster, c.report
	if o.isJobPod() {
		return r.jobHint(sn, o, w)
	}
	trafficType := ""
	if o.isHeadless() {
		trafficType = "all"
	}
	lead := "Run"
	switch {
	case m.percent == 0:
		lead = "This is expected after a rollback. Otherwise, run"
	case !sn.isKnownAccountWaypoint(w):
		lead = "Only the Gateway's name suggests that it is for the whole account. If it is, run"
	}
	return r.repairHint(sn, lead, w, account, trafficType, o)
}

// mustUseWaypoint reports whether status fails if the stray o harms a client by
// not using the waypoint w. Otherwise, o may have been left out on purpose.
func (sn *Snapshot) mustUseWaypoint(o *kubeObject, w waypointRef, m *membership) bool {
	if !sn.isKnownAccountWaypoint(w) {
		return false
	}
	if o.Kind == "Service" {
		return m.percent == 100 || !sn.hasOrdinaryCounterpart(o)
	}
	// "waypoint canary" moves the pods only at 100%.
	isRolledBack := m.percent == 0 && slices.ContainsFunc(m.services, (*kubeObject).isRolledBack)
	anyPodMoved := slices.ContainsFunc(m.pods, func(p *kubeObject) bool { return p.isLabeledFor(w) })
	awaitsCanary := (isSplit(m.percent) || isRolledBack) && !anyPodMoved
	return !awaitsCanary && sn.servesRequests(o)
}

// servesRequests reports whether the pod p declares a port or has a Service.
func (sn *Snapshot) servesRequests(p *kubeObject) bool {
	containers := listAt(p.decode(), "spec", "containers")
	return slices.ContainsFunc(containers, func(c any) bool { return lookupPath(c, "ports") != nil }) ||
		slices.ContainsFunc(sn.Services, func(s kubeObject) bool { return s.selectsPod(p) })
}

// strayModels holds the cluster as it is, and as it is meant to be.
type strayModels struct{ actual, intended *manifest.Set }

// modelStrays returns today's model, and one in which the strays use the waypoint
// w. Each stray pod is a workload of its own, because its siblings may have moved.
func (c *policyChecker) modelStrays(strays []*kubeObject, w waypointRef) (models strayModels, err error) {
	objects := maps.Clone(c.objects)
	for _, o := range strays {
		objects.apply(new(patchStep(o, jsonObject{"metadata": jsonObject{"ownerReferences": nil}})))
	}
	if models.actual, err = c.model(objects); err != nil {
		return models, err
	}
	for _, o := range strays {
		if !c.cluster.choosesWaypoint(o) {
			objects.useWaypoint(o, w)
		}
	}
	models.intended, err = c.model(objects)
	return models, err
}

// harmOfStray describes how the clients of o are affected, given the result of
// [policyChecker.modelStrays]. It returns "" if they are not.
func (c *policyChecker) harmOfStray(o *kubeObject, models func() (strayModels, error)) (string, error) {
	pair, err := models()
	if err != nil {
		return "", err
	}
	actual, intended := pair.actual, pair.intended
	d := o.destination()
	d.Name = o.Metadata.Name
	isCalled := o.Kind == "Service" ||
		slices.ContainsFunc(c.cluster.Services, func(s kubeObject) bool { return s.isHeadless() && s.selectsPod(o) })
	if isCalled && isUnreachable(actual, d) && !isUnreachable(intended, d) {
		return "it is unreachable, because its pods require that waypoint", nil
	}
	evades := func(change *policydiff.DecisionChange) bool {
		// Pods that deny the waypoint itself are a reason to roll back.
		options := proxypath.OptionsTo(intended, d, change.ExampleRequest.IsTCPConnection)
		there, _ := evaluate(policydiff.PolicyRevision{Manifests: intended, Options: options}, &change.ExampleRequest)
		return policydiff.AllowsMore(change) && there.deniedIdentity == ""
	}
	change, err := policydiff.FindChange(intended, actual, d, evades)
	if change != nil {
		return fmt.Sprintf("it allows %v, which is %s there (%s)", &change.ExampleRequest, change.Before.Decision, change.Before.DecidedBy), nil
	}
	if err == nil {
		err = compareExtensions(intended, actual, d)
	}
	return "", err
}

// isUnreachable reports whether the pods of d deny, on every port, a client of
// their own namespace that no policy names.
func isUnreachable(set *manifest.Set, d istio.Object) bool {
	ports := set.Ports(d)
	if len(ports) == 0 {
		ports = []istio.Port{{Number: 80}} // any port stands for the undeclared ones
	}
	evaluator := proxypath.Evaluator{Manifests: set}
	for _, port := range ports {
		q := &query.Query{
			IsTCPConnection:   true,
			Port:              port.Number,
			ClientIdentity:    set.Principal(d.Namespace, verdict.AnyClient),
			PrefersKnownPodIP: true,
		}
		results, err := evaluator.Evaluate(proxypath.OptionsTo(set, d, true), q)
		if err != nil || !slices.ContainsFunc(slices.Concat(results.Results...), proxypath.IsDenialByZtunnel) {
			return false
		}
	}
	return true
}
