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

// A state is a point in the migration.
type state struct {
	files     int  // how many files have been applied
	bound     bool // the Services use the waypoint
	restarted bool // the pods have lost their sidecars
	deleted   bool // the replaced resources are gone
}

// at returns the mesh in the given state. It reads the generated files, so the
// comparison covers exactly what the user applies.
func (p *Plan) at(s state) (*manifest.Set, error) {
	var sources []manifest.Source
	for _, f := range p.Files[:s.files] {
		sources = append(sources, manifest.Source{Name: f.Name, Data: f.YAML})
	}
	added, err := manifest.Read(sources, manifest.Options{})
	if err != nil {
		return nil, fmt.Errorf("the generated manifests are invalid: %w", err)
	}
	labels := map[string]string{"istio-injection": "enabled"}
	if s.restarted {
		labels = map[string]string{"istio.io/dataplane-mode": "ambient"}
	}
	set := p.before.Clone(p.Namespace, labels)
	if s.deleted {
		set.Policies = slices.DeleteFunc(set.Policies, func(x manifest.Policy) bool {
			return slices.Contains(p.Replaced, istio.Object{Kind: "AuthorizationPolicy", Namespace: x.Namespace, Name: x.Name})
		})
		set.Authentications = slices.DeleteFunc(set.Authentications, func(x manifest.RequestAuthentication) bool {
			return slices.Contains(p.Replaced, istio.Object{Kind: "RequestAuthentication", Namespace: x.Namespace, Name: x.Name})
		})
	}
	set.Policies = append(set.Policies, added.Policies...)
	set.Authentications = append(set.Authentications, added.Authentications...)
	if len(set.Authentications) == 0 {
		// Without any RequestAuthentication, the evaluator would assume that every JWT
		// is verified. The old ones prevent that, and ztunnel ignores them.
		set.Authentications = p.before.Authentications
	}
	set.Mesh.Gateways = append(set.Mesh.Gateways, added.Mesh.Gateways...)
	waypoint := &istio.Object{Group: "gateway.networking.k8s.io", Kind: "Gateway", Namespace: p.Namespace, Name: p.Waypoint}
	for i := range set.Mesh.Services {
		svc := &set.Mesh.Services[i]
		if s.bound && svc.Kind == "Service" && svc.Namespace == p.Namespace && slices.Contains(p.Services, svc.Name) {
			svc.Waypoint = waypoint
		}
	}
	for i := range set.Mesh.Workloads {
		if w := &set.Mesh.Workloads[i]; s.restarted && w.Namespace == p.Namespace && !w.Gateway {
			w.Mode = istio.Ambient
		}
	}
	return set, nil
}

// A Difference lists the decisions that the migration changes for one destination.
type Difference struct {
	// Target is a Service, a Gateway, or a workload whose pods are called directly.
	Target  string              `json:"target"`
	TCP     bool                `json:"tcp"`
	Changes []policydiff.Change `json:"changes"`
	// Truncated is true if the search for changes reached its limit.
	Truncated bool `json:"truncated,omitempty"`
}

// Compare returns the decisions that differ between the sidecars and the completed
// migration, other than the waypoint's own access to the pods.
func (p *Plan) Compare() ([]Difference, error) {
	after, err := p.at(state{files: len(p.Files), bound: true, restarted: true, deleted: true})
	if err != nil {
		return nil, err
	}
	paths, err := manifest.Normalization(p.before.PathNormalization())
	if err != nil {
		return nil, err
	}
	clients := proxypath.Clients(after) // They bypass the waypoint.
	var differences []Difference
	for _, target := range p.targets() {
		for _, tcp := range []bool{false, true} {
			options := policydiff.Options{Clients: clients}
			for _, port := range p.before.Ports(target) {
				if port.HTTP != tcp {
					options.Ports = append(options.Ports, port.Number)
				}
			}
			if len(options.Ports) == 0 && len(p.before.Ports(target)) > 0 {
				continue
			}
			if len(options.Ports) == 1 {
				options.Defaults.Port = options.Ports[0]
			}
			name := manifest.ObjectName(target)
			question := proxypath.Options{Choice: manifest.Choice{For: name, TCP: tcp}, Exact: true}
			report, err := policydiff.Compare(policydiff.Side{Set: p.before, Paths: paths, Options: question},
				policydiff.Side{Set: after, Paths: paths, Options: question}, options)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			report.Changes = slices.DeleteFunc(report.Changes, func(c policydiff.Change) bool {
				return target.Kind == "Workload" && c.After.Word == policydiff.Allowed && strings.TrimPrefix(c.Witness.Source, "spiffe://") == p.Identity
			})
			if len(report.Changes) > 0 || report.Coverage.Truncated {
				differences = append(differences, Difference{name, tcp, report.Changes, report.Coverage.Truncated})
			}
		}
	}
	return differences, nil
}

// targets returns everything in the namespace that a client can call.
func (p *Plan) targets() (targets []istio.Object) {
	add := func(o istio.Object) {
		if o.Namespace == p.Namespace && !slices.Contains(targets, o) {
			targets = append(targets, o)
		}
	}
	for _, s := range p.before.Mesh.Services {
		if len(s.Selector) > 0 {
			add(s.Object)
		}
	}
	for _, w := range p.before.Workloads(p.Namespace) {
		add(istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name})
	}
	for _, o := range proxypath.Targets(p.before) {
		if g := p.before.Gateway(o.Namespace, o.Name); o.Kind != "Gateway" || g != nil && !g.IsWaypoint() {
			add(o)
		}
	}
	return targets
}
