package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/envoyfilter"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// A CheckResult is the outcome of a [StatusCheck].
type CheckResult string

// These are the possible results of a check. Only Failed makes a [StatusReport]
// fail.
const (
	Passed  CheckResult = "ok"
	Warning CheckResult = "warning"
	Failed  CheckResult = "failed"
)

// A StatusCheck is one observation about a waypoint.
type StatusCheck struct {
	// Name is the kind of check, such as "replicas" or "certificate".
	Name    string      `json:"name"`
	Result  CheckResult `json:"result"`
	Message string      `json:"message"`
	// Hint suggests a fix. It is set for every check that did not pass.
	Hint string `json:"hint,omitempty"`
	// NotChecked is true for a Warning about a check that could not run.
	NotChecked bool `json:"notChecked,omitempty"`

	id failureID
	// problems is set if the check is about a mistake that replicas report.
	problems []*problems.Problem
}

// A StatusReport is the result of [Status]. Scripts rely on its JSON keys.
type StatusReport struct {
	Namespace string `json:"namespace"`
	Gateway   string `json:"gateway"`
	OK        bool   `json:"ok"`
	// NotChecked is the number of checks that could not run.
	NotChecked int           `json:"notChecked"`
	Checks     []StatusCheck `json:"checks"`
	// FailingServices lists the hosts with recent failures to which no request
	// succeeded during the check. The cause may be outside the waypoint.
	FailingServices []string `json:"failingServices,omitempty"`
	// IdleServices lists those of FailingServices that received no request during
	// the check, so that their fault may have been fixed.
	IdleServices []string `json:"-"`
	// RolloutInProgress is true while pods are starting or terminating.
	RolloutInProgress bool `json:"-"`
	// Candidates lists the namespace's waypoints if none was named and none is
	// the default. The caller should check each of them instead.
	Candidates []string `json:"-"`

	proxies []*proxyStatus
	kubectl kubectl.Command // for the hints, which must select the same cluster
	// isPrediction is true if the report is about the result of a plan. It then
	// omits what depends on istiod or on running pods, and hints that need a plan.
	isPrediction bool
	forecasts    map[repair]*repairForecast
}

func (r *StatusReport) addPassedCheck(name, message string) { r.addCheck(name, Passed, message, "") }

func (r *StatusReport) addCheck(name string, result CheckResult, message, hint string) {
	r.Checks = append(r.Checks, StatusCheck{Name: name, Result: result, Message: message, Hint: hint})
	r.OK = r.OK && result != Failed
}

// addNotChecked records that err prevented the check of what.
func (r *StatusReport) addNotChecked(name, what string, err error) {
	hint := "Run the command again, or check this yourself."
	if kubectl.IsForbidden(err) || errors.Is(err, errMissingPermission) {
		hint = "Ask a cluster admin for this permission, or to run this command."
	}
	r.addCheck(name, Warning, "not checked: "+what+": "+oneLine(err), hint)
	r.Checks[len(r.Checks)-1].NotChecked = true
	r.NotChecked++
}

// setLastHint replaces the hint of the check that was added last.
func (r *StatusReport) setLastHint(hint string) { r.Checks[len(r.Checks)-1].Hint = hint }

func (r *StatusReport) waypoint() waypointRef { return waypointRef{r.Namespace, r.Gateway} }

// Status checks whether a waypoint works as the labels and policies specify,
// using the observed state of the cluster and of each replica. An empty name
// selects the default waypoint. The error is non-nil only if the namespace
// cannot be read.
func Status(ctx context.Context, k kubectl.Command, namespace, waypoint string) (*StatusReport, error) {
	sn, err := ReadNamespace(ctx, k, installation.Options{Namespace: namespace, Gateway: waypoint})
	if err != nil {
		return nil, err
	}
	return sn.status(ctx, waypoint)
}

// SelectWaypoint returns the waypoint that [Status] selects for the argument
// waypoint, which may be empty.
func (sn *Snapshot) SelectWaypoint(waypoint string) (namespace, name string) {
	w := sn.chooseWaypoint(waypoint)
	return w.namespace, w.name
}

