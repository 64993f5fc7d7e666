package manifest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// An Unknown is an object that can affect requests in a way that the model does
// not predict, such as an EnvoyFilter. Package mesh lists what is understood.
type Unknown struct {
	istio.Object
	SourceLocation
	// Reason says what is not understood, as a clause.
	Reason string
	Scope  Scope
	// IsUnreadable is true if this represents all objects of a kind that could not be read.
	IsUnreadable bool

	text       []byte           // the spec, to detect changes
	attachment AttachmentSpec   // for the scopes at a proxy
	hosts      []string         // for the scopes at a Service
	selected   labels           // for a WorkloadEntry, the labels that Services select
	enforcers  []istio.Enforcer // nil for every Envoy
}

// String returns the object's name and location, such as "EnvoyFilter
// shop/login (filters.yaml:3)".
func (u *Unknown) String() string {
	return fmt.Sprintf("%s %s/%s (%s)", u.Kind, u.Namespace, u.Name, u.SourceLocation)
}

// Key returns a string that changes with the object's content, but not with its
// location.
func (u *Unknown) Key() string { return fmt.Sprint(u.Object, u.Scope, string(u.text)) }

// Equal reports whether u and other have the same [Unknown.Key].
func (u *Unknown) Equal(other *Unknown) bool {
	return u.Object == other.Object && u.Scope == other.Scope && slices.Equal(u.text, other.text)
}

// Remedy returns an instruction that makes u known, or "" if there is none.
// namespace is that of the request's destination.
func (u *Unknown) Remedy(namespace string) string {
	switch {
	case u.IsUnreadable:
		return "to get a definite result, use an account that may list all objects that could not be read"
	case isSecurityKind(u.Kind):
		return "to get a definite result, pass the namespace that " + u.Kind + " " + u.Name +
			" is applied to, such as -n " + namespace
	}
	return ""
}

// A Scope is the point on a request's path at which an [Unknown] takes effect.
type Scope uint8

// The scopes of unknown objects. The first three select proxies, and the others
// select Services.
const (
	BeforePolicies Scope = iota // at a proxy, before its policies decide
	AfterPolicies               // at a proxy, for requests that its policies allow
	AtClient                    // at the client's sidecar
	AtService                   // for any request to the Service
	AtRouter                    // where a sidecar or waypoint routes the Service's requests
	AtGateway                   // where a gateway routes requests to the Service
	AtConnection                // where an Envoy connects to the Service's pods
)

// UnknownsAt returns the unknown objects of a scope that apply to the proxy t,
// which is of the given kind.
func (s *Set) UnknownsAt(scope Scope, t *Target, kind istio.Enforcer) []*Unknown {
	var out []*Unknown
	for _, u := range s.Unknowns {
		if u.Scope != scope || (u.enforcers == nil && kind == istio.ByZtunnel) ||
			(u.enforcers != nil && !slices.Contains(u.enforcers, kind)) {
			continue
		}
		namespace := u.Namespace
		if isSecurityKind(u.Kind) { // It could be applied to any namespace.
			namespace = t.Object.Namespace
		}
		if (namespace != u.Namespace || !isSecurityKind(u.Kind)) && t.IsSelectedBy(namespace, u.attachment) {
			out = append(out, u)
		}
	}
	return out
}

// UnknownsFor returns the unknown objects of a scope that apply to a Service or
// ServiceEntry.
func (s *Set) UnknownsFor(scope Scope, service istio.Object) []*Unknown {
	var out []*Unknown
	for _, u := range s.Unknowns {
		if u.Scope != scope {
			continue
		}
		applies := slices.ContainsFunc(u.hosts, func(pattern string) bool {
			return slices.ContainsFunc(s.hostsOf(service), func(h string) bool { return mesh.MatchesHost(pattern, h) })
		})
		if svc := s.Service(service); svc != nil && u.selected != nil && svc.Namespace == u.Namespace {
			applies = len(svc.Selector) > 0 && mesh.Selects(svc.Selector, u.selected)
		}
		if applies {
			out = append(out, u)
		}
	}
	return out
}

// A meshObject is an object that is read leniently, because an error in it
// makes only the affected requests unknown.
type meshObject struct {
	Unknown
	root, spec *documentNode
}

