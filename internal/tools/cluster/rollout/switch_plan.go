package rollout

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/envoyfilter"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
)

// envoyImageAnnotation records the Envoy image that a Gateway requested before
// the switch, so that a revert can return to it.
const envoyImageAnnotation = "gowaypoint.io/envoy-image"

// ErrNotManaged means that istiod does not create a waypoint's Deployment.
var ErrNotManaged = errors.New("istiod does not manage its Deployment: set the image there, or in the Helm values")

// A Switch is the plan to replace the image of one waypoint.
type Switch struct {
	// Effects lists what only the current pods hold and, for a revert, what Envoy
	// cannot run.
	Effects
	// Steps is empty if the Gateway already requests the image.
	Steps []KubectlStep

	cluster  *Snapshot
	waypoint waypointRef
	toEnvoy  bool
	to       string // the image to request; empty for Istio's default
	undo     []KubectlStep
	settings map[string]string // see [Snapshot.proxySettings]
}

// SwitchTarget returns the name of the waypoint that "waypoint switch" acts on.
// An empty name selects the namespace's default waypoint.
func (sn *Snapshot) SwitchTarget(name string) (string, error) {
	if err := sn.unread[gatewayKind]; err != nil {
		return "", err
	}
	w := sn.chooseWaypoint(name)
	g := sn.findGateway(w.name)
	switch {
	case w.namespace != sn.namespaceName():
		return "", fmt.Errorf("namespace %s uses the shared waypoint %s: to switch it for all of its users, pass -n %s",
			sn.namespaceName(), w, w.namespace)
	case g != nil && g.Spec.GatewayClassName == eastWestClass:
		return "", fmt.Errorf("cannot switch Gateway %s, because an east-west gateway's traffic cannot be verified from one cluster: "+
			"run \"waypoint preflight %s -n %s\", and then set or remove its annotation %s",
			w, w.name, w.namespace, proxyImageAnnotation)
	case g != nil && g.Spec.GatewayClassName != waypointClass:
		return "", fmt.Errorf("cannot switch Gateway %s: its class is %s, not %s", w, g.Spec.GatewayClassName, waypointClass)
	case g == nil && name == "" && len(sn.waypointNames()) > 0:
		return "", fmt.Errorf("namespace %s has no default waypoint, so name one%s", w.namespace, existingWaypointsHint(sn.waypointNames()))
	case g == nil:
		return "", sn.notFoundError(w.name)
	case g.isManualGateway():
		return "", fmt.Errorf("waypoint %s: %w", w, ErrNotManaged)
	}
	return w.name, nil
}

// OtherSwitchNotes names each waypoint of the namespace but the given one, with
// the command that switches it to image. An empty image stands for a revert.
func (sn *Snapshot) OtherSwitchNotes(waypoint, image string, dryRun bool) (notes []string) {
	flags := []string{"--image", image}
	if image == "" {
		flags = []string{"--revert"}
	}
	if dryRun {
		flags = append(flags, "--dry-run")
	}
	for _, name := range sn.waypointNames() {
		advice := "run: " + sn.kubectl.WaypointCommandLine(append([]string{"switch", name, "-n", sn.namespaceName()}, flags...)...)
		if sn.findGateway(name).isManualGateway() {
			advice = ErrNotManaged.Error()
		}
		if name != waypoint {
			addOnce(&notes, "waypoint %s/%s is not included; %s", sn.namespaceName(), name, advice)
		}
	}
	return notes
}

// PlanSwitch returns the plan that makes the named waypoint, a result of
// [Snapshot.SwitchTarget], run image. runsEnvoy is true if it is known to run
// Envoy today.
func (sn *Snapshot) PlanSwitch(waypoint, image string, runsEnvoy bool) *Switch {
	g := sn.findGateway(waypoint)
	annotations := jsonObject{proxyImageAnnotation: image}
	current := g.Metadata.Annotations[proxyImageAnnotation]
	if runsEnvoy && current != image && sn.runsImage(waypoint, current) {
		annotations[envoyImageAnnotation] = current
	}
	s := sn.newSwitch(g, annotations)
	sn.newHoldCheck(&s.Effects).checkRestarts(s.Steps, false)
	return s
}

