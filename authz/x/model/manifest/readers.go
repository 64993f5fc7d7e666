package manifest

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// A kubeKindReader describes how to read one supported Kubernetes kind, such as
// Service. Its readObject function decodes the rest of an object after
// apiVersion, kind and metadata have been decoded.
type kubeKindReader struct {
	apiGroup            string
	supportedVersions   []string
	clusterScoped       bool
	extraTopLevelFields []string // other than metadata, spec and status
	readObject          func(r *manifestReader, o *kubeObject)
	// affectsAttachment is true if objects of this kind determine where
	// policies are enforced, and false if they only describe pods.
	affectsAttachment bool
}

// newKindHandlers returns the handlers for the kinds that affect authorization,
// keyed by kind. All other kinds are ignored.
func newKindHandlers() map[string]kubeKindReader {
	pods := (*manifestReader).readWorkload
	return map[string]kubeKindReader{
		"AuthorizationPolicy": {
			"security.istio.io", []string{"v1", "v1beta1"}, false, nil, (*manifestReader).readPolicy, true,
		},
		"RequestAuthentication": {
			"security.istio.io", []string{"v1", "v1beta1"}, false, nil, (*manifestReader).readAuthentication, true,
		},
		"Namespace": {"", []string{"v1"}, true, nil, (*manifestReader).readNamespace, true},
		"Service":   {"", []string{"v1"}, false, nil, (*manifestReader).readService, true},
		"ServiceEntry": {
			"networking.istio.io", []string{"v1", "v1beta1", "v1alpha3"}, false, nil,
			(*manifestReader).readServiceEntry, true,
		},
		"Gateway": {
			"gateway.networking.k8s.io", []string{"v1", "v1beta1"}, false, nil, (*manifestReader).readGateway, true,
		},
		"Pod":         {"", []string{"v1"}, false, nil, pods, false},
		"Deployment":  {"apps", []string{"v1"}, false, nil, pods, false},
		"ReplicaSet":  {"apps", []string{"v1"}, false, nil, pods, false},
		"StatefulSet": {"apps", []string{"v1"}, false, nil, pods, false},
		"DaemonSet":   {"apps", []string{"v1"}, false, nil, pods, false},
		"Job":         {"batch", []string{"v1"}, false, nil, pods, false},
		"CronJob":     {"batch", []string{"v1"}, false, nil, pods, false},
		"ConfigMap": {
			"", []string{"v1"}, false, []string{"data", "binaryData", "immutable"},
			(*manifestReader).readConfigMap, true,
		},
		"IstioOperator": {
			"install.istio.io", []string{"v1alpha1"}, false, nil, (*manifestReader).readInstallConfig, true,
		},
		"Istio": {
			"sailoperator.io", []string{"v1", "v1alpha1"}, true, nil, (*manifestReader).readInstallConfig, true,
		},
		"HelmRelease": {
			"helm.toolkit.fluxcd.io", []string{"v2", "v2beta1", "v2beta2"}, false, nil,
			(*manifestReader).readInstallConfig, true,
		},
		"Application": {
			"argoproj.io", []string{"v1alpha1"}, false, []string{"operation"},
			(*manifestReader).readInstallConfig, true,
		},
	}
}

// A kubeObject is a Kubernetes object that is being read.
type kubeObject struct {
	rawObject
	objectDecoder
	location        SourceLocation
	firstDefinition *firstDefinitionLocation // earlier object with the same name
}

// String returns the kind, namespace and name of o for use in messages.
func (o *kubeObject) String() string {
	name := o.Metadata.Name
	if o.Metadata.Namespace != "" && name != "" {
		name = o.Metadata.Namespace + "/" + name
	}
	return strings.TrimSpace(o.Kind + " " + name)
}

func (r *manifestReader) objectOriginOf(o *kubeObject) objectSourceFileInfo {
	return objectSourceFileInfo{o.location, r.currentObjectSpan, r.fieldLineFinder, r.findKustomizeSourceOfObject(o)}
}

