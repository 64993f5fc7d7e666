package manifests

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	networkingv1 "istio.io/api/networking/v1alpha3"
)

// message reads a spec into a message of Istio's API. Fields that it does not have are an error.
func (d *document) message(into proto.Message) error {
	if len(d.Spec) == 0 {
		return nil
	}
	if err := protojson.Unmarshal(d.Spec, into); err != nil {
		return d.errorf("spec: %w", err)
	}
	return nil
}

// only returns an error for a field that is set and not among those named: the demo would pass it over.
func only(m proto.Message, path string, names ...string) error {
	var err error
	m.ProtoReflect().Range(func(f protoreflect.FieldDescriptor, _ protoreflect.Value) bool {
		for _, name := range names {
			if f.JSONName() == name {
				return true
			}
		}
		err = fmt.Errorf("%s%s is not supported by the demo; it requires a real istiod", path, f.JSONName())
		return false
	})
	return err
}

func (r *reader) virtualService(d *document) error {
	spec := &networkingv1.VirtualService{}
	if err := d.message(spec); err != nil {
		return err
	}
	if err := only(spec, "spec.", "hosts", "http", "gateways", "exportTo"); err != nil {
		return d.errorf("%w", err)
	}
	for i, g := range spec.GetGateways() {
		if g != "mesh" {
			return d.errorf("spec.gateways[%d]: %s refers to an ingress gateway, which the demo does not support", i, g)
		}
	}
	out := &Route{Namespace: d.Metadata.Namespace, Name: d.Metadata.Name, Ordered: true, doc: d}
	for _, h := range spec.GetHosts() {
		ns, name := serviceOf(h, out.Namespace)
		out.Parents = append(out.Parents, Parent{Namespace: ns, Name: name})
	}
	for i, in := range spec.GetHttp() {
		rule, err := httpRule(in, out.Namespace)
		if err != nil {
			return d.errorf("spec.http[%d].%w", i, err)
		}
		out.Rules = append(out.Rules, rule)
	}
	r.mesh.Routes = append(r.mesh.Routes, out)
	return nil
}

// serviceOf finds out which Service a host names: cart, cart.shop or cart.shop.svc.cluster.local.
func serviceOf(host, namespace string) (ns, name string) {
	name, rest, _ := strings.Cut(host, ".")
	ns, _, _ = strings.Cut(rest, ".")
	return cmp.Or(ns, namespace), name
}

func httpRule(in *networkingv1.HTTPRoute, namespace string) (Rule, error) {
	out := Rule{Name: in.GetName(), Timeout: in.GetTimeout().AsDuration()}
	if err := only(in, "", "name", "match", "route", "redirect", "rewrite", "timeout", "headers", "fault", "directResponse"); err != nil {
		return out, err
	}
	for i, m := range in.GetMatch() {
		match, err := httpMatch(m)
		if err != nil {
			return out, fmt.Errorf("match[%d].%w", i, err)
		}
		out.Matches = append(out.Matches, match)
	}
	if len(out.Matches) == 0 {
		out.Matches = []Match{{}}
	}
	for i, to := range in.GetRoute() {
		if err := only(to, "", "destination", "weight"); err != nil {
			return out, fmt.Errorf("route[%d].%w", i, err)
		}
		ns, name := serviceOf(to.GetDestination().GetHost(), namespace)
		weight := uint32(to.GetWeight()) //nolint:gosec // not negative: the API says so
		if len(in.GetRoute()) == 1 {
			weight = 1
		}
		out.Backends = append(out.Backends, Backend{
			Namespace: ns, Name: name, Port: uint16(to.GetDestination().GetPort().GetNumber()), //nolint:gosec // a port
			Weight: weight, Subset: to.GetDestination().GetSubset(),
		})
	}
	if h := in.GetHeaders(); h != nil {
		out.Filters = append(out.Filters, Filter{Request: modifier(h.GetRequest())}, Filter{Response: modifier(h.GetResponse())})
	}
	if w := in.GetRewrite(); w != nil {
		if err := only(w, "rewrite.", "uri", "authority"); err != nil {
			return out, err
		}
		rewrite := &Rewrite{Hostname: w.GetAuthority()}
		if w.GetUri() != "" {
			rewrite.Path = &PathModifier{Type: "Literal", Prefix: w.GetUri()}
		}
		out.Filters = append(out.Filters, Filter{Rewrite: rewrite})
	}
	if x := in.GetRedirect(); x != nil {
		if err := only(x, "redirect.", "uri", "authority", "scheme", "port", "redirectCode"); err != nil {
			return out, err
		}
		redirect := &Redirect{Scheme: x.GetScheme(), Hostname: x.GetAuthority(), Port: uint16(x.GetPort()), StatusCode: int(cmp.Or(x.GetRedirectCode(), 301))} //nolint:gosec // a port
		if x.GetUri() != "" {
			redirect.Path = &PathModifier{Type: "ReplaceFullPath", Full: x.GetUri()}
		}
		out.Filters = append(out.Filters, Filter{Redirect: redirect})
	}
	out.Fault, out.Direct = in.GetFault(), in.GetDirectResponse()
	return out, nil
}

