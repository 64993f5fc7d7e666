// Package migrate converts the policies of a namespace from sidecars to a
// waypoint.
//
// A sidecar enforces all policies that select its pod. In ambient mode the work
// is split between the waypoint and ztunnel, so each such policy becomes up to
// two:
//
//   - A waypoint policy targets the Services of the selected pods. It has the
//     same rules, with pod ports translated to Service ports.
//   - A ztunnel policy keeps the selector and protects the pods from clients
//     that bypass the waypoint. ztunnel cannot inspect HTTP, so this policy is
//     made stricter where necessary. It always admits the waypoint.
//
// A Service uses the waypoint only if it has HTTP rules or routes. An L4 policy
// that selects no such Service stays as it is.
//
// The API of this package may change in any release.
package migrate

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A Plan describes the migration of one namespace from sidecars to a waypoint.
type Plan struct {
	Namespace string
	// Waypoint is the name of the waypoint's Gateway. The plan creates the
	// Gateway unless it is already in the input.
	Waypoint string
	// WaypointIdentity is the principal of the waypoint, from which the pods
	// will accept connections.
	WaypointIdentity string
	// Services are the names of the Services that will use the waypoint.
	Services []string
	// Files are the manifests to apply, in order. Empty files are omitted.
	Files []StepManifestFile
	// Steps lists the actions to perform, in order.
	Steps []Step
	// ReplacedResources lists the resources that the steps delete.
	ReplacedResources []istio.Object
	// Limitations describes the parts of the policies that could not be
	// converted exactly.
	Limitations []string
	// AssumesSidecars is true if the input does not show whether the namespace
	// has sidecars, so that the comparison had to assume it.
	AssumesSidecars bool

	originalMesh *manifest.Set
}

// A StepManifestFile holds the manifests for one step of the migration.
type StepManifestFile struct {
	Name string
	Kind FileKind
	YAML []byte
}

// A FileKind describes the contents of a [StepManifestFile].
type FileKind int

const (
	// WaypointFile contains the Gateway and its policies. It has no effect
	// until a Service uses the waypoint.
	WaypointFile FileKind = iota
	// ZtunnelFile contains the L4 policies that sidecars can enforce without
	// changing any decision, other than admitting the waypoint.
	ZtunnelFile
	// DenyDirectAccessFile contains the L4 policies that deny direct
	// connections because ztunnel cannot evaluate the HTTP conditions of a DENY
	// or CUSTOM policy.
	DenyDirectAccessFile
)

// A backedService is a Service in the migrated namespace, together with the
// workloads that it selects.
type backedService struct {
	*istio.Service
	workloads []*istio.Workload
	// noWorkload is true if the input has no workload for the Service, so that
	// only the labels of the Service's selector are known.
	noWorkload bool
	// usesWaypoint is true if the Service will use the waypoint.
	usesWaypoint bool
}

// A sidecarPolicy is an AuthorizationPolicy or RequestAuthentication that the
// namespace's sidecars enforce and that must be converted.
type sidecarPolicy struct {
	istio.Object
	selector *typev1beta1.WorkloadSelector
	// nil for a RequestAuthentication.
	policy                    *istio.Policy
	requestAuthenticationSpec *securityv1beta1.RequestAuthentication // nil for a policy
}

func (s sidecarPolicy) String() string { return s.Kind + " " + s.Namespace + "/" + s.Name }

// needsL7 reports whether enforcing s requires inspecting HTTP, which ztunnel
// cannot do.
func (s sidecarPolicy) needsL7() bool {
	return s.policy == nil || s.policy.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_CUSTOM ||
		s.policy.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_AUDIT ||
		slices.ContainsFunc(s.policy.Spec.GetRules(), ruleNeedsHTTP)
}

// A migrationPlanner holds the state of one call to [New].
type migrationPlanner struct {
	*Plan
	services  []*backedService
	usedNames map[string]bool // existing and generated resource names
	files     [3]yamlStream
}