// readObject reads the Kubernetes object n. kind and version are the defaults
// for an item of a typed list that omits them.
func (r *manifestReader) readObject(at SourceLocation, n *documentNode, kind, version string) {
	n = withNamespace(n, r.placement.override)
	if n.memberValue("metadata").stringField("namespace") == "" && n.stringField("kind") != "Namespace" {
		n = withNamespace(n, r.placement.fallback)
	}
	if r.placement.kustomized {
		n = withStringAnnotations(n)
	}
	if r.skipIfNotApplied(at, n) {
		return
	}
	if r.live != nil {
		if n = r.applyOverCluster(n); n == nil {
			return
		}
	}
	o := &kubeObject{objectDecoder: objectDecoder{root: n, fieldCache: r.structFieldCache}, location: at}
	o.Kind = cmp.Or(n.stringField("kind"), kind)
	o.APIVersion = cmp.Or(n.stringField("apiVersion"), version)
	if !isPolicyKind(kind) {
		defer r.deferErrorsForObject(len(r.errors), n)
	}
	r.recordDeployed(n, o.Kind)
	r.recordContent(n, o.Kind)
	r.recordSettings(n, o.Kind)
	r.recordWaypointSource(r.set.resources.waypointSources, n, o.Kind)
	r.recordIfOpaque(at, n, o.Kind)
	h, known := r.kindHandlerFor(o)
	if !known {
		r.collectErrors(at, o.readMetadata(), &o.objectDecoder)
		return
	}
	o.decode("", n.without(h.extraTopLevelFields...), &o.rawObject)
	switch {
	case o.Kind == "IstioOperator": // istioctl install needs no metadata
	case o.Metadata.Name == "" && len(o.errs) == 0:
		o.objectDecoder.addErrorAt("metadata", "name is missing")
	case h.clusterScoped:
		o.Metadata.Namespace = ""
	case o.Metadata.Namespace == "":
		o.Metadata.Namespace = r.options.Namespace
		r.recordMissingNamespace(o)
	}
	if o.Metadata.Name != "" && (o.Kind != "ConfigMap" || isMeshConfigMap(o.Metadata.Name)) {
		key := o.String()
		if first, ok := r.definitions[key]; ok {
			o.firstDefinition = &first
		} else {
			r.definitions[key] = firstDefinitionLocation{
				o.location, r.set.nextIndex(o.Kind), r.placement.deployment,
			}
		}
	}
	if isPolicyKind(o.Kind) && at.File != ClusterFile {
		before := len(o.errs)
		o.checkVariables("metadata.name", n.memberValue("metadata").memberValue("name"))
		o.checkVariables("metadata.namespace", n.memberValue("metadata").memberValue("namespace"))
		o.checkVariables("spec", o.Spec)
		if r.maySkipInvalidFile() && len(o.errs) > before {
			r.skipTemplatedPolicy(o, o.errs[before].Problem)
			delete(r.definitions, o.String())
			return
		}
	}
	if o.Metadata.Labels[mesh.LabelUseWaypoint] != "" || n.valueAtPath("metadata.uid") != nil {
		r.set.resources.hasFinalLabels[o.Kind+"/"+o.Metadata.Namespace+"/"+o.Metadata.Name] = true
	}
	// Even after errors, to report them all.
	h.readObject(r, o)
	if r.omits(o) && o.firstDefinition == nil {
		delete(r.definitions, o.String())
	}
	// A Job only sends requests, so no policy depends on it.
	if len(o.errs) > 0 && slices.Contains([]string{"CronJob", "Job"}, o.Kind) {
		r.addNonManifest(at, o.String(), "is invalid: "+o.errs[0].Problem)
		return
	}
	r.collectErrors(at, o.String(), &o.objectDecoder)
}

// omits reports whether o is left out because of [Options.OmitInvalid].
func (r *manifestReader) omits(o *kubeObject) bool { return r.options.OmitInvalid && len(o.errs) > 0 }

// recordMissingNamespace records that o does not specify a namespace, unless
// the caller provided one in Options.Namespace.
func (r *manifestReader) recordMissingNamespace(o *kubeObject) {
	if r.options.Namespace != defaultNamespace || r.options.Cluster != nil {
		return
	}
	r.set.unnamespaced[o.Kind+"/"+o.Metadata.Name] = true
	if isPolicyKind(o.Kind) {
		r.unplacedPolicies = append(r.unplacedPolicies, r.newMeshObject(o.location, o.root, o.Kind))
	}
	if !r.readers[o.Kind].affectsAttachment {
		r.set.unnamespaced["Workload/"] = true
	}
}

// checkVariables reports the unresolved template placeholders in n. A policy
// with such a placeholder would refer to a namespace or client that does not
// exist.
func (o *kubeObject) checkVariables(path string, n *documentNode) {
	if n.isLiteral() {
		return // common case; avoids building paths
	}
	if n.kind == kindString && placeholderPattern().MatchString(n.scalarText) {
		o.objectDecoder.addErrorAt(path, "%s is an unresolved placeholder; pass the rendered file instead",
			placeholderPattern().FindString(n.scalarText))
	}
	for i := range n.objectMembers {
		o.checkVariables(path+"."+n.objectMembers[i].name, n.objectMembers[i].value)
	}
	for i, item := range n.listItems {
		o.checkVariables(listItemPath(path, i), item)
	}
}

// isLiteral reports whether no string in n contains a template placeholder.
func (n *documentNode) isLiteral() bool {
	if n == nil {
		return true
	}
	if n.kind == kindString && strings.ContainsAny(n.scalarText, "${") &&
		placeholderPattern().MatchString(n.scalarText) {
		return false
	}
	return !slices.ContainsFunc(n.objectMembers, func(m yamlMappingEntry) bool { return !m.value.isLiteral() }) &&
		!slices.ContainsFunc(n.listItems, func(i *documentNode) bool { return !i.isLiteral() })
}

func isPolicyKind(kind string) bool {
	return kind == "AuthorizationPolicy" || kind == "RequestAuthentication"
}

// isSecurityKind reports whether kind belongs to the API group
// security.istio.io.
func isSecurityKind(kind string) bool { return isPolicyKind(kind) || kind == "PeerAuthentication" }

