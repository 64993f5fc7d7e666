package rollout

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// DedicatedWaypointOptions configures [Apply] and [PlanCanaryTrafficShift].
type DedicatedWaypointOptions struct {
	// ServiceAccount is the service account whose pods will use the waypoint.
	ServiceAccount string
	// WaypointName is the name of the Gateway. The default is the
	// [WaypointName] of ServiceAccount.
	WaypointName string
	// TrafficType is the traffic type that the waypoint handles, in Istio's
	// terms: "service", "workload" (traffic sent to pod IPs) or "all". The
	// default is that of the existing Gateway, or else "service".
	TrafficType string
	// TrafficPercent is the percentage of the Services' connections that go
	// through the waypoint. The remaining connections use the Services' current
	// waypoint.
	TrafficPercent int
	// KeepPercent selects the percentage of the account's running canary, if it
	// has one, instead of TrafficPercent. That includes 0 after a rollback. No
	// Service's percentage is lowered.
	KeepPercent bool
	// Image is the waypoint's container image, whose name must contain a slash.
	// If empty, the waypoint runs Istio's default Envoy image.
	Image string
	// KeepImage selects the image of the existing Gateway, or that of the
	// default-image ConfigMap, instead of Image.
	KeepImage bool
	// IstiodRevision is the revision of the istiod that deploys the waypoint.
	// The default is the revision of the Services' current waypoint, or else
	// that of the namespace.
	IstiodRevision string
}

// maxGatewayNameLength is the maximum length of a Service name and of a label
// value. istiod derives both from the Gateway's name.
const maxGatewayNameLength = 63

var serviceNamePattern = lazyregexp.New(`^[a-z]([-a-z0-9]*[a-z0-9])?$`)

// WaypointName returns the default Gateway name for a service account, which is
// the account's name followed by "-waypoint". If that is not a valid Service
// name, it is sanitized and truncated, and a short hash is added to keep it
// unique.
func WaypointName(account string) string {
	name := account + "-waypoint"
	if len(name) <= maxGatewayNameLength && serviceNamePattern().MatchString(name) {
		return name
	}
	end := fmt.Sprintf("-%.4x-waypoint", sha256.Sum256([]byte(account)))
	name = strings.ReplaceAll(account, ".", "-")
	if !serviceNamePattern().MatchString(name) {
		name = "sa-" + name
	}
	return strings.TrimRight(name[:min(len(name), maxGatewayNameLength-len(end))], "-") + end
}

// GatewayName returns o.WaypointName or its default.
func (o *DedicatedWaypointOptions) GatewayName() string {
	return cmp.Or(o.WaypointName, WaypointName(o.ServiceAccount))
}

// resolveWaypoint sets o.WaypointName to its default if it is empty, validates
// the name, and returns a reference to the waypoint.
func (o *DedicatedWaypointOptions) resolveWaypoint(sn *Snapshot) (waypointRef, error) {
	o.WaypointName = o.GatewayName()
	if o.WaypointName == "none" {
		return noWaypoint, errors.New(`invalid waypoint name "none": in Istio's labels, it means no waypoint`)
	}
	if len(o.WaypointName) > maxGatewayNameLength || !serviceNamePattern().MatchString(o.WaypointName) {
		return noWaypoint,
			fmt.Errorf("invalid waypoint name %q: must start with a letter and have at most %d lowercase letters, digits and dashes",
				o.WaypointName, maxGatewayNameLength)
	}
	if err := sn.readError(ownNamespaceKind, serviceKind, gatewayKind); err != nil {
		return noWaypoint, err
	}
	if g := sn.findGateway(o.WaypointName); g != nil && g.Spec.GatewayClassName != waypointClass {
		return noWaypoint,
			fmt.Errorf("Gateway %s already exists and is not a waypoint: its class is %s", o.WaypointName,
				g.Spec.GatewayClassName) //nolint:staticcheck // capitalized because Gateway is a kind
	}
	return waypointRef{sn.namespaceName(), o.WaypointName}, nil
}