func (r *manifestReader) newMeshObject(at SourceLocation, n *documentNode, kind string) *meshObject {
	o := &meshObject{root: n, spec: n.memberValue("spec")}
	o.SourceLocation = at
	o.Object = istio.Object{
		Kind:      kind,
		Namespace: r.namespaceOf(n),
		Name:      n.memberValue("metadata").stringField("name"),
	}
	var spec any
	if o.spec != nil && json.Unmarshal(o.spec.toJSON(), &spec) == nil {
		o.text, _ = json.Marshal(spec) // sorts the keys; decoded JSON always encodes
	}
	if !mesh.Understands(kind) {
		o.Reason = "its effect is not evaluated"
	} else if fields := mesh.UnknownFields(kind, spec); fields != nil {
		o.Reason = "spec." + strings.Join(fields, " and spec.") + " is not evaluated"
	} else if placeholderPattern().Match(o.text) && r.options.SkipUnreadable && kind != "DestinationRule" {
		o.Reason = "it has unresolved placeholders"
	}
	selector := stringMap(o.spec.memberValue("workloadSelector").memberValue("labels"))
	if o.spec.memberValue("selector") != nil {
		selector = stringMap(o.spec.memberValue("selector").memberValue("matchLabels"))
	}
	attachment := &securityv1beta1.AuthorizationPolicy{Selector: &typev1beta1.WorkloadSelector{MatchLabels: selector}}
	for _, ref := range append(slices.Clip(o.spec.memberValue("targetRefs").elements()),
		o.spec.memberValue("targetRef")) {
		if ref != nil {
			attachment.TargetRefs = append(attachment.TargetRefs, &typev1beta1.PolicyTargetReference{
				Group: ref.stringField("group"),
				Kind:  ref.stringField("kind"),
				Name:  ref.stringField("name"),
			})
		}
	}
	o.attachment = attachment
	return o
}

func (r *manifestReader) addUnknown(o *meshObject, scope Scope, enforcers ...istio.Enforcer) {
	u := o.Unknown
	u.Scope = scope
	u.enforcers = enforcers
	r.set.Unknowns = append(r.set.Unknowns, &u)
}

// readMeshObject reads an object of Istio or the Gateway API that has no strict
// reader. It reports whether the object can affect a decision.
func (r *manifestReader) readMeshObject(at SourceLocation, n *documentNode, kind string) bool {
	o := r.newMeshObject(at, n, kind)
	if kind != "Gateway" { // Istio's kind has the name of the Gateway API's
		key := istio.Object{Kind: kind, Namespace: o.Namespace, Name: o.Object.Name}
		r.set.resources.locations[key] = o.SourceLocation
	}
	switch kind {
	case "VirtualService", "HTTPRoute":
		r.readRoute(o)
	case "DestinationRule":
		r.readDestinationRule(o)
	case "Gateway":
		if selector := stringMap(o.spec.memberValue("selector")); len(selector) > 0 {
			m := &r.set.resources
			m.gatewaySelectors = append(m.gatewaySelectors, selector)
			m.classicGateways = append(m.classicGateways, classicGateway{selector, serversOf(o.spec)})
		}
		return false
	case "GRPCRoute", "TCPRoute", "TLSRoute", "BackendTLSPolicy":
		r.readServiceExtension(o)
	case "WorkloadEntry":
		o.selected = stringMap(o.spec.memberValue("labels"))
		r.addUnknown(o, AtService)
	case "Sidecar":
		r.readSidecar(o)
	case "EnvoyFilter":
		r.readEnvoyFilter(o)
	case "WasmPlugin", "TrafficExtension":
		r.readPlugin(o)
	default:
		if mesh.Understands(kind) || (o.spec.memberValue("selector") == nil && len(o.attachment.GetTargetRefs()) == 0) {
			return false
		}
		r.addUnknown(o, BeforePolicies)
	}
	return true
}

// readServiceExtension records an object that changes how the requests for the
// Services in its parentRefs or targetRefs are forwarded.
func (r *manifestReader) readServiceExtension(o *meshObject) {
	for _, ref := range slices.Concat(o.spec.memberValue("parentRefs").elements(),
		o.spec.memberValue("targetRefs").elements()) {
		to := istio.Object{
			Kind:      ref.stringField("kind"),
			Namespace: cmp.Or(ref.stringField("namespace"), o.Namespace),
			Name:      ref.stringField("name"),
		}
		if to.Kind == "Service" || to.Kind == "ServiceEntry" {
			o.hosts = append(o.hosts, r.set.hostsOf(to)[0])
		}
	}
	if o.Kind == "BackendTLSPolicy" {
		r.addUnknown(o, AtConnection)
	} else {
		r.addUnknown(o, AtRouter)
	}
}

