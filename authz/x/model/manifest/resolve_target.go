package manifest

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	meshconfig "istio.io/api/mesh/v1alpha1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// TargetOptions selects the waypoint and the filter chain for which requests
// are evaluated.
type TargetOptions struct {
	// TargetName names the target as Service/<namespace>/<name>. The kind can
	// also be ServiceEntry or Gateway. If TargetName is empty, the input must
	// have only one possible target.
	TargetName string
	// Namespace is used if TargetName does not include a namespace. The default
	// is "default".
	Namespace string
	// Waypoint is the <namespace>/<name> of the Gateway that serves the target.
	// If it is empty, the waypoint is derived from the input. It may also be
	// [NoWaypoint].
	Waypoint string
	// Disregard lists the [Unknown] objects to treat as having no effect, in the
	// form of [ObjectName].
	Disregard []string
	// TCP selects the filter chain for non-HTTP ports.
	TCP bool
	// TrustDomains, if not empty, overrides the trust domains from MeshConfig.
	// It lists the mesh's own domain followed by its aliases.
	TrustDomains []string
	// Version is the istiod version to model. The default is the newest.
	Version istio.Version
}

// NoWaypoint is the value of [TargetOptions.Waypoint] for a target that has no
// waypoint. The label istio.io/use-waypoint uses the same word.
const NoWaypoint = "none"

// A Target is the destination for which requests are evaluated, as selected by
// [TargetOptions].
type Target struct {
	istio.Target
	// Object is the Service, ServiceEntry or Gateway.
	Object istio.Object
	// AssumptionNotes describes the assumptions that were made to resolve the
	// target.
	AssumptionNotes []string
}

const gatewayGroup = "gateway.networking.k8s.io"

// ObjectName formats o as <kind>/<namespace>/<name>, the form used in
// TargetOptions.TargetName.
func ObjectName(o istio.Object) string { return o.Kind + "/" + o.Namespace + "/" + o.Name }

// NewTarget returns a Target with only the settings that all proxies share: the
// Istio version, the root namespace, the protocol and the trust domains.
func (s *Set) NewTarget(c TargetOptions) Target {
	t := istio.Target{
		Version:       cmp.Or(c.Version, s.Mesh.Version),
		RootNamespace: s.RootNamespace(),
		TCP:           c.TCP,
		TrustDomains:  c.TrustDomains,
	}
	if len(t.TrustDomains) == 0 {
		t.TrustDomains = s.TrustDomains()
	}
	return Target{Target: t}
}

// ResolveTarget resolves the target that c selects, including its waypoint and
// extension providers. If the selection is ambiguous, the error lists the
// options.
func (s *Set) ResolveTarget(c TargetOptions) (Target, error) {
	t := s.NewTarget(c)
	var err error
	if t.Object, err = s.ChooseTarget(c); err != nil {
		return t, err
	}
	if t.Object.Kind == "Gateway" {
		t.Gateway = istio.Object{Namespace: t.Object.Namespace, Name: t.Object.Name}
	} else {
		t.Objects = []istio.Object{t.Object}
		if t.Gateway, err = s.waypointOf(&t, c.Waypoint); err != nil {
			return t, err
		}
	}
	t.AssumptionNotes = append(t.AssumptionNotes, s.SetExtensionProviders(&t)...)
	return t, nil
}

// ChooseTarget returns the object that c.TargetName names or, if that field is
// empty, the only possible target in the input. If the selection is ambiguous,
// the error lists the options.
func (s *Set) ChooseTarget(c TargetOptions) (istio.Object, error) {
	if name := c.TargetName; name != "" {
		o, err := s.ParseTarget(name, c.Namespace)
		if err != nil {
			return o, err
		}
		if wrong := s.resources.objectErrors[o]; wrong != nil && s.Service(o) == nil {
			return o, wrong
		}
		return o, cmp.Or(s.checkServiceExists(o), s.ConflictError(o))
	}
	all := s.CandidateTargets()
	switch {
	case len(all) == 0:
		return istio.Object{}, s.noTargetError()
	case len(all) > 1 && !s.haveSamePolicies(all):
		return istio.Object{}, AmbiguousTargetError(all)
	}
	return all[0], s.ConflictError(all[0])
}

