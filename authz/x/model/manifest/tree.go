package manifest

import (
	"cmp"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
)

// A documentNode is a parsed YAML or JSON value with its line number. Both
// formats are parsed into nodes so that the rest of the package handles only
// one representation.
type documentNode struct { // 80 bytes; large inputs have millions
	line                int
	kind                nodeKind
	isBlockScalar       bool // the text starts on the next line
	hasPrecedingComment bool
	scalarText          string // string value, or JSON number or boolean
	objectMembers       []yamlMappingEntry
	listItems           []*documentNode
}

// originalText returns the scalar n exactly as it was written in the YAML
// manifest, such as "0x10" instead of "16". If the spelling of a number or
// boolean differs from its JSON form, the parser stores the spelling in
// n.objectMembers[0].name.
func (n *documentNode) originalText() string {
	if (n.kind == kindNumber || n.kind == kindBool) && len(n.objectMembers) > 0 {
		return n.objectMembers[0].name
	}
	return n.scalarText
}

type yamlMappingEntry struct {
	name  string
	line  int
	value *documentNode
}

type nodeKind uint8

const (
	kindNull nodeKind = iota
	kindString
	kindNumber
	kindBool
	kindObject
	kindList
)

func (k nodeKind) String() string {
	return [...]string{"null", "a string", "a number", "a boolean", "an object", "a list"}[k]
}

// memberValue returns the value of the named member, or nil if n is not an
// object or has no such member.
func (n *documentNode) memberValue(name string) *documentNode {
	if n == nil {
		return nil
	}
	for i := range n.objectMembers {
		if n.objectMembers[i].name == name {
			return n.objectMembers[i].value
		}
	}
	return nil
}

// elements returns the items of the list n, or nil if n is not a list.
func (n *documentNode) elements() []*documentNode {
	if n == nil {
		return nil
	}
	return n.listItems
}

// stringField returns the value of the named member, or "" if the member is
// missing or is not a string.
func (n *documentNode) stringField(name string) string {
	if v := n.memberValue(name); v != nil && v.kind == kindString {
		return v.scalarText
	}
	return ""
}

// find returns the value at path, or nil if there is none, and the line of the deepest
// element of path that exists. A path has the form spec.rules[0].to or
// metadata.labels[app.kubernetes.io/name].
func (n *documentNode) find(path string) (value *documentNode, line int) {
	if n != nil {
		line = n.line
	}
	for n != nil && path != "" {
		var step string
		if path = strings.TrimPrefix(path, "."); strings.HasPrefix(path, "[") {
			step, path, _ = strings.Cut(path[1:], "]")
		} else if end := strings.IndexAny(path, ".["); end >= 0 {
			step, path = path[:end], path[end:]
		} else {
			step, path = path, ""
		}
		var at int
		n, at = n.childWithLine(step)
		line = cmp.Or(at, line)
	}
	return n, line
}

func (n *documentNode) lineOfPath(path string) int {
	_, line := n.find(path)
	return line
}

func (n *documentNode) valueAtPath(path string) *documentNode {
	value, _ := n.find(path)
	return value
}

func (n *documentNode) childWithLine(step string) (*documentNode, int) {
	if n.kind == kindList {
		if i, err := strconv.Atoi(step); err == nil && i >= 0 && i < len(n.listItems) {
			return n.listItems[i], n.listItems[i].line
		}
		return nil, 0
	}
	for i := range n.objectMembers {
		if n.objectMembers[i].name == step {
			return n.objectMembers[i].value, n.objectMembers[i].line
		}
	}
	return nil, 0
}

// toJSON returns the JSON encoding of n.
func (n *documentNode) toJSON() []byte { return n.appendJSON(nil) }

func (n *documentNode) appendJSON(b []byte) []byte {
	switch n.kind {
	case kindString:
		return appendJSONString(b, n.scalarText)
	case kindNumber, kindBool:
		return append(b, n.scalarText...)
	case kindObject:
		b = append(b, '{')
		for i := range n.objectMembers {
			if i > 0 {
				b = append(b, ',')
			}
			b = append(appendJSONString(b, n.objectMembers[i].name), ':')
			b = n.objectMembers[i].value.appendJSON(b)
		}
		return append(b, '}')
	case kindList:
		b = append(b, '[')
		for i, item := range n.listItems {
			if i > 0 {
				b = append(b, ',')
			}
			b = item.appendJSON(b)
		}
		return append(b, ']')
	}
	return append(b, "null"...)
}

func appendJSONString(b []byte, s string) []byte {
	// Fast path: nothing to escape.
	if !strings.ContainsFunc(s, func(c rune) bool { return c < ' ' || c > '~' || c == '"' || c == '\\' }) {
		return append(append(append(b, '"'), s...), '"')
	}
	text, _ := json.Marshal(s) // A string always encodes.
	return append(b, text...)
}

// stringMap returns the members of the object n whose values are strings.
func stringMap(n *documentNode) map[string]string {
	out := map[string]string{}
	if n != nil {
		for _, m := range n.objectMembers {
			if m.value != nil && m.value.kind == kindString {
				out[m.name] = m.value.scalarText
			}
		}
	}
	return out
}

// stringList returns the items of the list n that are strings.
func stringList(n *documentNode) []string {
	var out []string
	for _, item := range n.elements() {
		if item.kind == kindString {
			out = append(out, item.scalarText)
		}
	}
	return out
}

// withNamespace returns a copy of the object n, moved to the namespace that a
// kustomization sets. As in kustomize, a Namespace object is renamed. If
// namespace is empty, n is returned unchanged.
func withNamespace(n *documentNode, namespace string) *documentNode {
	field := "namespace"
	if n.stringField("kind") == "Namespace" {
		field = "name"
	}
	metadata := n.memberValue("metadata")
	if namespace == "" || metadata == nil || metadata.kind != kindObject {
		return n
	}
	return copyNodeWithField(n, "metadata",
		copyNodeWithField(metadata, field, &documentNode{line: metadata.line, kind: kindString, scalarText: namespace}))
}

// withStringAnnotations returns the object n with its annotations as kustomize
// prints them, which quotes numbers and booleans.
func withStringAnnotations(n *documentNode) *documentNode {
	metadata := n.memberValue("metadata")
	annotations := metadata.memberValue("annotations")
	if annotations == nil || annotations.kind != kindObject {
		return n
	}
	for _, m := range annotations.objectMembers {
		if m.value.kind == kindNumber || m.value.kind == kindBool {
			quoted := &documentNode{line: m.line, kind: kindString, scalarText: m.value.originalText()}
			annotations = copyNodeWithField(annotations, m.name, quoted)
		}
	}
	return copyNodeWithField(n, "metadata", copyNodeWithField(metadata, "annotations", annotations))
}

// copyNodeWithField returns a copy of the object n in which the named member is
// set to value.
func copyNodeWithField(n *documentNode, name string, value *documentNode) *documentNode {
	out := n.without(name)
	out.objectMembers = append(out.objectMembers, yamlMappingEntry{name, value.line, value})
	return out
}

// without returns a copy of the object n that lacks the named members.
func (n *documentNode) without(names ...string) *documentNode {
	out := *n
	out.objectMembers = slices.DeleteFunc(slices.Clone(n.objectMembers),
		func(m yamlMappingEntry) bool { return slices.Contains(names, m.name) })
	return &out
}