// readSidecar records a Sidecar resource. One that hides Services from a client
// is unknown for those Services, which it then calls without routes or mutual
// TLS.
func (r *manifestReader) readSidecar(o *meshObject) {
	if o.spec.memberValue("ingress") != nil {
		r.addUnknown(o, BeforePolicies, istio.BySidecar)
	}
	if o.spec.memberValue("egress") == nil {
		return
	}
	if o.Reason == "" {
		o.Reason = "it hides the Service or one of its routes from the client"
		for _, listener := range o.spec.memberValue("egress").elements() {
			o.hosts = append(o.hosts, stringList(listener.memberValue("hosts"))...)
		}
	}
	r.addUnknown(o, AtClient)
}

// ClientUnknowns returns the unknown objects that apply to the requests that
// the sidecar of client sends to destination.
func (s *Set) ClientUnknowns(client *istio.Workload, destination istio.Object) []*Unknown {
	t := &Target{Target: istio.Target{RootNamespace: s.RootNamespace(), Workload: client}}
	return slices.DeleteFunc(s.UnknownsAt(AtClient, t, istio.BySidecar), func(u *Unknown) bool {
		if u.Kind == "ServiceEntry" {
			return u.Namespace != client.Namespace || u.hosts[0] != s.hostsOf(destination)[0]
		}
		imports := func(from string) bool {
			return slices.ContainsFunc(u.hosts, func(h string) bool {
				namespace, pattern, _ := strings.Cut(h, "/")
				if namespace == "." {
					namespace = client.Namespace
				}
				return (namespace == "*" || namespace == from) &&
					slices.ContainsFunc(s.hostsOf(destination), func(h string) bool {
						return mesh.MatchesHost(pattern, h)
					})
			})
		}
		// A Sidecar selects a route by the route's own namespace.
		hidden := func(r *mesh.Route) bool { return !imports(r.Namespace) }
		return u.Kind == "Sidecar" && (destination.Kind == "Workload" || destination.Kind == "Gateway" ||
			(imports(destination.Namespace) && !slices.ContainsFunc(s.MeshRoutes(destination), hidden)))
	})
}

// builtinRateLimit is the URL of gowaypoint's rate limit extension, which
// neither changes a request nor authorizes it.
const builtinRateLimit = "oci://gowaypoint.invalid/ratelimit"

func (r *manifestReader) readPlugin(o *meshObject) {
	if strings.HasPrefix(o.spec.stringField("url")+o.spec.memberValue("wasm").stringField("url"), builtinRateLimit) {
		return
	}
	scope := AfterPolicies
	if phase := o.spec.stringField("phase"); phase == "AUTHN" || phase == "AUTHZ" {
		scope = BeforePolicies
	}
	r.addUnknown(o, scope)
	matches := o.spec.memberValue("match").elements()
	if len(matches) == 0 || slices.ContainsFunc(matches, func(m *documentNode) bool {
		return m.stringField("mode") != "SERVER"
	}) {
		r.addUnknown(o, AtClient)
	}
}

// harmlessFilter matches the names and types of Envoy's filters that neither
// change what policies see nor authorize requests.
var harmlessFilter = lazyregexp.New(
	`^(envoy\.filters\.http\.(local_ratelimit|ratelimit|compressor|buffer|grpc_stats)|istio\.stats)$`)

// harmlessSettings lists the fields that an EnvoyFilter may merge into a route
// or an HTTP connection manager without affecting a decision.
var harmlessSettings = []string{
	"@type", "name", "typed_config", "typed_per_filter_config", "route", "common_http_protocol_options",
	"access_log", "tracing", "rate_limits", "idle_timeout", "stream_idle_timeout", "request_timeout", "timeout",
	"server_name", "server_header_transformation", "max_request_headers_kb", "http2_protocol_options",
	"response_headers_to_add", "response_headers_to_remove", "preserve_external_request_id", "generate_request_id",
	"per_connection_buffer_limit_bytes",
}

