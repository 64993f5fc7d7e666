package manifests

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
)

// warnings collects one warning per object, in the order of their first
// problem.
type manifestWarnings struct {
	objects  []string
	problems map[string][]string
}

// add records a problem of the named object.
func (w *manifestWarnings) add(object, format string, args ...any) {
	if w.problems == nil {
		w.problems = map[string][]string{}
	}
	if w.problems[object] == nil {
		w.objects = append(w.objects, object)
	}
	if problem := fmt.Sprintf(format, args...); !slices.Contains(w.problems[object], problem) {
		w.problems[object] = append(w.problems[object], problem)
	}
}

// lines returns one line per object.
func (w *manifestWarnings) lines() []string {
	var lines []string
	for _, object := range w.objects {
		lines = append(lines, object+": "+strings.Join(w.problems[object], "; "))
	}
	return lines
}

// warnf records a warning about d.
func (r *meshReader) warnf(d *manifestDocument, format string, args ...any) {
	r.warnings.add(d.String(), format, args...)
}

// skipField records that the demo ignores the field at path.
func (r *meshReader) skipField(d *manifestDocument, path string) {
	r.warnf(d, "%s is skipped because the demo does not simulate it", path)
}

// skipUnsupportedFields calls skipField for each field of m that is set and is
// not in supported. The message m is at path in d.
func (r *meshReader) skipUnsupportedFields(d *manifestDocument, path string, m proto.Message, supported ...string) {
	for _, name := range unsupportedFields(m, supported...) {
		r.skipField(d, path+"."+name)
	}
}

// unsupportedFields returns the JSON names of the fields of m that are set and
// are not in supported.
func unsupportedFields(m proto.Message, supported ...string) []string {
	var names []string
	message := m.ProtoReflect()
	fields := message.Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); message.Has(f) && !slices.Contains(supported, f.JSONName()) {
			names = append(names, f.JSONName())
		}
	}
	return names
}