// ParseTarget is like [ParseObjectInNamespace], but also accepts a host of one of
// the ServiceEntries in s.
func (s *Set) ParseTarget(name, namespace string) (istio.Object, error) {
	o, err := ParseObjectInNamespace(name, namespace)
	if d, _ := istioname.ParseDestination(name); d.Host != "" && !s.Defines(o) {
		entries := slices.DeleteFunc(s.CandidateTargets(), func(entry istio.Object) bool {
			return !slices.Contains(s.ServiceEntryHosts(entry), d.Host)
		})
		if len(entries) > 1 {
			return o, AmbiguousTargetError(entries)
		}
		if len(entries) == 1 {
			return entries[0], nil
		}
	}
	return o, err
}

// AmbiguousTargetError returns an error that prompts the user to choose one of
// the given targets.
func AmbiguousTargetError(all []istio.Object) error {
	return fmt.Errorf("the input has several possible targets; choose one with --for:%s", listChoices(all, ObjectName))
}

func listChoices(all []istio.Object, name func(istio.Object) string) (text string) {
	for i, o := range all {
		if i == 30 { // about one screen
			return text + fmt.Sprintf("\n  … and %d more", len(all)-i)
		}
		text += "\n  " + name(o)
	}
	return text
}

// checkServiceExists returns an error if the Service name in o is probably
// misspelled, because evaluating requests for it would give a misleading
// result. The name is considered misspelled if all of the following are true:
//   - The manifests do not define the Service.
//   - No policy refers to it.
//   - The manifests define other Services in its namespace.
func (s *Set) checkServiceExists(o istio.Object) error {
	if o.Kind != "Service" || s.Service(o) != nil || s.IsTargeted(o) {
		return nil
	}
	var names []string
	for _, other := range s.Mesh.Services {
		if other.Kind == "Service" && other.Namespace == o.Namespace {
			names = append(names, other.Name)
		}
	}
	read := (istio.Object{Kind: o.Kind, Namespace: "default", Name: o.Name})
	if len(s.UnbuiltKustomizations) > 0 && s.Service(read) != nil && names != nil {
		return fmt.Errorf("%s is not in the input, but %s is, and a kustomization may change its namespace; "+
			"pass the directory of that kustomization so that the kustomization is built",
			ObjectName(o), ObjectName(read))
	}
	if s.HasUnnamespaced(o.Kind, o.Name) {
		return fmt.Errorf("%s is not in the input, but a resource with that name and no namespace is; use -n %s to set the default namespace",
			ObjectName(o), o.Namespace)
	}
	if names == nil {
		return nil
	}
	if pods := s.likelyPodLabels(o); pods != "" {
		return fmt.Errorf("%s is not in the input, but a policy selects pods with %s; add the Service, or pass --for %s",
			ObjectName(o), pods, query.ShellQuote("Pod/"+o.Namespace+"/"+pods))
	}
	return fmt.Errorf("the input has Services in namespace %s, but not %s; did you mean Service/%[1]s/%[3]s?%s", o.Namespace,
		ObjectName(o), ClosestName(o.Name, names), s.chartServiceHint())
}

// chartServiceHint returns a sentence, after a space, that names a template that
// may define a missing Service. It returns "" if there is none.
func (s *Set) chartServiceHint() string {
	for _, k := range s.OpaqueInputs {
		hasStep := func(other Skipped) bool { return other.Step() == k.Step() }
		if enclosingChart(k.File) != "" && serviceKindPattern().Match(readFileWithinLimit(k.File)) &&
			!slices.ContainsFunc(s.SkippedInputs, hasStep) {
			return " " + k.File + " may define it, but " + k.Reason
		}
	}
	return ""
}