// Apply returns the steps that create a waypoint for the pods of a service
// account and for the Services that select those pods. The notes describe side
// effects and limitations to the user.
func Apply(sn *Snapshot, o DedicatedWaypointOptions) (steps []KubectlStep, notes []string, err error) {
	current := sn.findGateway(o.GatewayName()).waypointFor()
	if o.TrafficType == "" && current == "none" {
		return nil, nil, fmt.Errorf("waypoint %s has the label %s=none: pass --for to say which traffic it should handle",
			o.GatewayName(), waypointForLabel)
	}
	o.TrafficType = cmp.Or(o.TrafficType, current)
	if !slices.Contains([]string{"service", "workload", "all"}, o.TrafficType) {
		return nil, nil, fmt.Errorf("invalid --for value %q: must be service, workload or all", o.TrafficType)
	}
	if o.Image != "" && !strings.Contains(o.Image, "/") {
		return nil, nil,
			fmt.Errorf("image name %s must contain a slash; otherwise Istio ignores it and runs Envoy", o.Image)
	}
	newWaypoint, err := o.resolveWaypoint(sn)
	if err != nil {
		return nil, nil, err
	}
	if g := sn.findGateway(newWaypoint.name); g != nil && g.isManualGateway() {
		return nil, nil, fmt.Errorf("istiod does not manage the Deployment of waypoint %s, so --image cannot apply: "+
			"use \"waypoint canary --name %[1]s\" to send it traffic", newWaypoint.name)
	}
	image, err := sn.resolveImage(&o)
	if err != nil {
		return nil, nil, err
	}
	p := &planner{cluster: sn, options: &o, waypoint: newWaypoint, deploys: true}
	retargeted, err := p.selectForApply()
	if err != nil {
		return nil, nil, err
	}
	if err := p.add(sn.retargetPolicies(newWaypoint, retargeted)); err != nil {
		return nil, nil, err
	}
	if err := p.checkCanarySupport(); err != nil {
		return nil, nil, err
	}
	if err := p.deploy(image); err != nil {
		return nil, nil, err
	}
	if _, err := p.moveTraffic(); err != nil {
		return nil, nil, err
	}
	if o.TrafficType == "service" {
		p.notes = append(p.notes, "traffic sent directly to pod IPs bypasses the waypoint; --for all includes it, but restarts the pods")
	}
	return sn.withClaims(newWaypoint, p.steps), p.notes, nil
}

// A planner collects the steps and the notes of [Apply] or [PlanCanaryTrafficShift].
type planner struct {
	cluster        *Snapshot
	options        *DedicatedWaypointOptions
	waypoint       waypointRef
	services, pods []*kubeObject // whose traffic the plan moves
	deploys        bool          // the plan waits for istiod to deploy the waypoint

	steps []KubectlStep
	notes []string
}

// add appends a part of the plan, and returns err.
func (p *planner) add(steps []KubectlStep, notes []string, err error) error {
	p.steps = append(p.steps, steps...)
	p.notes = append(p.notes, notes...)
	return err
}

// selectForApply sets p.services and p.pods. It returns the objects whose policies
// must follow them to the waypoint.
func (p *planner) selectForApply() (retargeted []*kubeObject, err error) {
	sn, o := p.cluster, p.options
	m := sn.membersOf(p.waypoint, o.ServiceAccount)
	isRepeated := slices.Contains(sn.accountsOf(p.waypoint), o.ServiceAccount)
	// A repair keeps the labels that status accepts. A move by commits is not one,
	// although its first commit has created the Gateway.
	if isRepeated && o.KeepImage && m.percent == 0 && !sn.ByCommits {
		m.optOut(func(member *kubeObject) bool { return sn.choosesWaypoint(member) && !member.isPinned() })
	}
	isAtZero := m.percent == 0 && slices.Contains(sn.accountsAtZero(p.waypoint), o.ServiceAccount)
	keepsShare := o.KeepPercent && (isSplit(m.percent) || isAtZero)
	if keepsShare {
		o.TrafficPercent = m.percent
	}
	p.notes = sn.memberNotes(&m, o)
	if keepsShare && isAtZero {
		addOnce(&p.notes,
			"the share of waypoint %s was set to 0%% and stays there; to move traffic, add --canary 100%%",
			p.waypoint.name)
	}
	if o.TrafficType != "workload" {
		p.services = m.services
	}
	// "waypoint canary" moves the pods only at 100%.
	podsAwaitCanary := keepsShare && sn.findGateway(o.WaypointName).waypointFor() == o.TrafficType &&
		!slices.ContainsFunc(m.pods, func(pod *kubeObject) bool { return pod.isLabeledFor(p.waypoint) })
	if o.TrafficType != "service" && o.TrafficPercent > 0 && !podsAwaitCanary {
		p.pods = m.pods
	}
	if err := p.optedOutError(&m); err != nil {
		return nil, err
	}
	alreadyHandlesServices := isRepeated && sn.findGateway(o.WaypointName).takes("service")
	switch {
	case !m.has("Pod") && !isRepeated:
		return nil, sn.unknownAccountError(o.ServiceAccount)
	case o.TrafficType != "workload" && !m.has("Service") && !alreadyHandlesServices:
		return nil, fmt.Errorf("no Service selects the pods of service account %s: use --for workload to handle traffic sent to their pod IPs",
			o.ServiceAccount)
	case o.TrafficPercent == 0:
		return nil, p.checkCanLeave(&m)
	}
	if isRepeated { // the pods of m.labeled may have another account by now
		return slices.Concat(p.services, m.labeled, p.pods), nil
	}
	return slices.Concat(p.services, p.pods), nil
}

