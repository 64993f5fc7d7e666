package manifest

import (
	"strings"
)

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
