package manifests

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
)

// manifestWarnings collects the problems found in manifests and groups them by
// Kubernetes object. Objects are kept in the order of their first problem.
type manifestWarnings struct {
	objectNames      []string
	problemsByObject map[string][]string
}

// add records a problem of the named object.
func (w *manifestWarnings) add(object, format string, args ...any) {
	if w.problemsByObject == nil {
		w.problemsByObject = map[string][]string{}
	}
	if w.problemsByObject[object] == nil {
		w.objectNames = append(w.objectNames, object)
	}
	if problem := fmt.Sprintf(format, args...); !slices.Contains(w.problemsByObject[object], problem) {
		w.problemsByObject[object] = append(w.problemsByObject[object], problem)
	}
}

// lines returns one warning line for each Kubernetes object that has problems.
func (w *manifestWarnings) lines() []string {
	var lines []string
	for _, object := range w.objectNames {
		lines = append(lines, object+": "+strings.Join(w.problemsByObject[object], "; "))
	}
	return lines
}

// warnf records a warning about the Kubernetes object d, for display to the
// user.
func (r *meshReader) warnf(d *manifestDocument, format string, args ...any) {
	r.warnings.add(d.String(), format, args...)
}

// warnIgnoredField records that the demo ignores the field at path.
func (r *meshReader) warnIgnoredField(d *manifestDocument, path string) {
	r.warnf(d, "%s is skipped because the demo does not simulate it", path)
}

// warnUnsupported warns that the demo ignores each field of the message m that
// is set and is not among the supported names. path locates m within the
// manifest d.
func (r *meshReader) warnUnsupported(d *manifestDocument, path string, m proto.Message, supported ...string) {
	for _, name := range setFields(m, supported...) {
		r.warnIgnoredField(d, path+"."+name)
	}
}

// warnIstioSettings warns about the labels and annotations of d that change
// how istiod configures a waypoint.
func (r *meshReader) warnIstioSettings(d *manifestDocument) {
	metadata := decodePartialObject(d.UndecodedResource).Metadata
	for _, key := range slices.Sorted(maps.Keys(metadata.Annotations)) {
		if strings.HasPrefix(key, "networking.istio.io/") || strings.HasPrefix(key, "ambient.istio.io/") {
			r.warnIgnoredField(d, "the annotation "+key)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(metadata.Labels)) {
		if strings.HasPrefix(key, "istio.io/persistent-session") {
			r.warnIgnoredField(d, "the label "+key)
		}
	}
}

// setFields returns the JSON names of the fields of m that are set, other than
// those in except.
func setFields(m proto.Message, except ...string) []string {
	var names []string
	message := m.ProtoReflect()
	fields := message.Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); message.Has(f) && !slices.Contains(except, f.JSONName()) {
			names = append(names, f.JSONName())
		}
	}
	return names
}