func isHarmlessPatch(p *documentNode) bool {
	patch := p.memberValue("patch")
	value := patch.memberValue("value")
	switch {
	case p.stringField("applyTo") == "CLUSTER":
		return value.memberValue("transport_socket") == nil || patch.stringField("operation") == "ADD"
	case p.stringField("applyTo") == "HTTP_FILTER":
		return strings.HasPrefix(patch.stringField("operation"), "INSERT") &&
			harmlessFilter().MatchString(value.stringField("name"))
	}
	return patch.stringField("operation") == "MERGE" && mergesHarmlessSettings(value)
}

func mergesHarmlessSettings(n *documentNode) bool {
	return n != nil && !slices.ContainsFunc(n.objectMembers, func(m yamlMappingEntry) bool {
		if slices.Contains([]string{"typed_config", "typed_per_filter_config", "route"}, m.name) {
			return !mergesHarmlessSettings(m.value)
		}
		return !slices.Contains(harmlessSettings, m.name) && !harmlessFilter().MatchString(m.name)
	})
}

func (r *manifestReader) readEnvoyFilter(o *meshObject) {
	var inbound []istio.Enforcer
	outbound := false
	for _, p := range o.spec.memberValue("configPatches").elements() {
		if isHarmlessPatch(p) {
			continue
		}
		switch p.memberValue("match").stringField("context") {
		case "SIDECAR_OUTBOUND":
			outbound = true
		case "SIDECAR_INBOUND":
			inbound = append(inbound, istio.BySidecar, istio.ByWaypoint)
		case "GATEWAY":
			inbound = append(inbound, istio.ByGateway)
		case "WAYPOINT":
			inbound = append(inbound, istio.ByWaypoint)
		default:
			inbound = append(inbound, istio.BySidecar, istio.ByWaypoint, istio.ByGateway)
			outbound = true
		}
	}
	if inbound != nil {
		r.addUnknown(o, BeforePolicies, inbound...)
	}
	if outbound {
		r.addUnknown(o, AtClient)
	}
}

// readUnknownSettings records the labels, annotations and fields of a Service,
// ServiceEntry or Namespace that redirect or hide its traffic.
func (r *manifestReader) readUnknownSettings(o *kubeObject) {
	exportTo := cmp.Or(o.Metadata.Annotations["networking.istio.io/exportTo"],
		strings.Join(stringList(o.Spec.memberValue("exportTo")), ","), "*")
	u := &Unknown{
		Object: istio.Object{
			Kind:      o.Kind,
			Namespace: cmp.Or(o.Metadata.Namespace, o.Metadata.Name),
			Name:      o.Metadata.Name,
		},
		SourceLocation: o.location,
		Scope:          AtService,
	}
	switch {
	case cmp.Or(o.Metadata.Labels[labelCanary], "none") != "none":
		u.Reason = "the label " + labelCanary + ": " + o.Metadata.Labels[labelCanary] + " is not evaluated"
	case o.Spec.stringField("type") == "ExternalName" && strings.Contains(o.Spec.stringField("externalName"), ".svc"):
		u.Reason = "it is an alias of " + o.Spec.stringField("externalName")
	case !slices.Contains(strings.Split(exportTo, ","), "*"):
		u.Reason = "exportTo: " + exportTo + " is not evaluated"
		u.Scope = AtConnection
	case o.Spec.memberValue("workloadSelector") != nil && o.Spec.stringField("location") != "MESH_INTERNAL":
		u.Reason = "it selects pods but is not MESH_INTERNAL"
		u.Scope = AtConnection
	default:
		return
	}
	u.text = []byte(u.Reason)
	u.hosts = r.set.hostsOf(u.Object)[:1]
	if o.Kind == "Namespace" {
		u.hosts = []string{mesh.ServiceHost(o.Metadata.Name, "*")}
	}
	r.set.Unknowns = append(r.set.Unknowns, u)
}

// RepeatedService returns the Service whose host is the only host of the
// ServiceEntry o. Requests for that host reach the Service's pods.
func (s *Set) RepeatedService(o istio.Object) (istio.Object, bool) {
	hosts := s.resources.serviceEntryHosts[o]
	if len(hosts) != 1 {
		return istio.Object{}, false
	}
	name, namespace, ok := mesh.SplitServiceHost(hosts[0])
	service := istio.Object{Kind: "Service", Namespace: namespace, Name: name}
	return service, ok && s.Service(service) != nil
}

