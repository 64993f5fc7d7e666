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
type objectDecoder struct {
	root       *node
	errs       []*Error
	fieldCache structFieldCache
}

// at reports a problem on the line of a field.
func (p *objectDecoder) errorAt(path, format string, args ...any) {
	p.errs = append(p.errs, &Error{
		Place: Place{Line: p.root.lineOf(path)}, Field: path, Problem: fmt.Sprintf(format, args...),
	})
}

func itemPath(list string, i int) string { return list + "[" + strconv.Itoa(i) + "]" }

// inert is a field that is accepted and not read here.
type ignoredField struct{}

// fromNode is a type that reads itself; it returns what is wrong.
type nodeUnmarshaler interface{ unmarshalNode(n *node) string }

// decode reads a node into a Go value by json tags. What the type does not have is a problem.
func (p *objectDecoder) decode(path string, n *node, into any) {
	p.decodeValue(path, n, reflect.ValueOf(into).Elem())
}

func (p *objectDecoder) decodeValue(path string, n *node, v reflect.Value) {
	if n.kind == kindNull { // as if it were not there
		return
	}
	if v.Type() == reflect.TypeFor[ignoredField]() {
		return
	}
	if own, ok := v.Addr().Interface().(nodeUnmarshaler); ok {
		if problem := own.unmarshalNode(n); problem != "" {
			p.errorAt(path, "%s", problem)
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
		p.decodeValue(path, n, v.Elem())
	case reflect.Struct:
		p.decodeStruct(path, n, v)
	case reflect.Slice:
		if !p.expectKind(path, n, kindList) {
			return
		}
		for i, item := range n.items {
			e := reflect.New(v.Type().Elem()).Elem()
			p.decodeValue(itemPath(path, i), item, e)
			v.Set(reflect.Append(v, e))
		}
	case reflect.Map:
		if !p.expectKind(path, n, kindObject) {
			return
		}
		v.Set(reflect.MakeMap(v.Type()))
		for _, m := range n.members {
			e := reflect.New(v.Type().Elem()).Elem()
			p.decodeValue(path+"["+m.name+"]", m.value, e)
			v.SetMapIndex(reflect.ValueOf(m.name), e)
		}
	default:
		p.decodeScalar(path, n, v)
	}
}

func (p *objectDecoder) decodeStruct(path string, n *node, v reflect.Value) {
	if !p.expectKind(path, n, kindObject) {
		return
	}
	fields := p.fieldCache.fieldsOf(v.Type())
	for _, m := range n.members {
		at := strings.TrimPrefix(path+"."+m.name, ".")
		if i := slices.IndexFunc(fields, func(f structField) bool { return f.name == m.name }); i < 0 {
			var known []string
			for _, f := range fields {
				known = append(known, f.name)
			}
			p.reportUnknownField(at, m.name, known)
		} else if index := fields[i].index; index != nil {
			p.decodeValue(at, m.value, v.FieldByIndex(index))
		}
	}
}

// field is a member that an object may have.
type structField struct {
	name  string
	index []int // in the struct; nil for one that is accepted and not read
}

// structs remembers the fields of types: to read their tags again for each object of a big folder is slow. Nil remembers nothing.
type structFieldCache map[reflect.Type][]structField

func (s structFieldCache) fieldsOf(t reflect.Type) []structField {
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
			out = append(out, structField{f.Tag.Get("json"), f.Index})
		default:
			for other := range strings.FieldsSeq(f.Tag.Get("others")) {
				out = append(out, structField{name: other})
			}
		}
	}
	if s != nil {
		s[t] = out
	}
	return out
}

// unknown reports a field that is not there, with the one that may be meant.
func (p *objectDecoder) reportUnknownField(path, name string, known []string) {
	if near := SuggestName(name, known); near != "" {
		p.errorAt(path, "unknown field; did you mean %s?", near)
		return
	}
	if len(known) <= 12 {
		p.errorAt(path, "unknown field; valid fields are %s", strings.Join(known, ", "))
		return
	}
	p.errorAt(path, "unknown field")
}

func (p *objectDecoder) expectKind(path string, n *node, k nodeKind) bool {
	if n.kind == k {
		return true
	}
	p.errorAt(path, "expected %s, got %s", k, n.describe())
	return false
}

// describe says what there is, with a hint at quotes for what YAML did not take for a string.
func (n *node) describe() string {
	switch n.kind {
	case kindNumber, kindBool:
		return fmt.Sprintf("%s (%s)", n.kind, n.originalText())
	case kindString:
		return fmt.Sprintf("%s (%q)", n.kind, n.text)
	}
	return n.kind.String()
}

// wantsText is wants for strings, where a forgotten pair of quotes is the usual mistake.
func (p *objectDecoder) expectString(path string, n *node) bool {
	if n.kind == kindNumber || n.kind == kindBool {
		p.errorAt(path, "expected a string, got %s; put it in quotes: %q", n.describe(), n.originalText())
		return false
	}
	return p.expectKind(path, n, kindString)
}

func (p *objectDecoder) decodeScalar(path string, n *node, v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		if p.expectString(path, n) {
			v.SetString(n.text)
		}
	case reflect.Bool:
		if p.expectKind(path, n, kindBool) {
			v.SetBool(n.text == "true")
		}
	default:
		if !p.expectKind(path, n, kindNumber) {
			return
		}
		if err := json.Unmarshal([]byte(n.text), v.Addr().Interface()); err != nil {
			p.errorAt(path, "%s is not an integer in the valid range", n.text)
		}
	}
}