// status is like [Status] for a namespace that has just been read.
func (sn *Snapshot) status(ctx context.Context, waypoint string) (*StatusReport, error) {
	k, here := sn.kubectl, sn.chooseWaypoint(waypoint)
	r := &StatusReport{Namespace: here.namespace, Gateway: here.name, OK: true, kubectl: k}
	if !r.checkGateway(sn) {
		if waypoint == "" {
			r.Candidates = sn.waypointNames()
		}
		return r, nil
	}
	if waypoint == "" {
		r.listOtherWaypoints(sn)
	}
	g, _ := sn.gateway(here)
	w, err := readWaypointWorkload(ctx, k, here)
	if kubectl.IsForbidden(err) && here.namespace == sn.namespaceName() {
		r.addNotChecked("replicas", "the waypoint's Deployment", err)
		w, err = sn.workload(here.name)
	}
	if err != nil {
		r.addNotChecked("replicas", "the waypoint's pods", err)
	} else {
		w.defaultImage, w.defaultImageSource = sn.readDefaultImage()
		r.checkWaypointPods(g, w)
		r.proxies = sn.in(here.namespace).readProxies(w.pods)
	}
	eastWest := g != nil && g.Spec.GatewayClassName == eastWestClass
	if eastWest {
		r.checkEastWestGateway(sn, g, r.proxies)
	} else {
		r.checkZtunnel(ctx, k, r.checkTrafficUsesWaypoint(sn))
	}
	r.checkProxies(r.proxies)
	r.checkGracePeriod(r.proxies)
	if !eastWest {
		r.checkPolicies(sn, r.proxies)
	}
	if g != nil {
		r.checkShadowedAnnotations(g)
		sn.readEnvoyFilters = func() (envoyfilter.Set, error) {
			return envoyfilter.Read(ctx, k, &sn.istio, here.namespace)
		}
		r.checkEnvoyFilterVersions(sn, r.proxies, func(version string) string { return g.adviseVersion(k, version) })
	}
	return r, ctx.Err()
}

// chooseWaypoint returns the waypoint that name, which may be empty, stands for.
// That is a waypoint of another namespace if sn uses one and has no match.
func (sn *Snapshot) chooseWaypoint(name string) waypointRef {
	names := sn.waypointNames()
	if sn.unread[gatewayKind] != nil {
		for i := range sn.Pods {
			if p := &sn.Pods[i]; p.isGatewayService() && p.isGatewayPod() {
				addOnce(&names, "%s", p.Metadata.Labels[gatewayNameLabel])
			}
		}
	}
	hasMatch := slices.Contains(names, name) || (name == "" && len(names) > 0)
	if !hasMatch {
		for _, o := range sn.enrollable() {
			w := sn.effectiveWaypoint(&o)
			isElsewhere := w.name != "" && w.namespace != sn.namespaceName()
			if isElsewhere && (name == "" || name == w.name) {
				return w
			}
		}
	}
	fallback := replicas.ChooseDefaultWaypointName(names)
	w := sn.namespaceWaypoint()
	namespaceHasOwn := w.namespace == sn.namespaceName() && slices.Contains(names, w.name)
	if namespaceHasOwn && !slices.Contains(names, fallback) {
		fallback = w.name
	}
	return waypointRef{sn.namespaceName(), cmp.Or(name, fallback)}
}

// listOtherWaypoints records that the namespace's other waypoints in use were
// not checked. A user who names none may expect the report to cover them.
func (r *StatusReport) listOtherWaypoints(sn *Snapshot) {
	seen := map[waypointRef]bool{{}: true, r.waypoint(): true}
	for _, o := range slices.Concat(sn.Services, sn.entries, sn.Pods) {
		canary, _ := declaredCanary(&o, &sn.Namespace)
		for _, w := range []waypointRef{sn.effectiveWaypoint(&o), canary} {
			if _, missing := sn.gateway(w); seen[w] || missing {
				continue
			}
			seen[w] = true
			r.addNotChecked("gateway", "waypoint "+w.String(), errors.New(describeObject(&o)+" uses it"))
			r.setLastHint(fmt.Sprintf("Check it with: waypoint status -n %s %s", w.namespace, w.name))
		}
	}
}

