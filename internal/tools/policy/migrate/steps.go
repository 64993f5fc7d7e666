package migrate

import (
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// A Step is one action of a migration.
type Step struct {
	Action Action
	File   StepManifestFile // for Apply
	// Objects lists the Services for UseWaypoint, the workloads for OptOut, and
	// the policies for Delete.
	Objects []istio.Object
}

// An Action is the kind of a [Step].
type Action int

// The actions of a migration.
const (
	Apply       Action = iota
	UseWaypoint        // label Services, for clients in the mesh and for gateways
	OptOut             // label the pods that must stay outside the mesh
	Restart            // label the Namespace and replace the sidecars
	Delete
)

// addSteps orders the steps so that the old or the new policies protect the pods
// at all times. The old DENY and CUSTOM policies go before the restart, because
// ztunnel would enforce them without their HTTP conditions.
func (p *migrationPlanner) addSteps() {
	add := func(action Action, objects []istio.Object) {
		if len(objects) > 0 {
			p.Steps = append(p.Steps, Step{Action: action, Objects: objects})
		}
	}
	apply := func(kinds ...FileKind) {
		for _, f := range p.Files {
			if slices.Contains(kinds, f.Kind) {
				p.Steps = append(p.Steps, Step{Action: Apply, File: f})
			}
		}
	}
	var services, outside, denials, others []istio.Object
	for _, name := range p.Services {
		services = append(services, istio.Object{Kind: "Service", Namespace: p.Namespace, Name: name})
	}
	for _, w := range p.originalMesh.Workloads(p.Namespace) {
		t := p.originalMesh.PodTemplate(w)
		if w.Mode == istio.NotInMesh && !t.HostNetwork && w.Labels[mesh.LabelDataplaneMode] == "" {
			outside = append(outside, istio.Object{Kind: t.Kind, Namespace: w.Namespace, Name: w.Name})
		}
	}
	for _, o := range p.ReplacedResources {
		x := p.originalMesh.Policy(o.Namespace, o.Name)
		if o.Kind == "AuthorizationPolicy" && slices.Contains([]string{"DENY", "CUSTOM"}, x.Spec.GetAction().String()) {
			denials = append(denials, o)
		} else {
			others = append(others, o)
		}
	}
	apply(WaypointFile, ZtunnelFile)
	add(UseWaypoint, services)
	apply(DenyDirectAccessFile)
	add(Delete, denials)
	add(OptOut, outside)
	p.Steps = append(p.Steps, Step{Action: Restart})
	add(Delete, others)
}

// meshAfter returns the mesh as it is after the first n steps. It parses the
// generated files, so the result has exactly what the user applies.
func (p *Plan) meshAfter(n int) (*manifest.Set, error) {
	labels := p.originalMesh.NamespaceLabels(p.Namespace)
	if labels == nil {
		labels = map[string]string{}
	}
	set := p.originalMesh.Clone(p.Namespace, labels)
	set.HasAllAuthentications = set.HasAllAuthentications || len(set.Authentications) > 0
	waypoint := &istio.Object{
		Group:     "gateway.networking.k8s.io",
		Kind:      "Gateway",
		Namespace: p.Namespace,
		Name:      p.Waypoint,
	}
	set.AbsentGateways = []istio.Gateway{{Namespace: p.Namespace, Name: p.Waypoint}}
	for _, step := range p.Steps[:n] {
		switch step.Action {
		case Apply:
			added, err := manifest.Read([]manifest.SourceFile{{Name: step.File.Name, Data: step.File.YAML}},
				manifest.Options{})
			if err != nil {
				return nil, fmt.Errorf("the generated manifests are invalid: %w", err)
			}
			set.Policies = append(set.Policies, added.Policies...)
			set.Authentications = append(set.Authentications, added.Authentications...)
			set.Mesh.Gateways = append(set.Mesh.Gateways, added.Mesh.Gateways...)
		case UseWaypoint:
			for i := range set.Mesh.Services {
				if svc := &set.Mesh.Services[i]; slices.Contains(step.Objects, svc.Object) {
					svc.Waypoint = waypoint
					set.SendIngressThroughWaypoint(svc.Object)
				}
			}
		case Restart:
			delete(labels, mesh.LabelInjection)
			delete(labels, mesh.LabelRevision)
			labels[mesh.LabelDataplaneMode] = "ambient"
			for i := range set.Mesh.Workloads {
				if w := &set.Mesh.Workloads[i]; w.Namespace == p.Namespace {
					w.Mode = modeAfterRestart(set, w)
				}
			}
		case Delete:
			deleted := func(kind, namespace, name string) bool {
				return slices.Contains(step.Objects, istio.Object{Kind: kind, Namespace: namespace, Name: name})
			}
			set.Policies = slices.DeleteFunc(set.Policies, func(x manifest.Policy) bool {
				return deleted("AuthorizationPolicy", x.Namespace, x.Name)
			})
			set.Authentications = slices.DeleteFunc(set.Authentications, func(x manifest.RequestAuthentication) bool {
				return deleted("RequestAuthentication", x.Namespace, x.Name)
			})
		case OptOut: // These pods keep their mode.
		}
	}
	return set, nil
}

// modeAfterRestart returns the mode of w once its Namespace is in ambient mode
// and no label asks for a sidecar.
func modeAfterRestart(set *manifest.Set, w *istio.Workload) istio.Mode {
	if w.Gateway || w.Mode != istio.HasSidecar {
		return w.Mode
	}
	own := map[string]string{mesh.LabelDataplaneMode: w.Labels[mesh.LabelDataplaneMode]}
	return set.PodTemplate(w).Mode(own, manifest.EnrollmentLabels(istio.Ambient))
}