// deploy adds the steps that apply the Gateway, and wait until its pods run image.
func (p *planner) deploy(image string) error {
	sn, moved := p.cluster, slices.Concat(p.services, p.pods)
	annotations := sn.inheritedAnnotations(p.waypoint.name, moved)
	if image != "" {
		if err := p.pinVersion(annotations); err != nil {
			return err
		}
	}
	step, err := sn.applyGatewayStep(p.options, moved, annotations)
	p.steps = append(p.steps, step, sn.waitImageStep(p.waypoint, &image), waitProgrammedStep(p.waypoint))
	return err
}

// moveTraffic adds the steps for p.services and p.pods. It reports whether the plan then
// does more than record the percentage.
func (p *planner) moveTraffic() (hasEffect bool, err error) {
	podSteps, podNotes, podErr := p.cluster.movePods(p.pods, p.options)
	// Each commit is planned anew. Once the Services have moved, a pod's label for its
	// present waypoint would opt out.
	if p.cluster.ByCommits && p.options.TrafficPercent > 0 {
		p.steps = append(p.steps, podSteps...)
		podSteps = nil
	}
	if err := p.moveServices(); err != nil {
		return false, err
	}

	hasEffect = len(p.steps)+len(podSteps) > 0
	p.recordZeroPercent() // before the wait for the pods, which may time out
	return hasEffect, p.add(podSteps, podNotes, podErr)
}

// moveServices adds the steps that send the waypoint its percentage of p.services.
func (p *planner) moveServices() error {
	percent := p.options.TrafficPercent
	services := slices.DeleteFunc(slices.Clone(p.services), func(s *kubeObject) bool {
		share, _ := p.cluster.shareOf(s, p.waypoint)
		return p.options.KeepPercent && share > percent
	})
	steps, err := p.cluster.trafficShiftSteps(services, p.waypoint, percent)
	return p.add(steps, p.cluster.keptConnectionNotes(services, p.waypoint, percent), err)
}

// PlanCanaryTrafficShift returns the steps that change how much traffic a
// service account's waypoint receives. Afterward, o.TrafficPercent percent of
// the connections to the account's Services go through that waypoint. With 0
// the waypoint gets no traffic, and with 100 it becomes the Services' only
// waypoint. Percentages in between require Istio 1.31.
func PlanCanaryTrafficShift(
	sn *Snapshot, o DedicatedWaypointOptions,
) (steps []KubectlStep, notes []string, err error) {
	newWaypoint, err := o.resolveWaypoint(sn)
	if err != nil {
		return nil, nil, err
	}
	m := sn.membersOf(newWaypoint, o.ServiceAccount)
	p := &planner{cluster: sn, options: &o, waypoint: newWaypoint, services: m.services, notes: sn.memberNotes(&m, &o)}
	members := slices.Concat(m.services, m.pods)
	if o.TrafficPercent == 0 { // a rollback may have removed their labels already
		members = append(members, sn.scaledDownServices(o.ServiceAccount)...)
	}
	switch {
	case len(members)+len(m.optedOut) == 0:
		return nil, nil, sn.unknownAccountError(o.ServiceAccount)
	case o.TrafficPercent > 0 && sn.findGateway(o.WaypointName) == nil:
		return nil, nil, fmt.Errorf("waypoint %s not found in namespace %s (create it with \"waypoint apply\")%s",
			o.WaypointName, sn.namespaceName(), existingWaypointsHint(sn.waypointNames()))
	}
	if err := p.checkCanarySupport(); err != nil {
		return nil, nil, err
	}
	if o.TrafficPercent > 0 {
		err = p.prepareExisting(&m)
	} else {
		err = p.checkCanLeave(&m)
	}
	if err != nil {
		return nil, nil, err
	}
	hasEffect, err := p.moveTraffic()
	if err == nil && !hasEffect {
		err = p.checkRolledBack(members)
	}
	return sn.withClaims(newWaypoint, p.steps), p.notes, err
}