func modifier(h *networkingv1.Headers_HeaderOperations) *HeaderModifier {
	if h == nil {
		return nil
	}
	out := &HeaderModifier{Remove: h.GetRemove()}
	for _, name := range keys(h.GetSet()) {
		out.Set = append(out.Set, Header{name, h.GetSet()[name]})
	}
	for _, name := range keys(h.GetAdd()) {
		out.Add = append(out.Add, Header{name, h.GetAdd()[name]})
	}
	return out
}

func httpMatch(in *networkingv1.HTTPMatchRequest) (Match, error) {
	var out Match
	if err := only(in, "", "name", "uri", "method", "headers", "queryParams"); err != nil {
		return out, err
	}
	if u := in.GetUri(); u != nil {
		kind, value := matched(u)
		if kind == "Prefix" {
			kind = "TextPrefix" // /ab matches /abc, unlike a PathPrefix
		}
		out.Path = &PathMatch{Type: kind, Value: value}
	}
	if m := in.GetMethod(); m != nil {
		if m.GetExact() == "" {
			return out, errors.New("method: the demo supports only exact matches")
		}
		out.Method = m.GetExact()
	}
	for _, name := range keys(in.GetHeaders()) {
		kind, value := matched(in.GetHeaders()[name])
		out.Headers = append(out.Headers, ValueMatch{kind, name, value})
	}
	for _, name := range keys(in.GetQueryParams()) {
		kind, value := matched(in.GetQueryParams()[name])
		out.Query = append(out.Query, ValueMatch{kind, name, value})
	}
	return out, nil
}

// matched is the kind and the value of a match. One without a value asks that there is one.
func matched(m *networkingv1.StringMatch) (kind, value string) {
	switch x := m.GetMatchType().(type) {
	case *networkingv1.StringMatch_Exact:
		return "Exact", x.Exact
	case *networkingv1.StringMatch_Prefix:
		return "Prefix", x.Prefix
	case *networkingv1.StringMatch_Regex:
		return "RegularExpression", x.Regex
	}
	return "RegularExpression", ".*"
}

// Subset is a part of a Service's pods, by a DestinationRule.
type Subset struct {
	Namespace, Service, Name string
	Labels                   map[string]string
}

func (r *reader) destinationRule(d *document) error {
	spec := &networkingv1.DestinationRule{}
	if err := d.message(spec); err != nil {
		return err
	}
	if err := only(spec, "spec.", "host", "subsets", "exportTo"); err != nil {
		return d.errorf("%w", err)
	}
	ns, name := serviceOf(spec.GetHost(), d.Metadata.Namespace)
	for i, s := range spec.GetSubsets() {
		if err := only(s, fmt.Sprintf("spec.subsets[%d].", i), "name", "labels"); err != nil {
			return d.errorf("%w", err)
		}
		r.mesh.Subsets = append(r.mesh.Subsets, Subset{ns, name, s.GetName(), s.GetLabels()})
	}
	return nil
}

// keys are the keys of a map, in one order.
func keys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