// recordRepeatedHosts records the ServiceEntries whose hosts may belong to
// Services as unknown, because the pods of those Services have their own policies.
func (r *manifestReader) recordRepeatedHosts() {
	exists := map[istio.Object]bool{}
	for i := range r.set.resources.services {
		exists[r.set.resources.services[i].Object] = true
	}
	for i := range r.set.resources.services {
		entry := &r.set.resources.services[i]
		for _, host := range r.set.resources.serviceEntryHosts[entry.Object] {
			name, namespace, ok := mesh.SplitServiceHost(host)
			service := istio.Object{Kind: "Service", Namespace: namespace, Name: name}
			// An entry that selects its own pods usually has no such Service.
			if !ok || (!exists[service] && (len(entry.Selector) > 0 || r.set.IsComplete("Service", namespace))) {
				continue
			}
			u := Unknown{
				Object:         istio.Object{Kind: entry.Kind, Namespace: entry.Namespace, Name: entry.Name},
				SourceLocation: entry.location,
				Reason:         "it repeats the host of " + ObjectName(service),
				Scope:          AtService,
				text:           []byte(host),
				hosts:          []string{ObjectName(entry.Object)},
			}
			r.set.Unknowns = append(r.set.Unknowns, &u)
			if namespace == entry.Namespace {
				continue
			}
			atClient := u
			atClient.Reason += ", and the sidecars of its namespace use it instead of the Service"
			atClient.Scope = AtClient
			atClient.hosts = []string{host}
			atClient.attachment = &securityv1beta1.AuthorizationPolicy{}
			r.set.Unknowns = append(r.set.Unknowns, &atClient)
		}
	}
}

// recordUnplacedPolicies records the policies without a namespace as unknown,
// if the default namespace has nothing that they could be meant for.
func (r *manifestReader) recordUnplacedPolicies() {
	m := &r.set.Mesh
	if slices.ContainsFunc(m.Services, func(s istio.Service) bool { return s.Namespace == defaultNamespace }) ||
		slices.ContainsFunc(m.Workloads, func(w istio.Workload) bool { return w.Namespace == defaultNamespace }) {
		return
	}
	for _, o := range r.unplacedPolicies {
		o.Reason = "it has no namespace, so pass -n or add metadata.namespace"
		r.addUnknown(o, BeforePolicies, istio.ByZtunnel, istio.BySidecar, istio.ByWaypoint, istio.ByGateway)
	}
}

// readWrapper records the policies inside an object of another tool, such as a
// Crossplane Object or a ConfigMap, as skipped input.
func (r *manifestReader) readWrapper(o *kubeObject) {
	if o.Kind == "CustomResourceDefinition" {
		return
	}
	skipped := Skipped{
		File:   o.location.File,
		Line:   o.location.Line,
		Impact: ImpactPolicy,
		Reason: "has policies inside " + o.String() + "; pass the policies themselves instead",
	}
	var walk func(n *documentNode)
	walk = func(n *documentNode) {
		if n == nil {
			return
		}
		switch {
		case n.kind == kindString:
			if strings.Contains(n.scalarText, "security.istio.io") && embeddedPolicyPattern().MatchString(n.scalarText) &&
				securityKindPattern().MatchString(n.scalarText) {
				skipped.skippedPolicies = append(skipped.skippedPolicies, templatedPolicySummary{action: "ALLOW"})
			}
		case isSecurityKind(n.stringField("kind")) &&
			strings.HasPrefix(n.stringField("apiVersion"), "security.istio.io/") &&
			(n.memberValue("spec") != nil || n.memberValue("data") != nil):
			skipped.skippedPolicies = append(skipped.skippedPolicies, summarizeTemplatedPolicy(n))
		default:
			for _, m := range n.objectMembers {
				walk(m.value)
			}
			for _, item := range n.listItems {
				walk(item)
			}
		}
	}
	walk(o.root)
	if skipped.skippedPolicies != nil {
		r.addSkipped(skipped, o.root.toJSON(), r.meshFiles.withoutUpdates(o.root.toJSON()))
	}
}
