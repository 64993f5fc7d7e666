package manifest

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

// An objectDecoder decodes the parsed YAML or JSON of one Kubernetes object
// into Go values. It treats unknown fields as errors, and collects all errors
// instead of stopping at the first.
type objectDecoder struct {
	root       *documentNode
	errs       []*Error
	fieldCache structFieldCache
}

// addErrorAt records an error at the line of the field with the given path.
func (d *objectDecoder) addErrorAt(path, format string, args ...any) {
	d.errs = append(d.errs, &Error{
		SourceLocation: SourceLocation{Line: d.root.lineOfPath(path)},
		FieldPath:      path,
		Problem:        fmt.Sprintf(format, args...),
	})
}

func listItemPath(list string, i int) string { return list + "[" + strconv.Itoa(i) + "]" }

// ignoredInputField is the type of a struct field that is accepted in the input
// but not read.
type ignoredInputField struct{}

// decode decodes the parsed YAML or JSON value n into the Go value that dest
// points to, matching fields by their json tags. path is the field path of n,
// for error messages. A field that the Go type does not have is an error.
func (d *objectDecoder) decode(path string, n *documentNode, dest any) {
	d.decodeValue(path, n, reflect.ValueOf(dest).Elem())
}

func (d *objectDecoder) decodeValue(path string, n *documentNode, v reflect.Value) {
	if n.kind == kindNull || v.Type() == reflect.TypeFor[ignoredInputField]() { // null is treated as absent
		return
	}
	if v.Type() == reflect.TypeFor[RawJSON]() {
		v.SetBytes(n.toJSON())
		return
	}
	switch v.Kind() {
	case reflect.Pointer:
		if v.Type() == reflect.TypeFor[*documentNode]() {
			v.Set(reflect.ValueOf(n))
			return
		}
		v.Set(reflect.New(v.Type().Elem()))
		d.decodeValue(path, n, v.Elem())
	case reflect.Struct:
		d.decodeStruct(path, n, v)
	case reflect.Slice:
		if !d.expectKind(path, n, kindList) {
			return
		}
		for i, item := range n.listItems {
			e := reflect.New(v.Type().Elem()).Elem()
			d.decodeValue(listItemPath(path, i), item, e)
			v.Set(reflect.Append(v, e))
		}
	case reflect.Map:
		if !d.expectKind(path, n, kindObject) {
			return
		}
		v.Set(reflect.MakeMap(v.Type()))
		for _, m := range n.objectMembers {
			e := reflect.New(v.Type().Elem()).Elem()
			d.decodeValue(path+"["+m.name+"]", m.value, e)
			v.SetMapIndex(reflect.ValueOf(m.name), e)
		}
	default:
		d.decodeScalar(path, n, v)
	}
}

func (d *objectDecoder) decodeStruct(path string, n *documentNode, v reflect.Value) {
	if !d.expectKind(path, n, kindObject) {
		return
	}
	fields := d.fieldCache.fieldsOf(v.Type())
	for _, m := range n.objectMembers {
		at := strings.TrimPrefix(path+"."+m.name, ".")
		if i := slices.IndexFunc(fields, func(f structField) bool { return f.name == m.name }); i < 0 {
			var known []string
			for _, f := range fields {
				known = append(known, f.name)
			}
			d.reportUnknownField(at, m.name, known)
		} else if index := fields[i].reflectIndex; index != nil {
			d.decodeValue(at, m.value, v.FieldByIndex(index))
		}
	}
}

// A structField describes a field of a Go struct type into which a YAML or JSON
// object member can be decoded.
type structField struct {
	name         string
	reflectIndex []int // reflect index; nil if the field is ignored
}

// A structFieldCache caches the fields of struct types, because reading their
// tags again for every object of a large input is slow. A nil cache caches
// nothing.
type structFieldCache map[reflect.Type][]structField

func (s structFieldCache) fieldsOf(t reflect.Type) []structField {
	out, known := s[t]
	if known {
		return out
	}
	for i := range t.NumField() {
		f := t.Field(i)
		switch {
		case f.Anonymous:
			for _, inner := range s.fieldsOf(f.Type) {
				if inner.reflectIndex != nil {
					inner.reflectIndex = append([]int{i}, inner.reflectIndex...)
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

// reportUnknownField records an error for an unknown field, with a suggestion
// if one of the known names is similar.
func (d *objectDecoder) reportUnknownField(path, name string, known []string) {
	switch near := SuggestName(name, known); {
	case near != "":
		d.addErrorAt(path, "unknown field; did you mean %s?", near)
	case len(known) <= 12:
		d.addErrorAt(path, "unknown field; valid fields are %s", strings.Join(known, ", "))
	default:
		d.addErrorAt(path, "unknown field")
	}
}

func (d *objectDecoder) expectKind(path string, n *documentNode, k nodeKind) bool {
	if n.kind == k {
		return true
	}
	d.addErrorAt(path, "expected %s, got %s", k, n.describe())
	return false
}

// describe returns the kind of n and, for a scalar, its value, for use in error
// messages.
func (n *documentNode) describe() string {
	switch n.kind {
	case kindNumber, kindBool:
		return fmt.Sprintf("%s (%s)", n.kind, n.originalText())
	case kindString:
		return fmt.Sprintf("%s (%q)", n.kind, n.scalarText)
	}
	return n.kind.String()
}

// expectString reports whether n is a string, and records an error if it is
// not. For a number or boolean the error suggests adding quotes, since missing
// quotes are the usual cause.
func (d *objectDecoder) expectString(path string, n *documentNode) bool {
	if n.kind == kindNumber || n.kind == kindBool {
		d.addErrorAt(path, "expected a string, got %s; put it in quotes: %q", n.describe(), n.originalText())
		return false
	}
	return d.expectKind(path, n, kindString)
}

func (d *objectDecoder) decodeScalar(path string, n *documentNode, v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		if d.expectString(path, n) {
			v.SetString(n.scalarText)
		}
	case reflect.Bool:
		if d.expectKind(path, n, kindBool) {
			v.SetBool(n.scalarText == "true")
		}
	default:
		if !d.expectKind(path, n, kindNumber) {
			return
		}
		if err := json.Unmarshal([]byte(n.scalarText), v.Addr().Interface()); err != nil {
			d.addErrorAt(path, "%s is not an integer in the valid range", n.scalarText)
		}
	}
}