var serviceKindPattern = lazyregexp.New(`(?m)^kind: *["']?Service\b`)

// likelyPodLabels returns the selector of a policy for pods that are named like
// service, such as "app=cart" for cart or cart-svc. It returns "" if there is none,
// or if those pods have another Service.
func (s *Set) likelyPodLabels(service istio.Object) string {
	for _, p := range s.PoliciesWithWorkloadSelector(service.Namespace) {
		selector := p.Spec.GetSelector().GetMatchLabels()
		var pairs []string
		isNamed := false
		for key, value := range selector {
			pairs = append(pairs, key+"="+value)
			isNamed = isNamed || slices.Contains([]string{value, value + "-service", value + "-svc"}, service.Name)
		}
		if isNamed && !s.HasServiceForPodLabels(service.Namespace, selector) {
			slices.Sort(pairs)
			return strings.Join(pairs, ",")
		}
	}
	return ""
}

// noTargetError returns an error that explains why the manifests contain no
// Service, ServiceEntry or Gateway for which requests can be evaluated.
func (s *Set) noTargetError() error {
	if len(s.Policies) == 0 {
		return errors.New("no AuthorizationPolicy found in the input; add the policies, or name one of the input's Services with --for")
	}
	if err := s.checkTargetKinds(); err != nil {
		return err
	}
	text := "no waypoint enforces these policies because they do not target a Service, ServiceEntry or Gateway:"
	for i := range s.Policies {
		p := &s.Policies[i]
		reason := "has no selector or targetRefs, so it applies to its whole namespace"
		if p.Spec.GetSelector() != nil {
			reason = "has a selector"
		}
		text += fmt.Sprintf("\n  %s: AuthorizationPolicy %s/%s %s", p.FieldLocation(""), p.Namespace, p.Name, reason)
	}
	return errors.New(text + "\nTo enforce a policy at a waypoint, add targetRefs. " + findingid.TargetRefsCaution +
		"\nTo evaluate the policies as they are, use --for Service/<namespace>/<name>")
}

// checkTargetKinds returns an error for the first targetRef whose kind no proxy
// supports.
func (s *Set) checkTargetKinds() error {
	for i := range s.Policies {
		p := &s.Policies[i]
		for j, o := range TargetRefs(&p.Policy) {
			kinds := []string{"Service", "ServiceEntry", "Gateway", "GatewayClass"}
			if slices.Contains(kinds, o.Kind) {
				continue
			}
			reason := "is not one of " + strings.Join(kinds, ", ")
			near := SuggestName(o.Kind, kinds)
			switch {
			case near != "" && strings.EqualFold(o.Kind, near):
				reason = "is not a valid kind; kinds are case-sensitive, so use " + near
			case near != "":
				reason += "; did you mean " + near + "?"
			case o.Kind == KindWorkload || workloadKindPattern().MatchString(o.Kind):
				reason += "; use a selector to match pods by label"
			}
			return fmt.Errorf("%s: AuthorizationPolicy %s/%s spec.targetRefs[%d].kind: %q %s",
				p.FieldLocation(fmt.Sprintf("spec.targetRefs[%d].kind", j)), p.Namespace, p.Name, j, o.Kind, reason)
		}
	}
	return nil
}

// ParseObject parses the forms of [istioname.ParseDestination] that name an object.
// The default namespace is "default".
func ParseObject(name string) (istio.Object, error) { return ParseObjectInNamespace(name, "") }