// New plans the migration of a namespace to the waypoint with the given name.
func New(set *manifest.Set, namespace, waypoint string) (*Plan, error) {
	p := &migrationPlanner{
		Plan:      &Plan{Namespace: namespace, Waypoint: waypoint},
		usedNames: map[string]bool{},
	}
	var err error
	if p.originalMesh, err = assumeSidecarsInNamespace(set, namespace); err != nil {
		return nil, err
	}
	p.AssumesSidecars = p.originalMesh != set
	if set.AssumesTrustDomain() {
		return nil, fmt.Errorf("the generated policies name the waypoint's identity, which needs the trust domain; "+
			"pass the mesh's domain in --trust-domain, even if it is %s", manifest.DefaultTrustDomain)
	}
	sources := p.resourcesToConvert()
	if len(sources) == 0 {
		return nil, fmt.Errorf(
			"the input has no AuthorizationPolicy or RequestAuthentication for the pods of namespace %s", namespace)
	}
	p.assignServicesToWaypoint(sources)
	if err := p.addGateway(); err != nil {
		return nil, err
	}
	for _, s := range sources {
		p.convertResource(s)
	}
	for _, s := range p.services {
		p.checkRoutes(s, sources)
	}
	p.checkSidecars()
	for kind, name := range [...]string{"1-waypoint.yaml", "2-ztunnel.yaml", "3-deny-direct-access.yaml"} {
		if p.files[kind].err != nil {
			return nil, p.files[kind].err
		}
		if text := p.files[kind].text; len(text) > 0 {
			p.Files = append(p.Files, StepManifestFile{Name: name, Kind: FileKind(kind), YAML: text})
		}
	}
	p.addSteps()
	if err := p.checkZtunnelPolicies(); err != nil {
		return nil, err
	}
	return p.Plan, nil
}

// assumeSidecarsInNamespace returns the manifests to use as the starting point
// for migrating namespace from sidecars. If the manifests show that the
// namespace has sidecars, it returns set unchanged. If they show that it has
// none, it returns an error. If they show neither, it returns a copy of set
// with sidecar injection enabled for the namespace.
func assumeSidecarsInNamespace(set *manifest.Set, namespace string) (*manifest.Set, error) {
	mode := set.DataplaneMode(namespace)
	hasSidecar := func(w *istio.Workload) bool { return w.Mode == istio.HasSidecar && !w.Gateway }
	if mode != istio.ModeUnknown && !set.MayBeLabeled(namespace) {
		if mode != istio.HasSidecar && !slices.ContainsFunc(set.Workloads(namespace), hasSidecar) {
			return nil, fmt.Errorf(
				"namespace %s has no sidecars according to its labels, so there is nothing to migrate", namespace)
		}
		return set, nil
	}
	labels := manifest.EnrollmentLabels(istio.HasSidecar)
	c := set.Clone(namespace, labels)
	for i := range c.Mesh.Workloads {
		if w := &c.Mesh.Workloads[i]; w.Namespace == namespace && !w.Gateway {
			w.Mode = set.PodTemplate(w).Mode(w.Labels, labels)
		}
	}
	for i := range c.Mesh.Services {
		if s := &c.Mesh.Services[i]; s.Namespace == namespace {
			s.WaypointUnknown = false
		}
	}
	return c, nil
}

func (p *Plan) addLimitation(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(p.Limitations, text) {
		p.Limitations = append(p.Limitations, text)
	}
}

func (p *migrationPlanner) addGateway() error {
	account := p.Waypoint
	if len(p.Services) > 0 {
		g := p.originalMesh.GatewayByName(p.Namespace, p.Waypoint)
		switch {
		case g == nil:
			p.files[WaypointFile].addGateway(p.Namespace, p.Waypoint)
		case !g.IsWaypoint() || !g.Takes("service"):
			return fmt.Errorf("the Gateway %s/%s is not a waypoint for Services; choose another name with --waypoint",
				p.Namespace, p.Waypoint)
		default:
			account = cmp.Or(g.ServiceAccount, account)
		}
	}
	p.WaypointIdentity = istioname.Principal{
		TrustDomain:    p.originalMesh.TrustDomains()[0],
		Namespace:      p.Namespace,
		ServiceAccount: account,
	}.String()
	return nil
}

// resourcesToConvert returns the sidecar policies that must be converted for
// the waypoint. These are the policies without targetRefs in the namespace
// being migrated and in the root namespace. Policies that select only gateway
// pods are excluded.
func (p *migrationPlanner) resourcesToConvert() (sources []sidecarPolicy) {
	add := func(s sidecarPolicy, spec manifest.AttachmentSpec) {
		if s.Namespace == p.Namespace {
			p.usedNames[s.Name] = true
		} else if s.Namespace != p.originalMesh.RootNamespace() {
			return
		}
		if len(manifest.TargetRefsInNamespace(s.Namespace, spec)) > 0 {
			return
		}
		s.selector = spec.GetSelector()
		labels := s.selector.GetMatchLabels()
		if len(labels) > 0 &&
			(p.originalMesh.IsGateway(s.Namespace, labels) ||
				p.originalMesh.SelectsGateway(s.Namespace, labels)) {
			return
		}
		sources = append(sources, s)
	}
	for i := range p.originalMesh.Policies {
		policy := &p.originalMesh.Policies[i].Policy
		add(sidecarPolicy{
			Object: istio.Object{Kind: "AuthorizationPolicy", Namespace: policy.Namespace, Name: policy.Name},
			policy: policy,
		}, policy.Spec)
	}
	for _, a := range p.originalMesh.Authentications {
		add(sidecarPolicy{
			Object: istio.Object{
				Kind:      "RequestAuthentication",
				Namespace: a.Namespace,
				Name:      a.Name,
			},
			requestAuthenticationSpec: a.Spec,
		}, a.Spec)
	}
	return sources
}