// checkCanLeave returns an error if a rollback would leave a member of m at the
// waypoint, because it inherits that from its Namespace.
func (p *planner) checkCanLeave(m *membership) error {
	sn, w := p.cluster, p.waypoint
	if sn.namespaceWaypoint() != w || !sn.hasGateway(w) {
		return nil
	}
	for _, o := range slices.Concat(m.services, m.pods) {
		_, hadLabel := sn.labelBeforeRollout(o)
		canary, _ := o.labeledCanary()
		hasOtherCanary := canary != noWaypoint && canary != w // checkRolledBack names that
		usesWaypoint := sn.effectiveWaypoint(o) == w && sn.hasWaypoint(o)
		if hadLabel || hasOtherCanary || !usesWaypoint {
			continue
		}
		others := slices.DeleteFunc(sn.waypointNames(), func(name string) bool {
			return name == w.name || sn.isForOtherAccount(waypointRef{w.namespace, name}, o)
		})
		next := []string{"delete", w.name}
		if len(others) > 0 {
			next = []string{"canary", "100%", "--name", others[0], "--service-account", p.options.ServiceAccount}
		}
		return fmt.Errorf("%s would still use waypoint %s, because the label %s of its Namespace names it: to move it away, run %q%s",
			o.destination(), w.name, useWaypointLabel, sn.kubectl.WaypointCommandLine(append(next, "-n", w.namespace)...),
			existingWaypointsHint(sn.waypointNames()))
	}
	return nil
}

// checkRolledBack returns an error if a rollback has no steps because it names the
// wrong waypoint, rather than because the account's members have moved back.
func (p *planner) checkRolledBack(members []*kubeObject) error {
	sn := p.cluster
	exists := sn.hasGateway(p.waypoint)
	// The default name cannot be misspelled, and its Gateway may have been deleted.
	if !exists && p.waypoint.name != WaypointName(p.options.ServiceAccount) {
		return sn.notFoundError(p.waypoint.name)
	}
	for _, o := range members {
		used, _ := o.labeledCanary()
		_, wasRelabeled := sn.labelBeforeRollout(o)
		mayHaveMoved := !exists || wasRelabeled || o.Metadata.Annotations[movedAnnotation] == movedByCommand
		if used == noWaypoint && mayHaveMoved {
			used, _ = o.labeledWaypoint()
		}
		if used != noWaypoint && used != p.waypoint {
			return fmt.Errorf("%s uses waypoint %s, not %s: select the waypoint to roll back with --name%s",
				o.destination(), used.name, p.waypoint.name, existingWaypointsHint(sn.waypointNames()))
		}
	}
	return nil
}

// prepareExisting limits the move to the traffic that the existing Gateway handles,
// and adds the steps that must precede it.
func (p *planner) prepareExisting(m *membership) error {
	sn, g := p.cluster, p.cluster.findGateway(p.waypoint.name)
	if p.options.TrafficPercent == 100 && g.takes("workload") && !g.isManualGateway() {
		p.pods = m.pods
	}
	if err := p.optedOutError(m); err != nil {
		return err
	}
	if !g.takes("service") {
		p.services = nil
		if len(p.pods) == 0 {
			return fmt.Errorf("waypoint %s does not handle Services: see its label %s", p.waypoint.name, waypointForLabel)
		}
	}
	if err := p.add(sn.retargetPolicies(p.waypoint, slices.Concat(p.services, p.pods))); err != nil {
		return err
	}
	var image *string
	if requested := g.Metadata.Annotations[proxyImageAnnotation]; !g.isManualGateway() && strings.Contains(requested, "/") {
		override, _ := sn.readDefaultImage()
		image = new(cmp.Or(override, requested))
	}
	p.steps = append(p.steps, sn.waitImageStep(p.waypoint, image), waitProgrammedStep(p.waypoint))
	return nil
}

func (sn *Snapshot) notFoundError(waypoint string) error {
	return fmt.Errorf("waypoint %s not found in namespace %s%s", waypoint, sn.namespaceName(), existingWaypointsHint(sn.waypointNames()))
}

func existingWaypointsHint(names []string) string {
	if len(names) == 0 {
		return ""
	}
	return "; existing waypoints: " + strings.Join(names, ", ")
}