// ParseObjectInNamespace is like [ParseObject] but uses namespace as the
// default namespace. If there is one, a name alone is that of a Service.
func ParseObjectInNamespace(name, namespace string) (istio.Object, error) {
	d, ok := istioname.ParseDestination(name)
	if d.Host != "" && !strings.ContainsAny(d.Host, ".:*") && namespace != "" {
		d.Kind = "Service"
		d.Name = d.Host
	}
	if d.Kind == "" {
		return istio.Object{},
			fmt.Errorf("invalid target %q: expected <kind>/<namespace>/<name>%s", name,
				formatTargetNameSuggestion(name))
	}
	if kind, _, _ := strings.Cut(name, "/"); !ok {
		return istio.Object{}, fmt.Errorf("invalid target %q: waypoints do not enforce policies for kind %s; use a Service, ServiceEntry or Gateway%s",
			name, kind, formatTargetNameSuggestion(name))
	}
	return istio.Object{
		Group:     map[string]string{"ServiceEntry": "networking.istio.io", "Gateway": gatewayGroup}[d.Kind],
		Kind:      d.Kind,
		Namespace: cmp.Or(d.Namespace, namespace, "default"),
		Name:      d.Name,
	}, nil
}

// formatTargetNameSuggestion returns a suggestion to append to the error
// message for an invalid target name. For example, "shop/cart" and "cart.shop"
// both yield ", such as Service/shop/cart". name is interpreted as a Service's
// namespace and name, its host name, or its bare name.
func formatTargetNameSuggestion(name string) string {
	namespace, service := "default", "helloworld"
	parts := strings.Split(name, "/")
	switch {
	case slices.Contains(parts, "") || strings.EqualFold(parts[0], "GatewayClass"):
		// The name has nothing to build an example from.
	case len(parts) == 2 || len(parts) == 3:
		namespace = parts[len(parts)-2]
		service = parts[len(parts)-1]
	case strings.Contains(name, "."):
		host := strings.Split(name, ".")
		namespace = host[1]
		service = host[0]
	default:
		namespace = "<namespace>"
		service = name
	}
	return fmt.Sprintf(", such as Service/%s/%s", namespace, service)
}

// CandidateTargets returns the destinations that a user can evaluate requests
// for, sorted by name. The list contains:
//   - every Service and ServiceEntry that a policy refers to or that uses a
//     waypoint;
//   - every Gateway that a policy refers to, unless a known Service uses it as
//     its waypoint.
func (s *Set) CandidateTargets() []istio.Object {
	var out []istio.Object
	served := map[istio.Object]bool{}
	for _, svc := range s.Mesh.Services {
		if svc.Waypoint != nil {
			out = append(out, svc.Object)
			served[*svc.Waypoint] = true
		}
	}
	named := s.lazyLookupTables().targeted
	for _, o := range named {
		if o.Kind == "Service" || o.Kind == "ServiceEntry" {
			out = append(out, o)
		}
	}
	if len(out) == 0 || len(served) > 0 {
		for _, o := range named {
			if o.Kind == "Gateway" && !served[o] {
				out = append(out, o)
			}
		}
	}
	slices.SortFunc(out, func(a, b istio.Object) int { return cmp.Compare(ObjectName(a)+" "+a.Group, ObjectName(b)+" "+b.Group) })
	return slices.Compact(out)
}

// IsTargeted reports whether any policy lists o in its targetRefs.
func (s *Set) IsTargeted(o istio.Object) bool {
	return s.lazyLookupTables().policiesByScope[AttachmentScope{Object: o}] != nil
}

// An AttachmentSpec is the spec of an AuthorizationPolicy or
// RequestAuthentication, reduced to the fields that select its targets.
type AttachmentSpec interface {
	GetSelector() *typev1beta1.WorkloadSelector
	GetTargetRef() *typev1beta1.PolicyTargetReference
	GetTargetRefs() []*typev1beta1.PolicyTargetReference
}

// TargetRefs returns the objects that p's targetRefs refer to.
func TargetRefs(p *istio.Policy) []istio.Object { return TargetRefsInNamespace(p.Namespace, p.Spec) }

// TargetRefsInNamespace returns the objects that the targetRefs of spec refer
// to in namespace. The older targetRef field is used only if targetRefs is
// empty.
func TargetRefsInNamespace(namespace string, spec AttachmentSpec) []istio.Object {
	all := spec.GetTargetRefs()
	if ref := spec.GetTargetRef(); ref != nil && len(all) == 0 {
		all = []*typev1beta1.PolicyTargetReference{ref}
	}
	var out []istio.Object
	for _, ref := range all {
		o := istio.Object{Group: ref.GetGroup(), Kind: ref.GetKind(), Namespace: namespace, Name: ref.GetName()}
		if o.Group == "core" {
			o.Group = ""
		}
		out = append(out, o)
	}
	return out
}

