package proxypath

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// An EnrollmentHint is a sign that kubectl or istioctl has set an istio.io/use-waypoint
// label that the input lacks.
type EnrollmentHint uint8

// The hints, from the weakest to the strongest.
const (
	NoHint          EnrollmentHint = iota
	UnusedWaypoint                 // the object may use a waypoint that nothing uses
	EnrollingScript                // a command in the input enrolls its namespace
)

// FindEnrollmentHint returns the hint for o, a Service, ServiceEntry or Workload that
// does not use a waypoint according to set. It also returns the waypoints that o may use.
func FindEnrollmentHint(set *manifest.Set, o istio.Object) (EnrollmentHint, []istio.Object) {
	if !mayLackLabel(set, o) {
		return NoHint, nil
	}
	traffic := "service"
	if o.Kind == "Workload" {
		traffic = "workload"
	}
	all := set.WaypointsFor(o.Namespace, traffic)
	enrolls := func(command string) bool { return mayEnroll(set, command, o.Namespace) }
	if slices.ContainsFunc(set.EnrollmentCommands, enrolls) {
		return EnrollingScript, all
	}
	all = slices.DeleteFunc(all, func(w istio.Object) bool {
		return set.GatewayByName(w.Namespace, w.Name) == nil || isUsed(set, w)
	})
	if len(all) == 0 {
		return NoHint, nil
	}
	return UnusedWaypoint, all
}

// mayLackLabel reports whether a command may have enrolled o in a waypoint.
func mayLackLabel(set *manifest.Set, o istio.Object) bool {
	if set.HasFinalLabels(o) || set.HasFinalLabels(istio.Object{Kind: "Namespace", Name: o.Namespace}) ||
		set.IsComplete("Namespace", o.Namespace) || set.DataplaneMode(o.Namespace) == istio.HasSidecar {
		return false
	}
	// A label that the other side of a diff has is managed in these files.
	if other := set.Counterpart; other != nil {
		inherited, _ := other.NamespaceWaypoint(o.Namespace)
		if s := other.Service(o); inherited != nil || (s != nil && s.Waypoint != nil) {
			return false
		}
	}
	return true
}

// mayEnroll reports whether command names namespace, or no namespace at all.
func mayEnroll(set *manifest.Set, command, namespace string) bool {
	words := commandWords(command)
	isDefined := func(word string) bool {
		_, isNamespace := set.NamespaceWaypoint(word)
		return isNamespace
	}
	namesAny := slices.ContainsFunc(words, isDefined) || spellsOutNamespaces(command)
	return slices.Contains(words, namespace) || !namesAny
}

var (
	commandSeparator = lazyregexp.New(`[;&|]`)
	// namespaceArgument matches a literal namespace in the flag -n, or as the object of
	// "kubectl label". A variable or a placeholder may stand for any namespace.
	namespaceArgument = lazyregexp.New(`\s(-n|--namespace)[\s=]*` + literalName + `(\s|$)|` +
		`\s(ns|namespaces?)([\s/]+` + literalName + `)+\s+(--overwrite\s+)?["']?istio\.io/`)
)

const literalName = `["']?[a-z0-9][-a-z0-9]*["']?`

// spellsOutNamespaces reports whether each enrolling command in line names its namespace.
func spellsOutNamespaces(line string) bool {
	return !slices.ContainsFunc(commandSeparator().Split(line, -1), func(command string) bool {
		enrolls := strings.Contains(command, "--enroll-namespace") || strings.Contains(command, mesh.LabelUseWaypoint)
		return enrolls && !namespaceArgument().MatchString(command)
	})
}

// isEnrolledByScript reports whether a command in set names the namespace of service, and
// enrolls either service or that whole namespace.
func isEnrolledByScript(set *manifest.Set, service istio.Object) bool {
	subjects := []string{"--enroll-namespace", "ns", "namespace", "namespaces", service.Name}
	isSubject := func(word string) bool { return slices.Contains(subjects, word) }
	return slices.ContainsFunc(set.EnrollmentCommands, func(command string) bool {
		words := commandWords(command)
		isUndo := slices.Contains(words, "none") || slices.Contains(words, "use-waypoint-")
		return slices.Contains(words, service.Namespace) && slices.ContainsFunc(words, isSubject) && !isUndo
	})
}

func commandWords(command string) []string {
	return strings.FieldsFunc(command, func(c rune) bool { return strings.ContainsRune(" \t\r\"'=/;", c) })
}

// isUsed reports whether a label in set names waypoint.
func isUsed(set *manifest.Set, waypoint istio.Object) bool {
	is := func(w *istio.Object) bool {
		return w != nil && w.Namespace == waypoint.Namespace && w.Name == waypoint.Name
	}
	return slices.ContainsFunc(set.Mesh.Services, func(s istio.Service) bool { return is(s.Waypoint) }) ||
		slices.ContainsFunc(set.Mesh.Workloads, func(w istio.Workload) bool { return is(w.Waypoint) }) ||
		slices.ContainsFunc(set.Namespaces(), func(name string) bool {
			inherited, _ := set.NamespaceWaypoint(name)
			return is(inherited)
		})
}

// hintedWaypoints returns the waypoints that o may use although its labels name none.
func (f *pathFinder) hintedWaypoints(o istio.Object) []istio.Object {
	if f.DefaultPodMode == istio.HasSidecar {
		return nil
	}
	hint, all := FindEnrollmentHint(f.manifests, o)
	if hint == EnrollingScript && len(all) == 0 && o.Kind != "Workload" {
		all = []istio.Object{{Namespace: o.Namespace, Name: "waypoint"}} // istioctl's default name
	}
	isNeeded := f.hasClassPolicy() || (o.Kind != "Workload" && f.isTargeted(o))
	if isNeeded || !f.AssumeEnforced || f.FollowsAllHints {
		return all
	}
	return slices.DeleteFunc(all, func(w istio.Object) bool {
		return !f.manifests.IsTargeted(manifest.GatewayObject(w.Namespace, w.Name))
	})
}

// hintedPodWaypoints is like hintedWaypoints for the pods of w.
func (f *pathFinder) hintedPodWaypoints(w *istio.Workload) []istio.Object {
	if w.Labels[mesh.LabelUseWaypoint] != "" || w.Mode != istio.Ambient {
		return nil
	}
	return f.hintedWaypoints(istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name})
}

// HasUnknownClass reports whether g belongs to another implementation than Istio. As a
// waypoint, it may or may not enforce Istio's policies.
func HasUnknownClass(g *istio.Gateway) bool {
	return g != nil && !g.IsWaypoint() && !slices.Contains([]string{"istio", "istio-remote", "istio-east-west"}, g.Class)
}
