package manifest

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// This file records the settings that configure the mesh besides its policies and
// routes. Most of them are not evaluated, so a comparison can only name them.

// A Setting identifies one value that configures Istio, a gateway or a pod's proxy.
type Setting struct {
	// Owner is the Gateway, Service, workload, policy or ConfigMap with the setting. It is the
	// zero value for Istio's installation, whichever resource holds that, and for objects
	// that configure the proxies of others, such as a ProxyConfig.
	Owner istio.Object
	// Field is a path such as meshConfig.extensionProviders[sso].envoyExtAuthzHttp.port.
	// The key of a list item is its name, or else its index.
	Field string
}

// String returns the field, with its owner if it has one.
func (s Setting) String() string {
	if s.Owner == (istio.Object{}) {
		return s.Field
	}
	return s.Field + " of " + ObjectName(s.Owner)
}

// Settings returns the values of the settings by owner and field. Each owner in the
// input has an entry. The values are only for comparison, because they may hold
// credentials. The caller must not modify the result.
func (s *Set) Settings() map[istio.Object]map[string]string { return s.resources.settings }

// MeshConfigField starts the field of each MeshConfig setting.
const MeshConfigField = "meshConfig"

// recordSettings records the settings of the Kubernetes object n.
func (r *manifestReader) recordSettings(n *documentNode, kind string) {
	metadata, spec := n.memberValue("metadata"), n.memberValue("spec")
	group := groupOf(n.stringField("apiVersion"))
	owner := istio.Object{Group: group, Kind: kind, Namespace: r.namespaceOf(n), Name: metadata.stringField("name")}
	reader, isKnown := r.readers[kind]
	isKnown = isKnown && reader.apiGroup == group
	mayHaveOpaqueRules := slices.Contains([]string{"GRPCRoute", "TCPRoute", "TLSRoute", "VirtualService"}, kind)
	switch {
	case kind == "Gateway" && (isKnown || group == classicGatewayGroup):
		r.settingsOf(owner).add("", spec)
		r.settingsOf(owner).addAnnotations(metadata)
		r.recordEntrance(owner, spec)
	case mesh.IsMeshGroup(group) && slices.Contains([]string{"ProxyConfig", "GatewayClass", "ReferenceGrant"}, kind):
		r.settingsOf(istio.Object{}).add(ObjectName(owner), spec)
	case mesh.IsMeshGroup(group) && mayHaveOpaqueRules:
		r.recordOpaqueRoute(owner, spec)
	case group == "security.istio.io":
		// The label decides which istiod reads the policy, if any does.
		revision := metadata.memberValue("labels").memberValue(mesh.LabelRevision)
		r.settingsOf(owner).add("labels."+mesh.LabelRevision, revision)
	case kind == "Ingress" && group == "networking.k8s.io":
		r.recordIngress(owner, metadata, spec)
	case kind == "IstioRevision" && group == "sailoperator.io":
		r.settingsOf(istio.Object{}).add("", spec)
	case kind == "ApplicationSet" && group == "argoproj.io":
		r.recordReleaseSettings(owner.Name, spec.valueAtPath("template.spec"))
	case kind == "HelmChart" && group == "helm.cattle.io":
		r.recordReleaseSettings(owner.Name, spec)
	case !isKnown:
	case kind == "Service":
		for _, field := range []string{"type", "externalTrafficPolicy", "loadBalancerSourceRanges"} {
			r.settingsOf(owner).add(field, spec.memberValue(field))
		}
		r.settingsOf(owner).addAnnotations(metadata)
	case kind == "ConfigMap":
		r.recordConfigMapSettings(owner, n.memberValue("data"))
	case kind == "IstioOperator" || kind == "Istio":
		r.settingsOf(istio.Object{}).add("", spec)
	case kind == "HelmRelease" || kind == "Application":
		r.recordReleaseSettings(owner.Name, spec)
	case !reader.affectsAttachment:
		r.recordPodSettings(workloadObject(owner.Namespace, owner.Name), n)
	}
}

// recordIngress records an Ingress as one setting without an owner, so that a comparison
// also names a new one. Its controller, and so the policies on its way, are unknown.
func (r *manifestReader) recordIngress(ingress istio.Object, metadata, spec *documentNode) {
	parts := settingValues{}
	parts.add("spec", spec)
	if annotations := metadata.memberValue("annotations"); annotations != nil {
		for _, m := range annotations.objectMembers {
			// These select and configure the controller, as kubernetes.io/ingress.class does.
			if strings.Contains(m.name, "ingress") {
				parts.add(m.name, m.value)
			}
		}
	}
	r.settingsOf(istio.Object{}).set(ObjectName(ingress), fmt.Sprintf("%q", parts))
}

