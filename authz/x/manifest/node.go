package manifest

import (
	"encoding/json"
	"strconv"
	"strings"
)

// A node is a parsed YAML or JSON value with its line number. Both formats are
// parsed into nodes so that the rest of the package handles only one
// representation.
type node struct { // 80 bytes; large inputs have millions
	line          int
	kind          nodeKind
	isBlockScalar bool   // the text starts on the next line
	hasComment    bool   // list item preceded by a comment
	text          string // string value, or JSON number or boolean
	members       []objectMember
	items         []*node
}

// originalText returns a number or boolean as it was spelled in the input. If
// that spelling differs from the JSON form, the parser stores it as the name of
// the node's only member.
func (n *node) originalText() string {
	if (n.kind == kindNumber || n.kind == kindBool) && len(n.members) > 0 {
		return n.members[0].name
	}
	return n.text
}

type objectMember struct {
	name  string
	line  int
	value *node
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

// get returns the value of the named member, or nil if n is not an object or
// has no such member.
func (n *node) get(name string) *node {
	if n == nil {
		return nil
	}
	for i := range n.members {
		if n.members[i].name == name {
			return n.members[i].value
		}
	}
	return nil
}

// elements returns the items of the list n, or nil if n is not a list.
func (n *node) elements() []*node {
	if n == nil {
		return nil
	}
	return n.items
}

// stringField returns the value of the named member, or "" if the member is
// missing or is not a string.
func (n *node) stringField(name string) string {
	if v := n.get(name); v != nil && v.kind == kindString {
		return v.text
	}
	return ""
}

// lineOf returns the line of the deepest element of path that exists in n. A
// path has the form spec.rules[0].to or
// metadata.labels[app.kubernetes.io/name].
func (n *node) lineOf(path string) int {
	line, _ := n.findLine(path)
	return line
}

// findLine is like lineOf but also reports whether the whole path exists.
func (n *node) findLine(path string) (line int, exists bool) {
	line = n.line
	for n != nil && path != "" {
		var step string
		if path[0] == '[' {
			end := strings.IndexByte(path, ']')
			if end < 0 {
				break
			}
			step, path = path[1:end], path[end+1:]
		} else {
			end := strings.IndexAny(path, ".[")
			if end < 0 {
				end = len(path)
			}
			step, path = path[:end], path[end:]
		}
		path = strings.TrimPrefix(path, ".")
		next, at := n.child(step)
		if next != nil {
			line = at
		}
		n = next
	}
	return line, n != nil && path == ""
}

// valueAt returns the value at path, such as spec.rules[0], or nil if there is
// none. The names in path must not contain dots or brackets.
func (n *node) valueAt(path string) *node {
	for _, step := range strings.FieldsFunc(path, func(c rune) bool { return c == '.' || c == '[' || c == ']' }) {
		if n != nil {
			n, _ = n.child(step)
		}
	}
	return n
}

func (n *node) child(step string) (*node, int) {
	if n.kind == kindList {
		if i, err := strconv.Atoi(step); err == nil && i >= 0 && i < len(n.items) {
			return n.items[i], n.items[i].line
		}
		return nil, 0
	}
	for i := range n.members {
		if n.members[i].name == step {
			return n.members[i].value, n.members[i].line
		}
	}
	return nil, 0
}

// toJSON returns the JSON encoding of n.
func (n *node) toJSON() []byte { return n.appendJSON(nil) }

func (n *node) appendJSON(b []byte) []byte {
	switch n.kind {
	case kindString:
		return appendJSONString(b, n.text)
	case kindNumber, kindBool:
		return append(b, n.text...)
	case kindObject:
		b = append(b, '{')
		for i := range n.members {
			if i > 0 {
				b = append(b, ',')
			}
			b = append(appendJSONString(b, n.members[i].name), ':')
			b = n.members[i].value.appendJSON(b)
		}
		return append(b, '}')
	case kindList:
		b = append(b, '[')
		for i, item := range n.items {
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
	text, err := json.Marshal(s)
	if err != nil { // unreachable: strings always marshal
		return append(b, `""`...)
	}
	return append(b, text...)
}
