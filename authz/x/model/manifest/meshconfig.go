package manifest

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	meshconfig "istio.io/api/mesh/v1alpha1"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// isMeshConfig reports whether the keys of the document n identify it as a
// MeshConfig or as Helm values that contain one.
func isMeshConfig(n *documentNode) bool {
	return n.memberValue("meshConfig") != nil || slices.ContainsFunc(n.objectMembers, isMeshConfigField)
}

// isVeryLikelyMeshConfig is a stricter isMeshConfig for files that were found in a
// directory. The values of other Helm charts share some keys with MeshConfig.
func isVeryLikelyMeshConfig(n *documentNode) bool {
	others := slices.DeleteFunc(slices.Clone(n.objectMembers), isMeshConfigField)
	return n.memberValue("meshConfig") != nil || 2*len(others) < len(n.objectMembers)
}

func isMeshConfigField(m yamlMappingEntry) bool {
	fields := (&meshconfig.MeshConfig{}).ProtoReflect().Descriptor().Fields()
	return fields.ByJSONName(m.name) != nil || fields.ByName(protoreflect.Name(m.name)) != nil
}

// isMeshConfigMap reports whether name is the name of istiod's ConfigMap. For
// example, "istio-canary" belongs to the revision canary.
func isMeshConfigMap(name string) bool { return name == "istio" || strings.HasPrefix(name, "istio-") }

// holdsMeshConfig reports whether the object n is istiod's ConfigMap.
func holdsMeshConfig(n *documentNode) bool {
	name := n.memberValue("metadata").stringField("name")
	return n.stringField("kind") == "ConfigMap" && isMeshConfigMap(name) && n.valueAtPath("data.mesh") != nil
}

// readConfigMap reads the MeshConfig from istiod's ConfigMap, which is named
// istio or istio-<revision>.
func (r *manifestReader) readConfigMap(o *kubeObject) {
	r.rememberFluxVariableValues("", o.root.memberValue("data"))
	mesh := o.root.memberValue("data").memberValue("mesh")
	if !isMeshConfigMap(o.Metadata.Name) || mesh == nil || mesh.kind != kindString {
		r.readWrapper(o)
		r.addUnused(o.location, o.String(), "does not contain a MeshConfig")
		return
	}
	first := mesh.line
	if !mesh.isBlockScalar {
		first-- // the value starts on the key's line
	}
	inner := &objectDecoder{}
	p := documentParser{
		lineOffset: first,
		onError: func(line int, problem string) {
			o.errs = append(o.errs, &Error{
				SourceLocation: SourceLocation{Line: line},
				FieldPath:      "data.mesh",
				Problem:        problem,
			})
		},
	}
	n := p.parseYAML([]byte(mesh.scalarText))
	if n == nil {
		n = &documentNode{line: mesh.line, kind: kindObject}
	}
	inner.root = n
	r.readMeshConfig(inner, "", n, o.location, omissions{})
	for _, e := range inner.errs {
		e.FieldPath = strings.TrimSuffix("data.mesh: "+e.FieldPath, ": ")
	}
	o.errs = append(o.errs, inner.errs...)
}

// readInstallConfig reads the MeshConfig from a resource that installs Istio:
// an IstioOperator, the Sail operator's Istio resource, or a Flux or Argo CD
// release of the Helm chart. All other fields are ignored.
func (r *manifestReader) readInstallConfig(o *kubeObject) {
	r.recordChart(o)
	isNamedIstiod := strings.Contains(o.Metadata.Name, "istiod")
	if !installsIstiod(chartNameOf(o.Spec)) && !isNamedIstiod {
		r.addUnused(o.location, o.String(), "does not install istiod")
		return
	}
	// release holds the other sources of the values at path.
	read := func(path string, release *documentNode) {
		mesh := parseEmbedded(o.root.valueAtPath(path)).memberValue("meshConfig")
		if mesh = withHelmParameters(mesh, release.memberValue("parameters").elements()); mesh != nil {
			r.readMeshConfig(&o.objectDecoder, path+".meshConfig", mesh, o.location, findOmissions(mesh, release))
		}
	}
	// Argo CD ignores values if there is a valuesObject, and source if there are sources.
	readSource := func(path string) {
		helm := o.root.valueAtPath(path + ".helm")
		if o.root.valueAtPath(path+".helm.valuesObject") != nil {
			read(path+".helm.valuesObject", helm)
		} else {
			read(path+".helm.values", helm)
		}
	}
	read("spec", nil)
	read("spec.values", o.Spec)
	sources := o.Spec.memberValue("sources").elements()
	if len(sources) == 0 {
		readSource("spec.source")
	}
	for i, source := range sources {
		chart := cmp.Or(source.stringField("chart"), source.stringField("path"))
		if installsIstiod(chart) || (isNamedIstiod && !otherChartName().MatchString(chart)) {
			readSource(fmt.Sprintf("spec.sources[%d]", i))
		}
	}
}