// runsImage reports whether a ready pod of the named waypoint has the image. The
// Gateway's annotation may instead be left from an attempt that failed.
func (sn *Snapshot) runsImage(waypoint, image string) bool {
	w, err := sn.workload(waypoint)
	for i := 0; err == nil && i < len(w.pods); i++ {
		if w.pods[i].Ready() && w.pods[i].Image() == image {
			return true
		}
	}
	return false
}

// workload returns the pods of the named waypoint, without its Deployment.
func (sn *Snapshot) workload(waypoint string) (*waypointWorkload, error) {
	return decodeWorkload(sn.kubectl, slices.DeleteFunc(slices.Clone(sn.Pods), func(p kubeObject) bool {
		return p.Metadata.Labels[gatewayNameLabel] != waypoint
	}))
}

// PlanRevert is like [Snapshot.PlanSwitch], but returns the waypoint to Envoy.
// It needs no running pod.
func (sn *Snapshot) PlanRevert(waypoint string, runsEnvoy bool) *Switch {
	g := sn.findGateway(waypoint)
	annotations := jsonObject{proxyImageAnnotation: nil, envoyImageAnnotation: nil}
	if current := g.Metadata.Annotations[proxyImageAnnotation]; runsEnvoy && sn.runsImage(waypoint, current) {
		annotations[proxyImageAnnotation] = current
	} else if image := g.Metadata.Annotations[envoyImageAnnotation]; image != "" {
		annotations[proxyImageAnnotation] = image
	}
	s := sn.newSwitch(g, annotations)
	s.toEnvoy = true
	sn.newHoldCheck(&s.Effects).checkRestarts(s.Steps, true)
	if len(s.Steps) > 0 && !runsEnvoy {
		s.checkEnvoyCanRun(g)
	}
	return s
}

func (sn *Snapshot) newSwitch(g *kubeObject, annotations jsonObject) *Switch {
	s := &Switch{
		cluster:  sn,
		waypoint: waypointRef{sn.namespaceName(), g.Metadata.Name},
		to:       stringAt(annotations, proxyImageAnnotation),
		settings: sn.proxySettings(g),
	}
	previous := jsonObject{}
	for name := range annotations {
		old, set := g.Metadata.Annotations[name]
		switch {
		case old == stringAt(annotations, name):
			delete(annotations, name)
		case set:
			previous[name] = old
		default:
			previous[name] = nil
		}
	}
	if len(annotations) > 0 {
		// istiod reads the image from the Gateway's own metadata, even if the
		// pods get their annotations from spec.infrastructure.
		s.Steps = []KubectlStep{annotateStep(g, annotations)}
		s.undo = []KubectlStep{annotateStep(g, previous)}
		s.Steps[0].keepsOwners = true
		s.undo[0].keepsOwners = true
	}
	return s
}

// podSettings returns the fields of the Gateway o that configure its pods.
func (o *kubeObject) podSettings() *envoyfilter.Gateway {
	var g envoyfilter.Gateway
	_ = json.Unmarshal(o.raw, &g) // the API server has validated it
	return &g
}

// goFilterURL is the start of the URL that selects a filter in gowaypoint's binary.
const goFilterURL = "oci://gowaypoint.invalid/"