// scope returns the namespaces whose labels and policies the report covers.
func (r *StatusReport) scope(sn *Snapshot) []*Snapshot {
	if r.Namespace != sn.namespaceName() {
		return []*Snapshot{sn}
	}
	// Leave out the namespaces that use only other waypoints of this one.
	return slices.DeleteFunc(sn.withUsers(), func(n *Snapshot) bool {
		concernsReport := func(o kubeObject) bool {
			w := n.effectiveWaypoint(&o)
			canary, _ := o.labeledCanary()
			_, missing := sn.gateway(w)
			return missing || w == r.waypoint() || canary == r.waypoint()
		}
		return n != sn && !slices.ContainsFunc(n.enrollable(), concernsReport)
	})
}

// checkGateway reports whether the Gateway may exist and be a waypoint.
func (r *StatusReport) checkGateway(sn *Snapshot) bool {
	g, missing := sn.gateway(r.waypoint())
	switch {
	case g == nil && !missing:
		r.addNotChecked("gateway", "Gateway "+r.waypoint().String(),
			cmp.Or(sn.in(r.Namespace).unread[gatewayKind], errors.New("it was not read")))
		return true
	case g == nil:
		r.addCheck("gateway", Failed,
			fmt.Sprintf("Gateway %s does not exist in namespace %s%s", r.Gateway, r.Namespace,
				existingWaypointsHint(sn.in(r.Namespace).waypointNames())),
			"Check the name and the namespace (-n), or create the waypoint. "+findingid.EnrollmentCaution)
		return false
	case !g.canBeWaypoint():
		r.addCheck("gateway", Failed,
			fmt.Sprintf("Gateway %s is not a waypoint: its class is %s", r.Gateway, g.Spec.GatewayClassName),
			"Name a Gateway of class "+waypointClass+".")
		return false
	default:
		r.checkCondition("gateway", g, "Programmed", "the Gateway is programmed by istiod",
			"Check that istiod is running and that its revision matches the istio.io/rev label of the Gateway or, if it has none, of the Namespace.")
		return true
	}
}

// checkCondition adds a named check to the report. The check passes if the
// Kubernetes object o has a status condition of the given kind that is True.
// claim is the check's message, and hint is the advice to show if the check
// fails.
func (r *StatusReport) checkCondition(name string, o *kubeObject, kind, claim, hint string) {
	c := o.findCondition(kind)
	switch {
	case c == nil:
		r.addCheck(name, Failed, claim+": not confirmed by istiod", hint)
	case c.Status != "True":
		r.addCheck(name, Failed, fmt.Sprintf("%s: no (%s: %s)", claim, c.Reason, c.Message), hint)
	default:
		r.addPassedCheck(name, claim)
	}
}

