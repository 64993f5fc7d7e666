package proxypath

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// Waypoints are often created and enrolled with istioctl, so a Gateway or a label
// that is not in the input may exist all the same. This file lists the cases that
// the input leaves open.

// A waypointCase is one value that the option Waypoint could have.
type waypointCase struct {
	waypoint  string // namespace/name, or manifest.NoWaypoint
	condition string
}

// A labelState says how much the input shows about a Service that no label gives a waypoint.
type labelState uint8

const (
	labelIrrelevant labelState = iota // its pods have sidecars, and nothing suggests a waypoint
	labelAbsent                       // the input has the objects that could have the label
	labelAssumed                      // the question is what the policies decide when they are enforced
	labelUnknown                      // it may use any waypoint
)

// possibleServiceWaypoints returns the waypoints that the Service or ServiceEntry
// o may use. It returns nil if the options or the input decide.
func (f *pathFinder) possibleServiceWaypoints(o istio.Object) []waypointCase {
	if f.Waypoint != "" || f.client.bypassReason != "" {
		return nil
	}
	labeled, _ := f.manifests.NamespaceWaypoint(o.Namespace)
	if s := f.manifests.Service(o); s != nil {
		labeled = s.Waypoint
	}
	if labeled != nil {
		return f.casesForLabel(*labeled, o.Namespace, "service")
	}
	state := f.labelStateOf(o)
	all := f.suggestedWaypoints(o, state)
	if f.manifests.Counterpart != nil {
		return f.casesForDiff(o, state, all)
	}
	return casesFor("the "+o.Kind+" uses", all)
}

// labelStateOf returns the state of o, whose labels in the input name no waypoint.
func (f *pathFinder) labelStateOf(o istio.Object) labelState {
	set := f.manifests
	_, known := set.NamespaceWaypoint(o.Namespace)
	s := set.Service(o)
	if s != nil {
		known = !s.WaypointUnknown
	}
	hasSidecars := f.DefaultPodMode == istio.HasSidecar
	switch {
	case set.MayBeLabeled(o.Namespace) && hasSidecars:
		return labelIrrelevant
	case set.MayBeLabeled(o.Namespace):
		return labelUnknown
	case known && (s != nil || !f.isTargeted(o)):
		return labelAbsent
	case hasSidecars && s != nil && !f.isTargeted(o):
		return labelIrrelevant // only a policy could suggest a waypoint in front of sidecars
	}
	all := set.WaypointsFor(o.Namespace, "service")
	hasShared := slices.ContainsFunc(all, func(w istio.Object) bool { return w.Namespace != o.Namespace })
	if set.HasOnlyPolicies("") || (f.AssumeEnforced && len(all) <= 1) || (set.HasOnlyPolicies(o.Namespace) && !hasShared) {
		return labelAssumed
	}
	return labelUnknown
}

// suggestedWaypoints returns the waypoints that every command tries for o.
func (f *pathFinder) suggestedWaypoints(o istio.Object, state labelState) []istio.Object {
	if state == labelAbsent {
		return f.hintedWaypoints(o)
	}
	if state != labelUnknown {
		return nil
	}
	all := f.manifests.WaypointsFor(o.Namespace, "service")
	isTargeted := f.isTargeted(o)
	hasLocal := slices.ContainsFunc(all, func(w istio.Object) bool { return w.Namespace == o.Namespace })
	if (isTargeted || f.hasClassPolicy()) && !hasLocal {
		all = append(all, istio.Object{Namespace: o.Namespace, Name: "waypoint"}) // istioctl's default name
	}
	if isTargeted {
		all = append(all, f.admittedWaypoints(o)...)
	}
	return append(all, f.hintedWaypoints(o)...)
}

// possiblePodWaypoints is like possibleServiceWaypoints, for requests to the
// addresses of w's pods.
func (f *pathFinder) possiblePodWaypoints(w *istio.Workload) []waypointCase {
	set := f.manifests
	switch {
	case f.Waypoint != "" || f.client.bypassReason != "" || set.IsGateway(w.Namespace, w.Labels):
		return nil
	case w.Waypoint != nil:
		return f.casesForLabel(*w.Waypoint, w.Namespace, "workload")
	case !f.mayUseAnyWaypoint(w):
		return casesFor("the pods use", f.hintedPodWaypoints(w))
	}
	return casesFor("the pods use", set.WaypointsFor(w.Namespace, "workload"))
}