// checkEnvoyCanRun adds to s.Effects what the Gateway g would lose on Envoy.
func (s *Switch) checkEnvoyCanRun(g *kubeObject) {
	sn := s.cluster
	for _, n := range sn.namespaces() {
		if err := joinUnread(n.unread); err != nil {
			addOnce(&s.NotChecked, "Go filters in namespace %s: %s", n.namespaceName(), oneLine(err))
		}
	}
	if sn.meshWideErr != nil {
		addOnce(&s.NotChecked, "mesh-wide Go filters: %s", oneLine(sn.meshWideErr))
	}
	if g.isShared() && sn.usersErr != nil {
		addOnce(&s.NotChecked, "Go filters of other namespaces: %s", oneLine(sn.usersErr))
	}
	for _, e := range sn.allPolicies() {
		spec := e.specJSON()
		if !strings.Contains(spec, goFilterURL) || !sn.attachesTo(&e, s.waypoint) {
			continue
		}
		effect := "its requests would fail"
		if strings.Contains(spec, `"FAIL_OPEN"`) {
			effect = "requests would skip it"
		}
		name := fmt.Sprintf("%s %s/%s", e.Kind, e.namespace(), e.Metadata.Name)
		addOnce(&s.Unsafe, "Envoy cannot run the Go filter of %s, so %s", name, effect)
		addOnce(&s.Fixes, "delete %s, or replace it with a Wasm module or a Lua script", name)
	}
	pin := s.settings[envoyfilter.PinVariable]
	s.checkEnvoyGetsPatches(cmp.Or(pin, bootstrap.IstioVersion), cmp.Or(pin, sn.istio.Version))
	if _, set := s.settings[proxysetting.TrustedGateways]; set {
		s.reportIgnoredGateways()
	}
}

// reportIgnoredGateways adds to s.Effects that Envoy trusts every caller, and the steps
// that return to it with neither an outage nor an opening. They come last, because --force
// overrides all other findings too.
func (s *Switch) reportIgnoredGateways() {
	const setting = proxysetting.TrustedGateways
	addOnce(&s.Unsafe, "Envoy ignores %s, so any caller could set x-forwarded-for", setting)
	s.Fixes = append(s.Fixes,
		"first, make sure that no policy relies on a forwarded address alone, for example with a gateway's principal beside "+
			"remoteIpBlocks: "+guidesURL+"migrate.md#roll-back-with-a-list-of-gateways",
		"then, once nothing else is reported as unsafe, run this command with --force",
		"remove "+setting+" only after Envoy runs, because gowaypoint may deny your gateways' requests without it")
}

// checkEnvoyGetsPatches adds to s.Effects the EnvoyFilters that apply at the
// version reported today, but not at Envoy's, which is empty if it is unknown.
func (s *Switch) checkEnvoyGetsPatches(today, envoy string) {
	filters, err := s.cluster.readEnvoyFilters()
	if err != nil {
		addOnce(&s.NotChecked, "EnvoyFilters that are limited to a proxyVersion: %s", oneLine(err))
	}
	for _, c := range filters.Conditions(envoyfilter.Waypoint{
		Namespace: s.waypoint.namespace,
		Gateway:   s.waypoint.name,
		PodLabels: map[string]string{gatewayNameLabel: s.waypoint.name},
	}) {
		if !c.Matches(today) {
			continue
		}
		if envoy == "" {
			addOnce(&s.NotChecked, "whether EnvoyFilter %s matches Envoy's version", c.Filter)
		} else if !c.Matches(envoy) {
			addOnce(&s.Unsafe, "istiod would stop applying a patch of EnvoyFilter %s, because its proxyVersion %s does not match Envoy's version %s",
				c.Filter, c.Expression, envoy)
			addOnce(&s.Fixes, "change the proxyVersion of EnvoyFilter %s to match both versions", c.Filter)
		}
	}
}

// attachesTo reports whether a target of the policy or extension o is the
// waypoint w or uses it.
func (sn *Snapshot) attachesTo(o *kubeObject, w waypointRef) bool {
	if sn.attachesToGateway(o, w) {
		return true
	}
	n := sn.in(o.namespace())
	return n != nil && slices.ContainsFunc(slices.Concat(n.Services, n.entries), func(s kubeObject) bool {
		canary, _ := declaredCanary(&s, &n.Namespace)
		return o.targets(s.Kind, s.Metadata.Name) && (n.effectiveWaypoint(&s) == w || canary == w)
	})
}

// attachesToGateway reports whether o applies to all traffic of the waypoint w.
func (sn *Snapshot) attachesToGateway(o *kubeObject, w waypointRef) bool {
	return (o.namespace() == w.namespace && o.targetsGateway(w.name)) ||
		(o.namespace() == sn.istio.RootNamespace && o.targets("GatewayClass", waypointClass))
}