func (o *kubeObject) readMetadata() string {
	o.Metadata.Name = o.root.memberValue("metadata").stringField("name")
	o.Metadata.Namespace = o.root.memberValue("metadata").stringField("namespace")
	return o.String()
}

// kindHandlerFor returns the handler for o's kind, or false if o is not read as
// one of the supported kinds. A supported kind with a misspelled name or an
// unsupported version is reported as an error instead of being ignored.
func (r *manifestReader) kindHandlerFor(o *kubeObject) (kubeKindReader, bool) {
	group := groupOf(o.APIVersion)
	version := strings.TrimPrefix(o.APIVersion, group+"/")
	h, known := r.readers[o.Kind]
	foreignGroup := group != "" && !strings.Contains(group, "istio") &&
		// Such as Linkerd's policy.linkerd.io.
		SuggestName(group, []string{"security.istio.io"}) == ""
	switch {
	case len(r.options.OnlyKinds) > 0 && !slices.Contains(r.options.OnlyKinds, o.Kind):
		r.addUnused(o.location, o.readMetadata(), "is not needed by this command")
		return h, false
	case known && h.apiGroup == group && slices.Contains(h.supportedVersions, version):
		return h, true
	case (known && h.apiGroup == group) || (!foreignGroup && isPolicyKind(o.Kind)):
		o.objectDecoder.addErrorAt("apiVersion", "unsupported version %q; %s is supported in %s", o.APIVersion, o.Kind,
			h.apiVersions())
		return h, false
	case group == "security.istio.io" && o.Kind != "PeerAuthentication":
		o.objectDecoder.addErrorAt("kind",
			"unknown kind %q in %s; expected AuthorizationPolicy, RequestAuthentication or PeerAuthentication", o.Kind, group)
		return h, false
	}
	for kind, meant := range r.readers {
		if meant.apiGroup == group && (strings.EqualFold(o.Kind, kind) || strings.EqualFold(o.Kind, kind+"s")) {
			o.objectDecoder.addErrorAt("kind", "unknown kind %q; did you mean %s?", o.Kind, kind)
			return h, false
		}
	}
	if group == "security.istio.io" { // Only PeerAuthentication gets here.
		r.readPeerAuthentication(o.location, o.root)
		return h, false
	}
	name := o.readMetadata()
	switch {
	case mesh.IsMeshGroup(group):
		if r.readMeshObject(o.location, o.root, o.Kind) {
			return h, false
		}
	case group == "networking.k8s.io" && o.Kind == "NetworkPolicy":
		r.readNetworkPolicy(o.root)
	default:
		r.readWrapper(o)
	}
	r.addUnused(o.location, name, "does not affect authorization")
	return h, false
}

// groupOf returns the group of an apiVersion, which is empty for core kinds.
func groupOf(apiVersion string) string { return apiVersion[:max(0, strings.Index(apiVersion, "/"))] }

func (r *manifestReader) namespaceOf(n *documentNode) string {
	return cmp.Or(n.memberValue("metadata").stringField("namespace"), r.options.Namespace)
}

func (r kubeKindReader) apiVersions() string {
	var all []string
	for _, v := range r.supportedVersions {
		all = append(all, strings.TrimPrefix(r.apiGroup+"/"+v, "/"))
	}
	return strings.Join(all, ", ")
}

func (r *manifestReader) readPolicy(o *kubeObject) {
	spec := decodeSpecWithCache(r.options.Cache, o.Spec, &securityv1beta1.AuthorizationPolicy{},
		func(into *securityv1beta1.AuthorizationPolicy) bool {
			o.decodeProto("spec", o.Spec, into, false)
			return len(o.errs) == 0
		})
	p := istio.Policy{
		Namespace:   o.Metadata.Namespace,
		Name:        o.Metadata.Name,
		Annotations: o.Metadata.Annotations,
		Spec:        spec,
	}
	if !r.omits(o) && !r.checkDuplicate(o, func(first int) bool {
		return SamePolicy(&r.set.Policies[first].Policy, &p)
	}) {
		r.set.Policies = append(r.set.Policies, Policy{Policy: p, objectSourceFileInfo: r.objectOriginOf(o)})
	}
}

func (r *manifestReader) readAuthentication(o *kubeObject) {
	spec := &securityv1beta1.RequestAuthentication{}
	o.decodeProto("spec", o.Spec, spec, false)
	if !r.omits(o) && !r.checkDuplicate(o, func(first int) bool {
		return proto.Equal(r.set.Authentications[first].Spec, spec)
	}) {
		r.set.Authentications = append(r.set.Authentications, RequestAuthentication{
			RequestAuthentication: istio.RequestAuthentication{
				Namespace: o.Metadata.Namespace,
				Name:      o.Metadata.Name,
				Spec:      spec,
			},
			objectSourceFileInfo: r.objectOriginOf(o),
		})
	}
}

// decodeSpec decodes the spec of a kind that has no protobuf message, and
// reports whether it succeeded.
func (o *kubeObject) decodeSpec(into any) bool {
	if o.Spec == nil {
		return true
	}
	before := len(o.errs)
	o.decode("spec", o.Spec, into)
	return len(o.errs) == before
}