// haveSamePolicies reports whether the same policies apply to each of the given
// objects, so that any of them can be chosen as the target.
func (s *Set) haveSamePolicies(all []istio.Object) bool {
	first := s.applicablePolicyIndexes(all[0])
	return !slices.ContainsFunc(all, func(o istio.Object) bool {
		return !slices.Equal(s.applicablePolicyIndexes(o), first)
	})
}

// applicablePolicyIndexes returns the indexes of the policies that target o or
// its waypoint.
func (s *Set) applicablePolicyIndexes(o istio.Object) []int {
	indexes := s.lazyLookupTables().policiesByScope[AttachmentScope{Object: o}]
	waypoint := s.waypointConfiguredForService(o)
	if waypoint == nil {
		return indexes
	}
	indexes = slices.Concat(indexes, s.lazyLookupTables().policiesByScope[AttachmentScope{Object: *waypoint}])
	slices.Sort(indexes)
	return slices.Compact(indexes)
}

// FindServicePort returns the port of the Service o with the given number. It
// returns false if the input has no such port.
func (s *Set) FindServicePort(o istio.Object, number uint16) (istio.Port, bool) {
	for _, p := range s.Ports(o) {
		if p.Number == number {
			return p, true
		}
	}
	return istio.Port{}, false
}

// Ports returns the ports of the Service o, or nil if o is not in the input.
func (s *Set) Ports(o istio.Object) []istio.Port {
	if svc := s.Service(o); svc != nil {
		return svc.Ports
	}
	return nil
}

// ServiceAddress returns the address that clients of o dial: the clusterIP of a
// Service or the first address of a ServiceEntry. The result is invalid if the
// input has no address.
func (s *Set) ServiceAddress(o istio.Object) netip.Addr { return s.resources.serviceAddresses[o] }

// SingleServicePort returns the port number of the Service o if it has exactly
// one port, and 0 otherwise.
func (s *Set) SingleServicePort(o istio.Object) uint16 {
	if ports := s.Ports(o); len(ports) == 1 {
		return ports[0].Number
	}
	return 0
}

func (s *Set) waypointConfiguredForService(o istio.Object) *istio.Object {
	if svc := s.Service(o); svc != nil {
		return svc.Waypoint
	}
	return nil
}

// waypointOf returns the waypoint that handles requests to the destination t. A
// non-empty waypointOverride, in the form "name" or "namespace/name", takes
// precedence over the manifests.
//
// If the manifests do not assign a waypoint to t but there is only one
// candidate, waypointOf returns that one. It records the assumption in
// t.AssumptionNotes.
func (s *Set) waypointOf(t *Target, waypointOverride string) (istio.Object, error) {
	if waypointOverride == NoWaypoint {
		return istio.Object{}, nil
	}
	if waypointOverride != "" {
		namespace, name, ok := strings.Cut(waypointOverride, "/")
		if !ok {
			namespace = t.Object.Namespace
			name = waypointOverride
		}
		return istio.Object{Namespace: namespace, Name: name}, nil
	}
	missing := t.Object.Kind + " " + t.Object.Namespace + "/" + t.Object.Name
	if svc := s.Service(t.Object); svc != nil {
		if svc.Waypoint == nil && !svc.WaypointUnknown {
			t.AssumptionNotes = append(t.AssumptionNotes,
				fmt.Sprintf("%s does not use a waypoint, so these policies are not enforced for it; add this label to the resource or its Namespace: %s. %s",
					ObjectName(t.Object), mesh.LabelUseWaypoint, findingid.EnrollmentCaution))
			return istio.Object{}, nil
		}
		if svc.Waypoint != nil {
			return istio.Object{Namespace: svc.Waypoint.Namespace, Name: svc.Waypoint.Name}, nil
		}
		missing = "Namespace " + svc.Namespace
	} else if w, _ := s.NamespaceWaypoint(t.Object.Namespace); w != nil {
		t.AssumptionNotes = append(t.AssumptionNotes,
			fmt.Sprintf("assuming that %s uses its Namespace's waypoint %s/%s, because %s is not in the input; override with --waypoint",
				ObjectName(t.Object), w.Namespace, w.Name, missing))
		return istio.Object{Namespace: w.Namespace, Name: w.Name}, nil
	}
	all := s.WaypointsFor(t.Object.Namespace, "service")
	switch len(all) {
	case 0:
		return istio.Object{}, nil // no policy can apply through a waypoint
	case 1:
		t.AssumptionNotes = append(t.AssumptionNotes,
			fmt.Sprintf("assuming that %s uses waypoint %s/%s, because %s is not in the input; override with --waypoint",
				ObjectName(t.Object), all[0].Namespace, all[0].Name, missing))
		return all[0], nil
	}
	return istio.Object{}, fmt.Errorf("cannot determine which waypoint %s uses; "+
		"add its manifest and its Namespace to the input, or choose one with --waypoint:%s",
		ObjectName(t.Object), listChoices(all, func(o istio.Object) string { return o.Namespace + "/" + o.Name }))
}

