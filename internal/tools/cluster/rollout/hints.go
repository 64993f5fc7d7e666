package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// This file words the advice that moves traffic. A command is printed only after
// its effects have been predicted, and other advice warns that it can open access.

// guidesURL is where messages find the manual's guides.
const guidesURL = "https://github.com/gowaypoint/gowaypoint/blob/main/docs/guides/"

const (
	// enrollmentCautions follow the advice to give a Service a waypoint by hand.
	enrollmentCautions = findingid.EnrollmentCaution + " " + findingid.LabelCaution
	// retargetCaution follows the advice to name Services in place of a Gateway.
	retargetCaution = "check that edit, because an ALLOW policy can open a Service that it newly names, " +
		"and a policy for Services does not protect pod IPs"
)

// A repair is the command that moves an account's strays to its waypoint and
// restores the waypoint's policies. It keeps the image and a canary.
type repair struct {
	DedicatedWaypointOptions
	usesCanaryCommand bool // "waypoint apply" rejects a Gateway that istiod does not manage
	isAtZero          bool // without --canary, "waypoint apply" would move nothing
}

// newRepair returns the repair of the waypoint w. An empty trafficType keeps that
// of the Gateway.
func (sn *Snapshot) newRepair(w waypointRef, account, trafficType string) repair {
	g := sn.findGateway(w.name)
	options := DedicatedWaypointOptions{
		ServiceAccount: account,
		WaypointName:   w.name,
		TrafficType:    cmp.Or(trafficType, g.waypointFor()),
		TrafficPercent: 100,
		KeepImage:      true,
	}
	for i := range sn.Services {
		share, _ := sn.shareOf(&sn.Services[i], w)
		if isSplit(share) && sn.runsAs(&sn.Services[i], account) {
			options.TrafficPercent = share
			break
		}
	}
	return repair{
		DedicatedWaypointOptions: options,
		usesCanaryCommand:        g.isManualGateway(),
		isAtZero:                 slices.Contains(sn.accountsAtZero(w), account),
	}
}

// isSplit reports whether a waypoint with the given percentage of a Service's
// connections shares them with another.
func isSplit(percent int) bool { return percent > 0 && percent < 100 }

// args returns the arguments with which the repair only prints its steps.
func (r *repair) args(namespace string) []string {
	percent := fmt.Sprintf("%d%%", r.TrafficPercent)
	args := []string{"apply"}
	if isSplit(r.TrafficPercent) || r.isAtZero {
		args = append(args, "--canary", percent)
	}
	if r.TrafficType != "service" {
		args = append(args, "--for", r.TrafficType)
	}
	if r.usesCanaryCommand {
		args = []string{"canary", percent}
	}
	if r.WaypointName != WaypointName(r.ServiceAccount) {
		args = append(args, "--name", r.WaypointName)
	}
	return append(args, "--service-account", r.ServiceAccount, "-n", namespace)
}

// A repairForecast holds the predicted effects of a repair.
type repairForecast struct {
	command string // runs the repair
	preview string // prints its changes and their fixes
	err     error  // why it cannot be planned

	unsafe   []string
	blocked  []istio.Object
	restarts bool // the waypoint
}

// forecast plans the repair of the waypoint w as its command would.
func (r *StatusReport) forecast(sn *Snapshot, w waypointRef, account, trafficType string) *repairForecast {
	if r.isPrediction {
		return nil
	}
	rep := sn.newRepair(w, account, trafficType)
	if f := r.forecasts[rep]; f != nil {
		return f
	}
	args := rep.args(w.namespace)
	f := &repairForecast{
		command: sn.kubectl.WaypointCommandLine(append(slices.Clip(args), "--yes")...),
		preview: sn.kubectl.WaypointCommandLine(args...),
	}
	plan := Apply
	if rep.usesCanaryCommand {
		plan = PlanCanaryTrafficShift
	}
	var steps []KubectlStep
	steps, _, f.err = plan(sn, rep.DedicatedWaypointOptions)
	if f.err == nil {
		c := sn.comparePlan(sn.kubectl, w.name, steps)
		f.unsafe = c.Unsafe
		f.blocked = c.blocked
		f.restarts = len(RestartNotes(steps)) > 0
	}
	if r.forecasts == nil {
		r.forecasts = map[repair]*repairForecast{}
	}
	r.forecasts[rep] = f
	return f
}

// repairHint returns the advice to repair the waypoint w. It starts with lead,
// such as "Run", if the command needs no --force. Otherwise, it says what the
// command would change, and how to exempt the cause or else stray, which may be
// nil. It returns "" in a prediction.
func (r *StatusReport) repairHint(
	sn *Snapshot, lead string, w waypointRef, account, trafficType string, stray *kubeObject,
) string {
	f := r.forecast(sn, w, account, trafficType)
	switch {
	case f == nil:
		return ""
	case f.err != nil:
		return fmt.Sprintf("The repair may not work yet (%s). %s: %s", oneLine(f.err), lead, f.command)
	case len(f.unsafe) == 0 && f.restarts:
		return fmt.Sprintf("The repair restarts waypoint %s. %s: %s", w, lead, f.command)
	case len(f.unsafe) == 0:
		return lead + ": " + f.command
	}
	sentences := []string{"The repair needs --force: " + abbreviateChanges(f.unsafe) + "."}
	causes := sn.straysAmong(f.blocked, w)
	if len(causes) == 0 && stray != nil {
		causes = append(causes, stray)
	}
	for _, o := range causes {
		if exemption := sn.exemption(o); exemption != "" {
			sentences = append(sentences, fmt.Sprintf("To exempt %s, %s.", o.destination(), exemption))
		}
	}
	return strings.Join(append(sentences, "See the fixes with: "+f.preview), " ")
}