func (r *manifestReader) readMeshConfig(
	d *objectDecoder, path string, n *documentNode, at SourceLocation, omitted omissions,
) {
	r.recordMeshConfigSettings(n)
	if inner := n.memberValue("meshConfig"); inner != nil {
		path = "meshConfig"
		n = inner
	}
	if r.fromDirScan {
		n = r.dropIrrelevantFields(path, n, at)
	}
	config := &meshconfig.MeshConfig{}
	d.decodeProto(path, n, config, true)
	isPart := omitted.valuesFiles || r.set.omittedSettings.valuesFiles
	r.set.omittedSettings.valuesFiles = isPart
	r.set.omittedSettings.providers = r.set.omittedSettings.providers || omitted.providers
	if r.set.MeshConfig != nil {
		if isPart { // The other one is probably the file of values.
			config = withDefaults(config, r.set.MeshConfig)
			r.set.MeshConfig = withDefaults(r.set.MeshConfig, config)
		}
		if !sameMeshConfig(r.set.MeshConfig, config) {
			d.addErrorAt(path, "conflicts with the MeshConfig at %s; %s", r.meshConfigLocation,
				duplicateDefinitionHint)
			d.errs[len(d.errs)-1].conflictingFile = r.meshConfigLocation.File
			d.errs[len(d.errs)-1].conflictingDirs = [2]string{r.meshConfigDeployment, r.placement.deployment}
		}
		return
	}
	r.set.MeshConfig = config
	r.meshConfigLocation = at
	r.meshConfigDeployment = r.placement.deployment
}

// policyRelevantFields lists the MeshConfig fields that affect authorization.
var policyRelevantFields = []string{
	"rootNamespace", "trustDomain", "trustDomainAliases", "extensionProviders", "pathNormalization",
}

// dropIrrelevantFields returns a copy of the MeshConfig n without the fields
// that cannot be decoded and do not affect authorization. A repository can
// contain MeshConfigs for many Istio releases.
func (r *manifestReader) dropIrrelevantFields(path string, n *documentNode, at SourceLocation) *documentNode {
	out := *n
	out.objectMembers = nil
	for _, m := range n.objectMembers {
		one := objectDecoder{root: n}
		one.decodeProto(path, &documentNode{line: m.line, kind: kindObject, objectMembers: []yamlMappingEntry{m}},
			&meshconfig.MeshConfig{}, true)
		if len(one.errs) > 0 && SuggestName(m.name, policyRelevantFields) == "" {
			r.addUnused(at, "MeshConfig "+m.name, one.errs[0].Problem)
			if m.name != "defaultConfig" {
				continue
			}
			m.value = relevantProxyFields(m.value)
		}
		out.objectMembers = append(out.objectMembers, m)
	}
	return &out
}

// relevantProxyFields returns the fields of the ProxyConfig n that affect authorization:
// the handling of paths, and two of gowaypoint's settings.
func relevantProxyFields(n *documentNode) *documentNode {
	out := pickMembers(nil)
	if settings := n.memberValue("connectionSettings"); settings != nil {
		out = copyNodeWithField(out, "connectionSettings",
			pickMembers(settings, "httpMergeSlashes", "httpPathWithEscapedSlashesAction"))
	}
	if variables := n.memberValue("proxyMetadata"); variables != nil {
		out = copyNodeWithField(out, "proxyMetadata", pickMembers(variables, decisionSettings...))
	}
	return out
}

// HasAllProviders reports whether s.MeshConfig lists all extension providers of the mesh.
func (s *Set) HasAllProviders() bool { return s.MeshConfig != nil && !s.omittedSettings.providers }

// RootNamespace returns the mesh's root namespace, which defaults to
// istio-system.
func (s *Set) RootNamespace() string {
	return cmp.Or(s.MeshConfig.GetRootNamespace(), "istio-system")
}

// PathNormalization returns the name of the mode that has the effect of
// [Set.PathOptions], such as BASE, or a description if no mode has.
func (s *Set) PathNormalization() string {
	configured := strings.Replace(s.MeshConfig.GetPathNormalization().GetNormalization().String(), "DEFAULT", "BASE", 1)
	effective, err := s.PathOptions()
	if err != nil {
		return configured
	}
	for _, mode := range []string{"NONE", "BASE", "MERGE_SLASHES", "DECODE_AND_MERGE_SLASHES"} {
		if o, err := ParsePathNormalization(mode); err == nil && o == effective {
			return mode
		}
	}
	return fmt.Sprintf("%s with connectionSettings (merge slashes: %t, unescape slashes: %t)",
		configured, effective.MergeSlashes, effective.UnescapeSlashes)
}

// PathOptions returns how the mesh's proxies normalize paths.
func (s *Set) PathOptions() (pathnorm.Options, error) {
	o, err := ParsePathNormalization(s.MeshConfig.GetPathNormalization().GetNormalization().String())
	return s.WithConnectionSettings(o), err
}

// WithConnectionSettings returns the options o of a mode as the mesh's connectionSettings
// change them. Those take precedence since Istio 1.31.
func (s *Set) WithConnectionSettings(o pathnorm.Options) pathnorm.Options {
	settings := s.MeshConfig.GetDefaultConfig().GetConnectionSettings()
	if merge := settings.GetHttpMergeSlashes(); merge != nil {
		o.MergeSlashes = merge.GetValue()
	}
	if action := settings.GetHttpPathWithEscapedSlashesAction(); action != 0 {
		o.UnescapeSlashes = action != meshconfig.ProxyConfig_ConnectionSettings_KEEP_UNCHANGED
	}
	return o
}

// ParsePathNormalization returns the normalization options for a MeshConfig
// path normalization mode, such as MERGE_SLASHES.
func ParsePathNormalization(mode string) (pathnorm.Options, error) {
	switch mode {
	case "NONE":
		return pathnorm.None, nil
	case "BASE", "DEFAULT":
		return pathnorm.Base, nil
	case "MERGE_SLASHES":
		return pathnorm.MergeSlashes, nil
	case "DECODE_AND_MERGE_SLASHES":
		return pathnorm.DecodeAndMergeSlashes, nil
	}
	return pathnorm.Options{}, fmt.Errorf("invalid path normalization %q: must be NONE, BASE, MERGE_SLASHES or DECODE_AND_MERGE_SLASHES", mode)
}