func (r *manifestReader) recordPodSettings(owner istio.Object, n *documentNode) {
	pod := cmp.Or(n.valueAtPath("spec.jobTemplate.spec.template"), n.valueAtPath("spec.template"), n)
	settings := r.settingsOf(owner)
	settings.addAnnotations(pod.memberValue("metadata"))
	for _, c := range pod.valueAtPath("spec.containers").elements() {
		// These are the containers of istiod, and of ztunnel and Envoy.
		if name := c.stringField("name"); name == "discovery" || name == "istio-proxy" {
			settings.add("env", c.memberValue("env"))
		}
	}
}

// recordConfigMapSettings records istiod's ConfigMaps, Helm values for istiod, and the
// parameters of Gateways. [manifestReader.readMeshConfig] records istiod's own key "mesh".
func (r *manifestReader) recordConfigMapSettings(configMap istio.Object, data *documentNode) {
	if data == nil {
		return
	}
	name := configMap.Name
	configuresIstiod := isMeshConfigMap(name) && data.memberValue("mesh") != nil
	configuresInjector := strings.HasPrefix(name, "istio-sidecar-injector")
	for _, m := range data.objectMembers {
		switch {
		case m.name == "mesh":
			// istiod merges the ConfigMap that SHARED_MESH_CONFIG names into its own.
			mayBeShared := !configuresIstiod && strings.Contains(configMap.Namespace, "istio")
			if config := parseEmbedded(m.value); mayBeShared && config.kind == kindObject {
				r.recordMeshConfigSettings(config)
			}
		case m.name == "service" || m.name == "deployment":
			// These are the patches in the infrastructure.parametersRef of a Gateway.
			if patch := parseEmbedded(m.value).memberValue("spec"); patch != nil {
				r.settingsOf(configMap).add(m.name, patch)
			}
		case configuresIstiod || configuresInjector:
			r.settingsOf(istio.Object{}).add(m.name, m.value)
		case strings.Contains(m.value.scalarText, MeshConfigField+":"):
			r.settingsOf(istio.Object{}).add("values", parseEmbedded(m.value))
		}
	}
}

// recordReleaseSettings records the values of a Flux, Argo CD or k3s release of istiod.
func (r *manifestReader) recordReleaseSettings(name string, spec *documentNode) {
	record := func(chart string, values *documentNode) {
		isIstiod := strings.Contains(name, "istiod") || (chart != "" && installsIstiod(chart))
		if values != nil && (isIstiod || values.memberValue(MeshConfigField) != nil) {
			r.settingsOf(istio.Object{}).add("values", values)
		}
	}
	record(chartNameOf(spec), spec.memberValue("values"))
	record(spec.stringField("chart"), parseEmbedded(spec.memberValue("valuesContent")))
	if set := spec.memberValue("set"); set != nil {
		r.recordProviderParameters(set.objectMembers)
	}
	for _, source := range append(slices.Clip(spec.memberValue("sources").elements()), spec.memberValue("source")) {
		chart := cmp.Or(source.stringField("chart"), source.stringField("path"))
		helm := source.memberValue("helm")
		record(chart, helm.memberValue("valuesObject"))
		record(chart, parseEmbedded(helm.memberValue("values")))
		record(chart, helm.memberValue("parameters"))
		var parameters []yamlMappingEntry
		for _, p := range helm.memberValue("parameters").elements() {
			parameter := yamlMappingEntry{name: p.stringField("name"), value: p.memberValue("value")}
			parameters = append(parameters, parameter)
		}
		r.recordProviderParameters(parameters)
	}
}

// recordProviderParameters records the Helm parameters that configure an extension provider,
// such as meshConfig.extensionProviders[0].envoyExtAuthzHttp.failOpen. Policies refer to a
// provider by name, so it skips those of a provider that no parameter names.
func (r *manifestReader) recordProviderParameters(parameters []yamlMappingEntry) {
	const prefix = MeshConfigField + ".extensionProviders["
	names := map[string]string{} // by the part of a parameter that precedes "]."
	for _, p := range parameters {
		item, field, _ := strings.Cut(p.name, "].")
		if strings.HasPrefix(item, prefix) && field == "name" && p.value != nil {
			names[item] = p.value.scalarText
		}
	}
	for _, p := range parameters {
		item, field, _ := strings.Cut(p.name, "].")
		if name, isNamed := names[item]; isNamed {
			r.settingsOf(istio.Object{}).add(prefix+name+"]."+field, p.value)
		}
	}
}

