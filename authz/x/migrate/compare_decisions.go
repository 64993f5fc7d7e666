package migrate

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// A sidecarMigrationProgress describes which steps of a namespace's migration
// from sidecars to a waypoint have been completed.
type sidecarMigrationProgress struct {
	numFilesApplied     int  // number of SidecarToWaypointPlan.Files applied
	servicesUseWaypoint bool // the Services use the waypoint
	podsRestarted       bool // the pods no longer have sidecars
	oldResourcesDeleted bool // SidecarToWaypointPlan.ReplacedResources has been deleted
}

// manifestsAfterCompletedSteps returns the manifests of the mesh as they would
// be after the migration steps that s marks as completed. It parses the plan's
// generated files, so the result contains exactly the manifests that the user
// applies.
func (p *SidecarToWaypointPlan) manifestsAfterCompletedSteps(s sidecarMigrationProgress) (*manifest.Set, error) {
	var sources []manifest.SourceFile
	for _, f := range p.Files[:s.numFilesApplied] {
		sources = append(sources, manifest.SourceFile{Name: f.Name, Data: f.YAML})
	}
	added, err := manifest.Read(sources, manifest.Options{})
	if err != nil {
		return nil, fmt.Errorf("the generated manifests are invalid: %w", err)
	}
	labels := map[string]string{"istio-injection": "enabled"}
	if s.podsRestarted {
		labels = map[string]string{"istio.io/dataplane-mode": "ambient"}
	}
	set := p.originalMesh.Clone(p.Namespace, labels)
	if s.oldResourcesDeleted {
		set.Policies = slices.DeleteFunc(set.Policies, func(x manifest.Policy) bool {
			return slices.Contains(p.ReplacedResources,
				istio.Object{Kind: "AuthorizationPolicy", Namespace: x.Namespace, Name: x.Name})
		})
		set.Authentications = slices.DeleteFunc(set.Authentications, func(x manifest.RequestAuthentication) bool {
			return slices.Contains(p.ReplacedResources,
				istio.Object{Kind: "RequestAuthentication", Namespace: x.Namespace, Name: x.Name})
		})
	}
	set.Policies = append(set.Policies, added.Policies...)
	set.Authentications = append(set.Authentications, added.Authentications...)
	if len(set.Authentications) == 0 {
		// Without any RequestAuthentication, the evaluator would assume that
		// every JWT is verified. Keeping the old ones prevents that, and
		// ztunnel ignores them.
		set.Authentications = p.originalMesh.Authentications
	}
	set.Mesh.Gateways = append(set.Mesh.Gateways, added.Mesh.Gateways...)
	waypoint := &istio.Object{
		Group: "gateway.networking.k8s.io", Kind: "Gateway", Namespace: p.Namespace, Name: p.Waypoint,
	}
	for i := range set.Mesh.Services {
		svc := &set.Mesh.Services[i]
		if s.servicesUseWaypoint && svc.Kind == "Service" && svc.Namespace == p.Namespace &&
			slices.Contains(p.Services, svc.Name) {
			svc.Waypoint = waypoint
		}
	}
	for i := range set.Mesh.Workloads {
		if w := &set.Mesh.Workloads[i]; s.podsRestarted && w.Namespace == p.Namespace && !w.Gateway {
			w.Mode = istio.Ambient
		}
	}
	return set, nil
}

// A DecisionDifference lists the requests to one destination that would be
// allowed or denied differently after migrating from sidecars to a waypoint.
type DecisionDifference struct {
	// DestinationName is a Service, a Gateway, or a workload whose pods are
	// called directly.
	DestinationName string                      `json:"target"`
	TCP             bool                        `json:"tcp"`
	Changes         []policydiff.DecisionChange `json:"changes"`
	// ChangeListIsIncomplete is true if the search for changes reached its
	// limit.
	ChangeListIsIncomplete bool `json:"truncated,omitempty"`
}

// FindChangedAuthzDecisions returns the authorization decisions that differ
// between the mesh with sidecars and the fully migrated mesh. It omits one
// expected difference: after the migration, the waypoint itself may connect to
// the pods.
func (p *SidecarToWaypointPlan) FindChangedAuthzDecisions() ([]DecisionDifference, error) {
	after, err := p.manifestsAfterCompletedSteps(sidecarMigrationProgress{
		numFilesApplied: len(p.Files), servicesUseWaypoint: true, podsRestarted: true,
		oldResourcesDeleted: true,
	})
	if err != nil {
		return nil, err
	}
	paths, err := manifest.ParsePathNormalization(p.originalMesh.PathNormalization())
	if err != nil {
		return nil, err
	}
	clients := proxypath.RepresentativeClientIdentities(after) // These clients bypass the waypoint.
	var differences []DecisionDifference
	for _, target := range p.listDestinationsInNamespace() {
		for _, tcp := range []bool{false, true} {
			options := policydiff.Options{ExtraClientIdentities: clients}
			for _, port := range p.originalMesh.Ports(target) {
				if port.HTTP != tcp {
					options.Ports = append(options.Ports, port.Number)
				}
			}
			if len(options.Ports) == 0 && len(p.originalMesh.Ports(target)) > 0 {
				continue
			}
			if len(options.Ports) == 1 {
				options.DefaultRequest.Port = options.Ports[0]
			}
			name := manifest.ObjectName(target)
			pathOptions := proxypath.ClientAndDestinationOptions{
				TargetOptions: manifest.TargetOptions{TargetName: name, TCP: tcp}, SkipTargetNameCheck: true,
			}
			report, err := policydiff.Compare(policydiff.PolicyRevision{
				Manifests: p.originalMesh, PathOptions: paths, Options: pathOptions,
			},
				policydiff.PolicyRevision{Manifests: after, PathOptions: paths, Options: pathOptions}, options)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			report.Changes = slices.DeleteFunc(report.Changes, func(c policydiff.DecisionChange) bool {
				return target.Kind == "Workload" && c.After.Decision == policydiff.Allowed &&
					strings.TrimPrefix(c.ExampleRequest.ClientIdentity, "spiffe://") == p.WaypointIdentity
			})
			if len(report.Changes) > 0 || report.Coverage.SearchLimitReached {
				differences = append(differences,
					DecisionDifference{name, tcp, report.Changes, report.Coverage.SearchLimitReached})
			}
		}
	}
	return differences, nil
}

// listDestinationsInNamespace returns the Services, workloads and Gateways in
// the namespace that a client can call.
func (p *SidecarToWaypointPlan) listDestinationsInNamespace() (targets []istio.Object) {
	add := func(o istio.Object) {
		if o.Namespace == p.Namespace && !slices.Contains(targets, o) {
			targets = append(targets, o)
		}
	}
	for _, s := range p.originalMesh.Mesh.Services {
		if len(s.Selector) > 0 {
			add(s.Object)
		}
	}
	for _, w := range p.originalMesh.Workloads(p.Namespace) {
		add(istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name})
	}
	for _, o := range proxypath.DestinationsAffectedByPolicies(p.originalMesh) {
		if g := p.originalMesh.GatewayByName(o.Namespace, o.Name); o.Kind != "Gateway" || g != nil && !g.IsWaypoint() {
			add(o)
		}
	}
	return targets
}
