package manifest

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// handler reads the rest of an object whose head is read.
type handler struct {
	group    string   // of the API
	versions []string // those that are understood
	cluster  bool     // has no namespace
	extra    []string // fields beside metadata, spec and status
	read     func(r *reader, o *object)
	places   bool // it says where policies are enforced, and not only that there are pods
}

// isUsed tells whether anything of the object counts. Of all ConfigMaps only the mesh's does.
func (o *object) isUsed() bool {
	return o.Kind != "ConfigMap" || isMeshConfigMap(o.Metadata.Name)
}

// kinds that concern policy. Everything else is passed over.
func handlers() map[string]handler {
	pods := func(r *reader, o *object) { r.workload(o) }
	return map[string]handler{
		"AuthorizationPolicy":   {"security.istio.io", []string{"v1", "v1beta1"}, false, nil, (*reader).policy, true},
		"RequestAuthentication": {"security.istio.io", []string{"v1", "v1beta1"}, false, nil, (*reader).authentication, true},
		"Namespace":             {"", []string{"v1"}, true, nil, (*reader).namespace, true},
		"Service":               {"", []string{"v1"}, false, nil, (*reader).service, true},
		"ServiceEntry":          {"networking.istio.io", []string{"v1", "v1beta1", "v1alpha3"}, false, nil, (*reader).serviceEntry, true},
		"Gateway":               {"gateway.networking.k8s.io", []string{"v1", "v1beta1"}, false, nil, (*reader).gateway, true},
		"Pod":                   {"", []string{"v1"}, false, nil, pods, false},
		"Deployment":            {"apps", []string{"v1"}, false, nil, pods, false},
		"ReplicaSet":            {"apps", []string{"v1"}, false, nil, pods, false},
		"StatefulSet":           {"apps", []string{"v1"}, false, nil, pods, false},
		"DaemonSet":             {"apps", []string{"v1"}, false, nil, pods, false},
		"Job":                   {"batch", []string{"v1"}, false, nil, pods, false},
		"CronJob":               {"batch", []string{"v1"}, false, nil, pods, false},
		"ConfigMap":             {"", []string{"v1"}, false, []string{"data", "binaryData", "immutable"}, (*reader).configMap, true},
		"IstioOperator":         {"install.istio.io", []string{"v1alpha1"}, false, nil, (*reader).operator, true},
		"Istio":                 {"sailoperator.io", []string{"v1", "v1alpha1"}, true, nil, (*reader).operator, true},
		"HelmRelease":           {"helm.toolkit.fluxcd.io", []string{"v2", "v2beta1", "v2beta2"}, false, nil, (*reader).operator, true},
		"Application":           {"argoproj.io", []string{"v1alpha1"}, false, []string{"operation"}, (*reader).operator, true},
	}
}

// object is one Kubernetes object that is being read.
type object struct {
	head
	problems
	at    Place
	node  *node
	first *definition // of the same name, before this one
}

// String is what messages call it.
func (o *object) String() string {
	name := o.Metadata.Name
	if o.Metadata.Namespace != "" && name != "" {
		name = o.Metadata.Namespace + "/" + name
	}
	return strings.TrimSpace(o.Kind + " " + name)
}

func (r *reader) origin(o *object) origin { return origin{o.at, r.text, r.again, r.writtenAs(o)} }

// object reads an object. Kind and version stand in for what an item of a typed list leaves out.
func (r *reader) object(at Place, n *node, kind, version string) {
	n = relocated(n, r.appliedTo)
	o := &object{problems: problems{root: n, structs: r.structs}, at: at, node: n}
	o.Kind, o.APIVersion = kind, version
	if !isPolicy(kind) {
		defer r.spare(len(r.errors), n)
	}
	if k := n.str("kind"); k != "" {
		o.Kind = k
	}
	if v := n.str("apiVersion"); v != "" {
		o.APIVersion = v
	}
	h, known := r.handlerOf(o)
	if !known {
		r.take(at, o.name(n), &o.problems)
		return
	}
	rest := *n
	rest.members = slices.DeleteFunc(slices.Clone(n.members), func(m member) bool { return slices.Contains(h.extra, m.name) })
	o.decode("", &rest, &o.head)
	switch {
	case o.Kind == "IstioOperator": // a file for istioctl install has no metadata
	case o.Metadata.Name == "" && len(o.list) == 0:
		o.problems.at("metadata", "name is missing")
	case h.cluster:
		o.Metadata.Namespace = ""
	case o.Metadata.Namespace == "":
		o.Metadata.Namespace = r.options.Namespace
		r.unnamed(o)
	}
	if o.Metadata.Name != "" && o.isUsed() {
		key := o.String()
		if first, ok := r.seen[key]; ok {
			o.first = &first
		} else {
			r.seen[key] = definition{o.at, r.set.count(o.Kind)}
		}
	}
	if isPolicy(o.Kind) {
		before := len(o.list)
		o.unfilled("metadata.name", n.get("metadata").get("name"))
		o.unfilled("metadata.namespace", n.get("metadata").get("namespace"))
		o.unfilled("spec", o.Spec)
		if r.inRepository() && len(o.list) > before {
			r.skipPolicy(o, o.list[before].Problem)
			delete(r.seen, o.String())
			return
		}
	}
	h.read(r, o)                                                                // also when there are problems already, to find all of them
	if len(o.list) > 0 && slices.Contains([]string{"CronJob", "Job"}, o.Kind) { // who sends nothing but requests is of no matter to policy
		r.leaveOut(at, o.String(), "is invalid: "+o.list[0].Problem)
		return
	}
	r.take(at, o.String(), &o.problems)
}