// findWaypoints returns the waypoints in the input, and the Gateways of unknown
// class that policies and RequestAuthentications refer to.
func (s *Set) findWaypoints() []istio.Object {
	var all []istio.Object
	for i := range s.Mesh.Gateways {
		if w := &s.Mesh.Gateways[i]; w.IsWaypoint() {
			all = append(all, istio.Object{Namespace: w.Namespace, Name: w.Name})
		}
	}
	named := slices.Clone(s.lazyLookupTables().targeted)
	for i := range s.Authentications {
		named = append(named, TargetRefsInNamespace(s.Authentications[i].Namespace, s.Authentications[i].Spec)...)
	}
	for _, o := range named {
		at := (istio.Object{Namespace: o.Namespace, Name: o.Name})
		if o.Kind == "Gateway" && s.GatewayByName(o.Namespace, o.Name) == nil && !slices.Contains(all, at) {
			all = append(all, at)
		}
	}
	return all
}

// SetExtensionProviders sets the extension providers of t from MeshConfig. If
// the input may not list them all, it assumes that the providers used by t's
// policies exist and returns a note about that assumption.
func (s *Set) SetExtensionProviders(t *Target) (notes []string) {
	t.Target.Providers = slices.Clip(s.MeshConfig.GetExtensionProviders())
	if s.HasAllProviders() {
		return nil
	}
	var names []string
	for _, i := range s.PolicyIndexesFor(&t.Target) {
		p := &s.Policies[i]
		name := p.Spec.GetProvider().GetName()
		hasName := func(provider *meshconfig.MeshConfig_ExtensionProvider) bool { return provider.GetName() == name }
		if name != "" && !slices.ContainsFunc(t.Target.Providers, hasName) && t.IsSelectedBy(p.Namespace, p.Spec) {
			names = append(names, name)
			t.Target.Providers = append(t.Target.Providers,
				&meshconfig.MeshConfig_ExtensionProvider{Name: name,
					Provider: &meshconfig.MeshConfig_ExtensionProvider_EnvoyExtAuthzGrpc{
						EnvoyExtAuthzGrpc: &meshconfig.MeshConfig_ExtensionProvider_EnvoyExternalAuthorizationGrpcProvider{
							Service: "unknown.invalid",
							Port:    9000,
						},
					}})
		}
	}
	if len(names) > 0 {
		cause := "the input has no MeshConfig"
		if s.MeshConfig != nil {
			cause = "the input has only a part of the MeshConfig"
		}
		notes = append(notes, cause+"; assuming that the mesh defines the extension provider "+strings.Join(names, ", "))
	}
	return notes
}