// mayUseAnyWaypoint reports whether the waypoint of w's pods depends on labels of
// their Namespace that the input does not show.
func (f *pathFinder) mayUseAnyWaypoint(w *istio.Workload) bool {
	_, known := f.manifests.NamespaceWaypoint(w.Namespace)
	_, hasOwnLabel := w.Labels[mesh.LabelUseWaypoint]
	return !hasOwnLabel && (!known || f.manifests.MayBeLabeled(w.Namespace)) &&
		f.DefaultPodMode != istio.HasSidecar && !f.assumesEnforcement(w.Namespace)
}

// assumesEnforcement reports whether the question is what the policies of
// namespace decide when they are enforced.
func (f *pathFinder) assumesEnforcement(namespace string) bool {
	return f.AssumeEnforced || f.manifests.HasOnlyPolicies(namespace)
}

// casesForLabel returns the cases for an object in namespace whose label names
// waypoint, or nil if the input shows whether that label has an effect. traffic
// is "service" or "workload".
func (f *pathFinder) casesForLabel(waypoint istio.Object, namespace, traffic string) []waypointCase {
	name := waypoint.Namespace + "/" + waypoint.Name
	gateway := "the Gateway " + name
	_, hasNamespace := f.manifests.NamespaceWaypoint(waypoint.Namespace)
	describesPods := hasNamespace && len(f.manifests.Workloads(namespace)) > 0 && traffic == "service"
	g := f.manifests.GatewayByName(waypoint.Namespace, waypoint.Name)
	if f.AssumeEnforced && !describesPods {
		return nil
	}
	switch {
	case g != nil && g.IsWaypoint() && g.Takes(traffic) && f.manifests.MayReject(waypoint, namespace):
		return []waypointCase{
			{manifest.NoWaypoint, gateway + " rejects the Namespace's labels"},
			{name, gateway + " accepts the Namespace's labels"},
		}
	case HasUnknownClass(g) && g.Takes(traffic):
		gateway += ", of class " + g.Class + ","
		return []waypointCase{
			{manifest.NoWaypoint, gateway + " is not a waypoint"}, {name, gateway + " enforces policies as Istio's waypoints do"},
		}
	case g != nil || f.manifests.LacksGateway(waypoint):
		return nil
	case traffic == "workload":
		return []waypointCase{
			{manifest.NoWaypoint, gateway + " does not handle workloads"}, {name, gateway + " handles workloads"},
		}
	default:
		return []waypointCase{{manifest.NoWaypoint, gateway + " does not exist"}, {name, gateway + " exists"}}
	}
}

// casesFor returns a case for each of waypoints and one for none, or nil if there
// are no waypoints. Their conditions start with subject.
func casesFor(subject string, waypoints []istio.Object) []waypointCase {
	if len(waypoints) == 0 {
		return nil
	}
	all := []waypointCase{{manifest.NoWaypoint, subject + " no waypoint"}}
	for _, w := range waypoints {
		name := w.Namespace + "/" + w.Name
		if c := (waypointCase{name, subject + " waypoint " + name}); !slices.Contains(all, c) {
			all = append(all, c)
		}
	}
	return all
}

// forEachWaypoint returns a finder for each of cases, or only f if there are none.
func (f *pathFinder) forEachWaypoint(cases []waypointCase) []*pathFinder {
	if cases == nil {
		return []*pathFinder{f}
	}
	var all []*pathFinder
	for _, c := range cases {
		if !slices.Contains(f.foundPaths.waypoints, c.waypoint) {
			f.foundPaths.waypoints = append(f.foundPaths.waypoints, c.waypoint)
		}
		g := f.assuming(c.condition)
		g.Waypoint = c.waypoint
		all = append(all, g)
	}
	return all
}
