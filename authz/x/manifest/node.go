package manifest

import (
	"encoding/json"
	"strconv"
	"strings"
)

// node is a value of the input with its line. YAML and JSON are both read into it, so that what follows is written once.
type node struct { // of 80 bytes, since a big folder has millions
	line          int
	kind          nodeKind
	isBlockScalar bool   // a YAML block scalar, whose text begins on the line after
	hasComment    bool   // an entry of a list with a comment right before it
	text          string // of a string; of a number or boolean as in JSON
	members       []objectMember
	items         []*node
}

// written is a number or boolean as it stands in the input. Where that is another text than in JSON, it is the name of a member.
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

// get returns a member's value, nil if there is none or n is no object.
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

// elements of a list, none if n is no list.
func (n *node) elements() []*node {
	if n == nil {
		return nil
	}
	return n.items
}

// str returns the text of a string member, "" if there is none.
func (n *node) stringField(name string) string {
	if v := n.get(name); v != nil && v.kind == kindString {
		return v.text
	}
	return ""
}

// line of the deepest part of the path that is there. A path is like spec.rules[0].to or metadata.labels[app.kubernetes.io/name].
func (n *node) lineOf(path string) int {
	line, _ := n.findLine(path)
	return line
}

// find is lineOf, and tells whether the whole path is there.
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

// valueAt is what stands at a path without brackets in its names, such as spec.rules[0]; nil if nothing does.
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

// json writes the value as JSON.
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
	if !strings.ContainsFunc(s, func(c rune) bool { return c < ' ' || c > '~' || c == '"' || c == '\\' }) { // as nearly all are
		return append(append(append(b, '"'), s...), '"')
	}
	text, err := json.Marshal(s)
	if err != nil { // a string always has a JSON form
		return append(b, `""`...)
	}
	return append(b, text...)
}