// checkWaypointPods adds checks of the number, the state and the container
// images of the waypoint's pods to the report. The Gateway g may be nil.
func (r *StatusReport) checkWaypointPods(g *kubeObject, w *waypointWorkload) {
	d, ready := w.deployment, w.readyPodCount()
	wanted, describe := 1, "Check istiod's log: no Deployment was found for the Gateway."
	if d != nil {
		wanted = d.Spec.Replicas
		describe = "Check its Deployment: " +
			r.kubectl.CommandLine("describe", "deployment", "-n", r.Namespace, d.Metadata.Name)
		r.RolloutInProgress = !d.isRolledOut()
	}
	if message := fmt.Sprintf("ready pods: %d of %d", ready, wanted); ready == 0 || ready < wanted {
		r.addCheck("replicas", Failed, message, describe)
	} else {
		r.addPassedCheck("replicas", message)
	}
	if d != nil && d.podCreationError() != "" {
		r.addCheck("replicas", Failed, "pods cannot be created: "+d.podCreationError(), describe)
	}
	var images []string
	for i := range w.pods {
		p := &w.pods[i]
		switch {
		case p.Terminating():
			r.RolloutInProgress = true
		case p.Ready():
			images = append(images, p.Image())
		case p.NotReadyReason().IndicatesPodFailure:
			r.addCheck("pod", Failed, "pod "+p.Name()+" is not ready: "+p.NotReadyReason().String(),
				p.TroubleshootingHint(r.kubectl, r.Namespace))
		default:
			r.addCheck("pod", Warning, "pod "+p.Name()+" is not ready yet: "+p.NotReadyReason().String(),
				p.TroubleshootingHint(r.kubectl, r.Namespace))
		}
	}
	slices.Sort(images)
	for _, image := range slices.Compact(images) {
		r.addPassedCheck("image", "running image: "+image)
	}
	if d != nil && g != nil {
		r.checkRequestedImage(g, w)
	}
}

// checkRequestedImage checks that the ready pods run the image that the Gateway
// and the Deployment specify.
func (r *StatusReport) checkRequestedImage(g *kubeObject, w *waypointWorkload) {
	d, annotated := w.deployment, g.Metadata.Annotations[proxyImageAnnotation]
	image := d.Spec.Template.Image()
	misplaced := stringAt(g.Spec.Infrastructure, "annotations", proxyImageAnnotation)
	isOverriddenByDefault := annotated != "" && annotated != image && image == w.defaultImage
	isUnrequested := image != w.defaultImage && !d.usesImage(annotated)
	parametersMaySetImage := annotated == "" && g.Spec.Infrastructure != nil
	isMisplaced := annotated == "" && misplaced != "" && misplaced != image
	switch {
	case !g.isManualGateway() && isMisplaced:
		r.addCheck("image", Failed, fmt.Sprintf("the Gateway requests %s in spec.infrastructure, where istiod ignores it, and the Deployment has image %s",
			misplaced, image), "Move the annotation to the Gateway's metadata, or remove it.")
	case g.isManualGateway() && annotated != "" && annotated != image:
		r.addCheck("image", Warning, "the Gateway's "+proxyImageAnnotation+" annotation has no effect",
			"istiod does not manage this Deployment. Set the image in the Helm values.")
	case isOverriddenByDefault && d.isRolledOut():
		removal := annotateStep(g, jsonObject{proxyImageAnnotation: nil})
		r.addCheck("image", Warning,
			fmt.Sprintf("%s overrides the Gateway's image %s, which would return without it", w.defaultImageSource, annotated),
			"Remove the annotation, which restarts the waypoint: "+removal.adviseEdit(r.kubectl))
	case !g.isManualGateway() && isUnrequested && !parametersMaySetImage:
		hint := "If this persists, check istiod's log, and that neither the class's default ConfigMap nor the Gateway's parametersRef sets an image."
		if annotated != "" && !strings.Contains(annotated, "/") {
			hint = "Istio ignores an image name without a slash. Add the registry or repository."
		}
		r.addCheck("image", Failed, fmt.Sprintf("the Gateway requests %s, but the Deployment has image %s",
			cmp.Or(annotated, "Istio's default image"), image), hint)
	case !d.isRolledOut():
		result := Warning
		if !slices.ContainsFunc(w.pods, func(p replicas.Pod) bool { return p.Ready() && p.Image() == image }) {
			result = Failed
		}
		r.addCheck("image", result, "the rollout of image "+image+" is not complete",
			"Follow it with: "+r.kubectl.CommandLine("rollout", "status", "-n", r.Namespace, "deployment/"+d.Metadata.Name))
	}
}

// describe returns the kind and name of o, and its namespace if that is not the
// waypoint's.
func (r *StatusReport) describe(o *kubeObject) string { return describeObjectFrom(r.Namespace, o) }