// A podSelectorCoverage is the result of comparing a policy's label selector
// with the pods behind a Service. The selector matches none, some or all of
// those pods.
type podSelectorCoverage int

const (
	selectsNoPods podSelectorCoverage = iota
	selectsSomePods
	selectsAllPods
)

func (s *backedService) selectorCoverage(selector *typev1beta1.WorkloadSelector) podSelectorCoverage {
	selected := 0
	for _, w := range s.workloads {
		if w.Mode != istio.NotInMesh && w.IsSelectedBy(selector) {
			selected++
		}
	}
	switch {
	case selected == len(s.workloads):
		return selectsAllPods
	case selected > 0:
		return selectsSomePods
	case !s.noWorkload:
		return selectsNoPods
	}
	for key, value := range selector.GetMatchLabels() {
		if own, ok := s.Selector[key]; ok && own != value {
			return selectsNoPods
		}
	}
	return selectsSomePods // The pods may have further labels.
}

// assignServicesToWaypoint decides which Services will use the waypoint. A
// waypoint policy applies to a whole Service. A Service whose pods have
// different policies therefore does not get a waypoint, because merging the
// policies could allow more than before.
func (p *migrationPlanner) assignServicesToWaypoint(sources []sidecarPolicy) {
	for i := range p.originalMesh.Mesh.Services {
		s := &backedService{Service: &p.originalMesh.Mesh.Services[i]}
		if s.Namespace != p.Namespace || len(s.Selector) == 0 || p.originalMesh.IsGateway(s.Namespace, s.Selector) {
			continue
		}
		s.workloads = p.originalMesh.WorkloadsWithLabels(s.Namespace, s.Selector)
		if len(s.workloads) == 0 {
			s.workloads = []*istio.Workload{
				{Namespace: s.Namespace, Labels: maps.Clone(s.Selector), Mode: istio.HasSidecar},
			}
			s.noWorkload = true
			p.addLimitation("the input has no workload for %s %s/%s, so direct requests to its pods were not compared",
				s.Kind, s.Namespace, s.Name)
		}
		reason := p.waypointIneligibleReason(s, sources)
		hasRoutes := len(p.originalMesh.MeshRoutes(s.Object)) > 0 ||
			len(p.originalMesh.UnknownsFor(manifest.AtRouter, s.Object)) > 0
		s.usesWaypoint = reason == "" && (hasRoutes || s.hasHTTPRules(sources))
		if s.usesWaypoint {
			p.Services = append(p.Services, s.Name)
		} else if s.hasHTTPRules(sources) {
			p.addLimitation("%s %s/%s will not use the waypoint, so its HTTP rules are not enforced as written: %s",
				s.Kind, s.Namespace, s.Name, reason)
		}
		p.services = append(p.services, s)
	}
}

// hasHTTPRules reports whether a policy that ztunnel cannot enforce may select a
// pod of s.
func (s *backedService) hasHTTPRules(sources []sidecarPolicy) bool {
	return slices.ContainsFunc(sources, func(x sidecarPolicy) bool {
		return x.needsL7() && s.selectorCoverage(x.selector) != selectsNoPods
	})
}

// waypointIneligibleReason returns the reason why s cannot use the waypoint, or
// "" if it can.
func (p *migrationPlanner) waypointIneligibleReason(s *backedService, sources []sidecarPolicy) string {
	switch {
	case s.Kind != "Service":
		return "only Kubernetes Services are converted"
	case s.Headless:
		return "it is headless, so clients connect to its pods directly"
	}
	for _, x := range sources {
		covered := s.selectorCoverage(x.selector)
		switch {
		case covered == selectsSomePods && s.noWorkload:
			return fmt.Sprintf("the input does not show whether %s selects its pods; add the workload's manifest", x)
		case covered == selectsSomePods:
			return fmt.Sprintf("%s selects only some of its pods; give those pods a separate Service", x)
		case covered == selectsAllPods && x.policy != nil && policyTestsDestinationPort(x.policy.Spec) &&
			p.mapPorts(s) == nil:
			return fmt.Sprintf(
				"%s matches ports, but the Service's target ports are unknown or differ between its pods", x)
		}
	}
	return ""
}
