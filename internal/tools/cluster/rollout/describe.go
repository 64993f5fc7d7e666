package rollout

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// This file has the pieces that many messages share.

// addOnce appends the formatted text to list, unless list has it already.
func addOnce(list *[]string, format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(*list, text) {
		*list = append(*list, text)
	}
}

// describeObject returns the kind and name of o, for use in a message.
func describeObject(o *kubeObject) string { return o.Kind + " " + o.Metadata.Name }

// describeObjects returns the kinds and names of the first objects.
func describeObjects(objects []kubeObject) string {
	var names []string
	for i := range objects {
		names = append(names, describeObject(&objects[i]))
	}
	return abbreviateNames(names)
}

func abbreviateNames(names []string) string { return abbreviate(names, 5, ", ", " and") }

func abbreviateChanges(changes []string) string { return abbreviate(changes, 3, "; ", "; and") }

// abbreviate joins the first items, and counts the others after conjunction.
func abbreviate(items []string, shown int, separator, conjunction string) string {
	if len(items) > shown {
		return fmt.Sprintf("%s%s %d more", strings.Join(items[:shown], separator), conjunction, len(items)-shown)
	}
	return strings.Join(items, separator)
}

// oneLine returns a short form of err for a note or a check.
func oneLine(err error) string {
	text := err.Error()
	if forbidden, ok := errors.AsType[*kubectl.ForbiddenError](err); ok {
		text = strings.TrimSuffix(text, ": "+forbidden.Detail)
	}
	return strings.Join(strings.Fields(text), " ")
}

// describeObjectFrom returns the kind and name of o, and its namespace if that is not
// the given one.
func describeObjectFrom(namespace string, o *kubeObject) string {
	if o.namespace() != namespace && o.Kind != "Namespace" {
		return describeObject(o) + " in namespace " + o.namespace()
	}
	return describeObject(o)
}
