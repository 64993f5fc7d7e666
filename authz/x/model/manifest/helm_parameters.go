package manifest

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	meshconfig "istio.io/api/mesh/v1alpha1"
)

// omissions says what the inline values of a Helm release leave to its other sources.
type omissions struct {
	valuesFiles bool // any setting that the inline values lack
	providers   bool // the extension providers
}

// findOmissions returns the omissions of mesh, the MeshConfig in the inline values. release
// is the field helm of an Argo CD source, the spec of a HelmRelease, or nil.
func findOmissions(mesh, release *documentNode) omissions {
	setsProviders := func(parameter *documentNode) bool {
		name := parameter.stringField("name")
		return name == "meshConfig" || strings.HasPrefix(name, "meshConfig.extensionProviders")
	}
	parameters := slices.Concat(release.memberValue("parameters").elements(), release.memberValue("fileParameters").elements())
	files := slices.Concat(release.memberValue("valueFiles").elements(), release.memberValue("valuesFrom").elements())
	// An inline list replaces the one in a file.
	mayBeInFiles := len(files) > 0 && mesh.memberValue("extensionProviders") == nil
	return omissions{
		valuesFiles: len(files) > 0,
		providers:   mayBeInFiles || slices.ContainsFunc(parameters, setsProviders),
	}
}

// withDefaults returns a copy of config whose unset fields are those of defaults.
func withDefaults(config, defaults *meshconfig.MeshConfig) *meshconfig.MeshConfig {
	out := proto.CloneOf(defaults)
	config.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		out.ProtoReflect().Set(field, value)
		return true
	})
	return out
}

// withHelmParameters returns the MeshConfig mesh, which may be nil, with the changes that
// the parameters of an Argo CD Application make to identities, paths and the root namespace.
func withHelmParameters(mesh *documentNode, parameters []*documentNode) *documentNode {
	var aliases []*documentNode // as in Helm, these replace the list in the values
	for _, p := range parameters {
		text := func(s string) *documentNode { return &documentNode{line: p.line, kind: kindString, scalarText: s} }
		set := func(field string, value *documentNode) {
			if mesh == nil {
				mesh = &documentNode{line: p.line, kind: kindObject}
			}
			mesh = copyNodeWithField(mesh, field, value)
		}
		value := p.stringField("value")
		name, _, _ := strings.Cut(p.stringField("name"), "[")
		switch name {
		case "meshConfig.trustDomain", "meshConfig.rootNamespace":
			set(strings.TrimPrefix(name, "meshConfig."), text(value))
		case "meshConfig.pathNormalization.normalization":
			set("pathNormalization", copyNodeWithField(pickMembers(nil), "normalization", text(value)))
		case "meshConfig.trustDomainAliases":
			// A parameter sets one element, or the whole list as {a,b}.
			for alias := range strings.SplitSeq(strings.Trim(value, "{}"), ",") {
				aliases = append(aliases, text(strings.TrimSpace(alias)))
			}
			set("trustDomainAliases", &documentNode{line: p.line, kind: kindList, listItems: aliases})
		}
	}
	return mesh
}