// unnamed remembers an object that names no namespace, unless the caller knows where it is applied.
func (r *reader) unnamed(o *object) {
	if r.options.Namespace != defaultNamespace {
		return
	}
	r.set.unnamed[o.Kind+"/"+o.Metadata.Name] = true
	if !r.kinds[o.Kind].places {
		r.set.unnamed["Workload/"] = true
	}
}

// unfilled reports what another program was to fill in: such a policy would be for a namespace or a client that there is not.
func (o *object) unfilled(path string, n *node) {
	if n.filled() {
		return // as nearly all are, of which no path is needed
	}
	if n.kind == isText && placeholder.MatchString(n.text) {
		o.problems.at(path, "%s is an unresolved placeholder; pass the rendered file instead", placeholder.FindString(n.text))
	}
	for i := range n.members {
		o.unfilled(path+"."+n.members[i].name, n.members[i].value)
	}
	for i, item := range n.items {
		o.unfilled(itemPath(path, i), item)
	}
}

// filled tells whether nothing in it is a placeholder.
func (n *node) filled() bool {
	return n == nil || (n.kind != isText || !strings.ContainsAny(n.text, "${") || !placeholder.MatchString(n.text)) &&
		!slices.ContainsFunc(n.members, func(m member) bool { return !m.value.filled() }) && !slices.ContainsFunc(n.items, func(i *node) bool { return !i.filled() })
}

func isPolicy(kind string) bool {
	return kind == "AuthorizationPolicy" || kind == "RequestAuthentication"
}

// isSecurity reports whether a kind belongs to security.istio.io.
func isSecurity(kind string) bool { return isPolicy(kind) || kind == "PeerAuthentication" }

func (o *object) name(n *node) string {
	o.Metadata.Name, o.Metadata.Namespace = n.get("metadata").str("name"), n.get("metadata").str("namespace")
	return o.String()
}

// handlerOf finds out whether the object concerns policy. One that does but is spelled wrong is a problem, not passed over.
func (r *reader) handlerOf(o *object) (handler, bool) {
	group, version, ok := strings.Cut(o.APIVersion, "/")
	if !ok {
		group, version = "", o.APIVersion
	}
	h, known := r.kinds[o.Kind]
	ofOthers := group != "" && !strings.Contains(group, "istio") && Nearest(group, []string{"security.istio.io"}) == "" // as Linkerd's policy.linkerd.io
	switch {
	case len(r.options.Only) > 0 && !slices.Contains(r.options.Only, o.Kind):
		r.ignore(o.at, o.name(o.node), "is not needed by this command")
		return h, false
	case known && h.group == group && slices.Contains(h.versions, version):
		return h, true
	case known && h.group == group || !ofOthers && isPolicy(o.Kind):
		o.problems.at("apiVersion", "unsupported version %q; %s is supported in %s", o.APIVersion, o.Kind, h.apiVersions())
		return h, false
	case group == "security.istio.io" && o.Kind != "PeerAuthentication":
		o.problems.at("kind", "unknown kind %q in %s; expected AuthorizationPolicy, RequestAuthentication or "+
			"PeerAuthentication", o.Kind, group)
		return h, false
	}
	for kind, meant := range r.kinds {
		if meant.group == group && (strings.EqualFold(o.Kind, kind) || strings.EqualFold(o.Kind, kind+"s")) {
			o.problems.at("kind", "unknown kind %q; did you mean %s?", o.Kind, kind)
			return h, false
		}
	}
	if group == "security.istio.io" { // Only PeerAuthentication gets here.
		r.peerAuthentication(o.at, o.node)
		return h, false
	}
	if read := around[group+"/"+o.Kind]; read != nil {
		read(r, o.at, o.node)
	}
	r.ignore(o.at, o.name(o.node), "does not affect authorization")
	return h, false
}

func (h handler) apiVersions() string {
	var all []string
	for _, v := range h.versions {
		all = append(all, strings.TrimPrefix(h.group+"/"+v, "/"))
	}
	return strings.Join(all, ", ")
}

func (r *reader) policy(o *object) {
	spec := spec(r.options.Cache, o.Spec, &securityv1beta1.AuthorizationPolicy{}, func(into *securityv1beta1.AuthorizationPolicy) bool {
		o.message("spec", o.Spec, into, false)
		return len(o.list) == 0
	})
	p := istio.Policy{Namespace: o.Metadata.Namespace, Name: o.Metadata.Name, Annotations: o.Metadata.Annotations, Spec: spec}
	if !r.repeats(o, func(first int) bool { return samePolicy(&r.set.Policies[first].Policy, &p) }) {
		r.set.Policies = append(r.set.Policies, Policy{Policy: p, origin: r.origin(o)})
	}
}

func (r *reader) authentication(o *object) {
	spec := &securityv1beta1.RequestAuthentication{}
	o.message("spec", o.Spec, spec, false)
	if !r.repeats(o, func(first int) bool { return proto.Equal(r.set.Authentications[first].Spec, spec) }) {
		r.set.Authentications = append(r.set.Authentications, RequestAuthentication{
			RequestAuthentication: istio.RequestAuthentication{Namespace: o.Metadata.Namespace, Name: o.Metadata.Name, Spec: spec}, origin: r.origin(o),
		})
	}
}

// spec decodes the spec of a kind without a protobuf message.
func (o *object) spec(into any) bool {
	if o.Spec == nil {
		return true
	}
	before := len(o.list)
	o.decode("spec", o.Spec, into)
	return len(o.list) == before
}
