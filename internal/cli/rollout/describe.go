package rollout

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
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

// abbreviateNames joins the first five names and appends the number of
// remaining ones.
func abbreviateNames(names []string) string {
	const shown = 5
	if len(names) > shown {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
	}
	return strings.Join(names, ", ")
}

// oneLine returns a short form of err for a note or a check.
func oneLine(err error) string {
	text := err.Error()
	if forbidden, ok := errors.AsType[*kubectl.ForbiddenError](err); ok {
		text = strings.TrimSuffix(text, ": "+forbidden.Detail)
	}
	return strings.Join(strings.Fields(text), " ")
}