// straysAmong returns a Service or pod for each of the destinations that belongs
// to an account of the waypoint w, but does not use w.
func (sn *Snapshot) straysAmong(destinations []istio.Object, w waypointRef) (found []*kubeObject) {
	strays := sn.straysOf(w)
	for _, d := range destinations {
		if i := slices.IndexFunc(strays, func(o *kubeObject) bool { return o.destination() == d }); i >= 0 {
			found = append(found, strays[i])
		}
	}
	return found
}

// exemption returns the advice that keeps the Service or pod o where it is when
// its account's waypoint is repaired, or "" if no label does that. The label
// names the current waypoint, because "none" would take o away from its policies.
func (sn *Snapshot) exemption(o *kubeObject) string {
	current := sn.effectiveWaypoint(o)
	g, missing := sn.gateway(current)
	trafficType := o.trafficType()
	if o.isHeadless() {
		trafficType = "workload"
	}
	canary, _ := declaredCanary(o, &sn.Namespace)
	_, hasOwnCanary := o.Metadata.Labels[canaryLabel]
	inheritsCanary := o.Kind == "Service" && canary.name != "" && !hasOwnCanary
	lacksWaypoint := current.name == "" || missing || (g != nil && !g.takes(trafficType))
	label := "the label " + useWaypointLabel + "=" + current.name
	switch {
	case lacksWaypoint:
		label = "the label " + useWaypointLabel + "=none"
	case inheritsCanary, sn.isForOtherAccount(current, o):
		return ""
	case current.namespace != o.namespace():
		label = fmt.Sprintf("the labels %s=%s %s=%s", useWaypointLabel, current.name, waypointNamespaceLabel, current.namespace)
	}
	advice := "give it " + label
	if o.Kind == "Pod" {
		advice = "give its pods " + label
	}
	if _, leftover := o.Metadata.Annotations[previousWaypointAnnotation]; leftover {
		advice += " and remove the annotation " + previousWaypointAnnotation
	}
	return advice
}

// jobHint returns the advice to move the Job of the pod p to the waypoint w. No
// command of ours does that, because the pod template of a Job is immutable.
func (r *StatusReport) jobHint(sn *Snapshot, p *kubeObject, w waypointRef) string {
	if r.isPrediction {
		return fmt.Sprintf("wait until %s has finished, or %s", p.destination(), cmp.Or(sn.exemption(p), "delete it"))
	}
	var steps []KubectlStep
	for _, pod := range sn.objectsOf(p.destination()) {
		steps = append(steps, labelStep(pod, jsonObject{useWaypointLabel: w.name}))
	}
	if unsafe := sn.Effects(sn.kubectl, w.name, steps).Unsafe; len(unsafe) > 0 {
		hint := "Moving the Job is not safe: " + abbreviateChanges(unsafe) + "."
		if exemption := sn.exemption(p); exemption != "" {
			hint += " To exempt it, " + exemption + "."
		}
		return hint
	}
	command := sn.kubectl.CommandLine("label", "pods", "-n", w.namespace, "-l", "job-name="+p.Metadata.Owners[0].Name,
		"--overwrite", useWaypointLabel+"="+w.name)
	return "Add the label to the pod template in the Job's manifest, and run: " + command
}

// riskOfAdvice returns a phrase that names a denied request which steps would
// allow, or "" if there is none. The user runs such steps, so that nothing else
// checks them. They concern the waypoint w, and may be meant to admit the principal
// of a waypoint.
func (sn *Snapshot) riskOfAdvice(w waypointRef, steps []KubectlStep, principal string) string {
	today, edited := sn.objects(), sn.objectsAfter(steps)
	for _, side := range []splitSide{otherSide, thisSide} {
		before, errBefore := sn.model(today, w, side)
		after, errAfter := sn.model(edited, w, side)
		example, err := "", cmp.Or(errBefore, errAfter)
		if err == nil {
			example, err = findAllowed(before, after, principal)
		}
		if err != nil {
			return "may allow requests that are denied today (" + oneLine(err) + ")"
		}
		if example != "" {
			return "would allow " + example + ", which is denied today"
		}
	}
	return ""
}

// findAllowed describes a request that is denied before and allowed after.
// It returns "" if there is none.
func findAllowed(before, after *manifest.Set, skipClient string) (string, error) {
	for _, d := range policydiff.Destinations(before) {
		// The advice concerns waypoints, so it does not affect other paths.
		if waypointOf(before, d) == noWaypoint {
			continue
		}
		traffic := exceptClient(policydiff.TrafficTo(d, before, after), skipClient)
		change, err := policydiff.FindChangeIn(traffic, before, after, d, policydiff.AllowsMore)
		if change != nil {
			return fmt.Sprintf("%v at %s", &change.ExampleRequest, d), nil
		}
		if err != nil {
			return "", err
		}
	}
	return "", nil
}