// recordMeshConfigSettings records n, which is a MeshConfig or Helm values with one.
func (r *manifestReader) recordMeshConfigSettings(n *documentNode) {
	field := MeshConfigField
	if n.memberValue(MeshConfigField) != nil {
		field = "values"
	}
	r.settingsOf(istio.Object{}).add(field, n)
}

// A settingValues maps the fields of one owner to their values.
type settingValues map[string]string

func (r *manifestReader) settingsOf(owner istio.Object) settingValues {
	all := &r.set.resources.settings
	if *all == nil {
		*all = map[istio.Object]map[string]string{}
	}
	if (*all)[owner] == nil {
		(*all)[owner] = map[string]string{}
	}
	return (*all)[owner]
}

// addAnnotations adds Istio's annotations in metadata.
func (s settingValues) addAnnotations(metadata *documentNode) {
	annotations := metadata.memberValue("annotations")
	if annotations == nil {
		return
	}
	for _, m := range annotations.objectMembers {
		if strings.Contains(m.name, "istio.io/") {
			s.addMember("", m)
		}
	}
}

// add adds each scalar in n, which is the value of field.
func (s settingValues) add(field string, n *documentNode) {
	switch {
	case n == nil || n.kind == kindNull:
	case n.kind == kindObject:
		isRoot := field == "" || field == "values" || field == MeshConfigField
		if len(n.objectMembers) == 0 && !isRoot {
			s.set(field, "{}") // as in proxyProtocol: {}
		}
		for _, m := range n.objectMembers {
			s.addMember(field, m)
		}
	case n.kind == kindList:
		s.addList(field, n.listItems)
	default:
		// Decoding normalizes a duration in the cached document, which both sides of a
		// comparison may share. So the value must not depend on whether that has happened.
		value := *n
		normalizeDuration(&value)
		s.set(field, cmp.Or(value.scalarText, `""`)) // an empty value is not a missing one
	}
}

func (s settingValues) addList(field string, items []*documentNode) {
	var scalars []string
	for i, item := range items {
		if item.kind != kindObject {
			scalars = append(scalars, string(item.toJSON()))
			continue
		}
		key := cmp.Or(item.stringField("name"), item.memberValue("port").stringField("name"), strconv.Itoa(i))
		s.add(field+"["+key+"]", item)
	}
	if scalars != nil {
		slices.Sort(scalars)
		s.set(field, strings.Join(scalars, ","))
	}
}

func (s settingValues) addMember(parent string, m yamlMappingEntry) {
	name, value := m.name, m.value
	if name == "proxy.istio.io/config" {
		value = parseEmbedded(value)
	}
	if strings.HasPrefix(parent, MeshConfigField) {
		name = lowerCamelCase(name)
	}
	// A MeshConfig means the same wherever it is.
	if parent == "" || name == MeshConfigField {
		s.add(name, value)
	} else {
		s.add(parent+"."+name, value)
	}
}

// set adds value to those of field. A field has several if the input defines it more
// than once. Their order has no effect.
func (s settingValues) set(field, value string) {
	const separator = "\x00"
	earlier, isRepeated := s[field]
	if !isRepeated {
		s[field] = value
		return
	}
	values := map[string]bool{value: true}
	for one := range strings.SplitSeq(earlier, separator) {
		values[one] = true
	}
	s[field] = strings.Join(slices.Sorted(maps.Keys(values)), separator)
}

// lowerCamelCase returns the JSON name of a protobuf field, such as failOpen for
// fail_open. It leaves the name of an environment variable unchanged.
func lowerCamelCase(name string) string {
	if name != strings.ToLower(name) {
		return name
	}
	words := strings.Split(name, "_")
	for i, word := range words {
		if i > 0 && word != "" {
			words[i] = strings.ToUpper(word[:1]) + word[1:]
		}
	}
	return strings.Join(words, "")
}

// parseEmbedded returns the YAML object in the string n, or else n itself.
func parseEmbedded(n *documentNode) *documentNode {
	if n == nil || n.kind != kindString {
		return n
	}
	isValid := true
	p := documentParser{onError: func(int, string) { isValid = false }}
	inner := p.parseYAML([]byte(n.scalarText))
	if !isValid || inner == nil || inner.kind != kindObject {
		return n
	}
	return inner
}
