package manifest

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

// problems collects what is wrong with one object.
type problems struct {
	root    *node
	list    []*Error
	structs structs
}

// at reports a problem on the line of a field.
func (p *problems) at(path, format string, args ...any) {
	p.list = append(p.list, &Error{Place: Place{Line: p.root.lineOf(path)}, Field: path, Problem: fmt.Sprintf(format, args...)})
}

func itemPath(list string, i int) string { return list + "[" + strconv.Itoa(i) + "]" }

// inert is a field that is accepted and not read here.
type inert struct{}

// fromNode is a type that reads itself; it returns what is wrong.
type fromNode interface{ fromNode(n *node) string }

// decode reads a node into a Go value by json tags. What the type does not have is a problem.
func (p *problems) decode(path string, n *node, into any) {
	p.value(path, n, reflect.ValueOf(into).Elem())
}

func (p *problems) value(path string, n *node, v reflect.Value) {
	if n.kind == isNull { // as if it were not there
		return
	}
	if v.Type() == reflect.TypeFor[inert]() {
		return
	}
	if own, ok := v.Addr().Interface().(fromNode); ok {
		if problem := own.fromNode(n); problem != "" {
			p.at(path, "%s", problem)
		}
		return
	}
	switch v.Kind() {
	case reflect.Pointer:
		if v.Type() == reflect.TypeFor[*node]() {
			v.Set(reflect.ValueOf(n))
			return
		}
		v.Set(reflect.New(v.Type().Elem()))
		p.value(path, n, v.Elem())
	case reflect.Struct:
		p.structure(path, n, v)
	case reflect.Slice:
		if !p.wants(path, n, isList) {
			return
		}
		for i, item := range n.items {
			e := reflect.New(v.Type().Elem()).Elem()
			p.value(itemPath(path, i), item, e)
			v.Set(reflect.Append(v, e))
		}
	case reflect.Map:
		if !p.wants(path, n, isObject) {
			return
		}
		v.Set(reflect.MakeMap(v.Type()))
		for _, m := range n.members {
			e := reflect.New(v.Type().Elem()).Elem()
			p.value(path+"["+m.name+"]", m.value, e)
			v.SetMapIndex(reflect.ValueOf(m.name), e)
		}
	default:
		p.plain(path, n, v)
	}
}

func (p *problems) structure(path string, n *node, v reflect.Value) {
	if !p.wants(path, n, isObject) {
		return
	}
	fields := p.structs.fieldsOf(v.Type())
	for _, m := range n.members {
		at := strings.TrimPrefix(path+"."+m.name, ".")
		if i := slices.IndexFunc(fields, func(f field) bool { return f.name == m.name }); i < 0 {
			var known []string
			for _, f := range fields {
				known = append(known, f.name)
			}
			p.unknown(at, m.name, known)
		} else if index := fields[i].index; index != nil {
			p.value(at, m.value, v.FieldByIndex(index))
		}
	}
}

// field is a member that an object may have.
type field struct {
	name  string
	index []int // in the struct; nil for one that is accepted and not read
}

// structs remembers the fields of types: to read their tags again for each object of a big folder is slow. Nil remembers nothing.
type structs map[reflect.Type][]field

func (s structs) fieldsOf(t reflect.Type) []field {
	out, known := s[t]
	if known {
		return out
	}
	for i := range t.NumField() {
		switch f := t.Field(i); {
		case f.Anonymous:
			for _, inner := range s.fieldsOf(f.Type) {
				if inner.index != nil {
					inner.index = append([]int{i}, inner.index...)
				}
				out = append(out, inner)
			}
		case f.Tag.Get("json") != "":
			out = append(out, field{f.Tag.Get("json"), f.Index})
		default:
			for other := range strings.FieldsSeq(f.Tag.Get("others")) {
				out = append(out, field{name: other})
			}
		}
	}
	if s != nil {
		s[t] = out
	}
	return out
}

// unknown reports a field that is not there, with the one that may be meant.
func (p *problems) unknown(path, name string, known []string) {
	if near := Nearest(name, known); near != "" {
		p.at(path, "unknown field; did you mean %s?", near)
		return
	}
	if len(known) <= 12 {
		p.at(path, "unknown field; valid fields are %s", strings.Join(known, ", "))
		return
	}
	p.at(path, "unknown field")
}

func (p *problems) wants(path string, n *node, k kind) bool {
	if n.kind == k {
		return true
	}
	p.at(path, "expected %s, got %s", k, n.describe())
	return false
}

// describe says what there is, with a hint at quotes for what YAML did not take for a string.
func (n *node) describe() string {
	switch n.kind {
	case isNumber, isBool:
		return fmt.Sprintf("%s (%s)", n.kind, n.written())
	case isText:
		return fmt.Sprintf("%s (%q)", n.kind, n.text)
	}
	return n.kind.String()
}

// wantsText is wants for strings, where a forgotten pair of quotes is the usual mistake.
func (p *problems) wantsText(path string, n *node) bool {
	if n.kind == isNumber || n.kind == isBool {
		p.at(path, "expected a string, got %s; put it in quotes: %q", n.describe(), n.written())
		return false
	}
	return p.wants(path, n, isText)
}

func (p *problems) plain(path string, n *node, v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		if p.wantsText(path, n) {
			v.SetString(n.text)
		}
	case reflect.Bool:
		if p.wants(path, n, isBool) {
			v.SetBool(n.text == "true")
		}
	default:
		if !p.wants(path, n, isNumber) {
			return
		}
		if err := json.Unmarshal([]byte(n.text), v.Addr().Interface()); err != nil {
			p.at(path, "%s is not an integer in the valid range", n.text)
		}
	}
}
