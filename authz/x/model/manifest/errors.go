package manifest

import (
	"fmt"
	"strings"
)

// A SourceLocation identifies a file, a YAML document and a line in the input
// manifests.
type SourceLocation struct {
	File           string `json:"file"`
	DocumentNumber int    `json:"document"` // 1-based, within the file
	Line           int    `json:"line"`     // 1-based, within the file; 0 if unknown
}

// String returns the location in the form that editors understand, such as
// policies.yaml:12.
func (l SourceLocation) String() string {
	if l.Line == 0 {
		return l.File
	}
	return fmt.Sprintf("%s:%d", l.File, l.Line)
}

// An Error describes one problem with the input.
type Error struct {
	SourceLocation
	// Object names the affected object, such as "AuthorizationPolicy
	// default/allow-get".
	Object string `json:"object,omitempty"`
	// FieldPath is the path of the affected field, such as
	// "spec.rules[0].to[1].operation.paths[0]".
	FieldPath string `json:"field,omitempty"`
	Problem   string `json:"problem"`

	conflictingFile string // file with a conflicting definition
	// conflictingDirs holds the deployments of the first and the second
	// definition. An entry is empty for a loose file.
	conflictingDirs [2]string
}

func (e *Error) Error() string {
	var b strings.Builder
	b.WriteString(e.SourceLocation.String() + ": ")
	if e.DocumentNumber > 0 {
		fmt.Fprintf(&b, "document %d", e.DocumentNumber)
		if e.Object != "" {
			b.WriteString(", " + e.Object)
		}
		b.WriteString(": ")
	}
	if e.FieldPath != "" {
		b.WriteString(e.FieldPath + ": ")
	}
	b.WriteString(e.Problem)
	return b.String()
}

// IsHelmTemplateOrDuplicate reports whether a different selection of input
// files would avoid the error, because the file is a Helm template or conflicts
// with another file.
func (e *Error) IsHelmTemplateOrDuplicate() bool {
	return e.Problem == skipReasonHelmTemplate || strings.HasSuffix(e.Problem, duplicateDefinitionHint)
}

// Errors lists all problems with the input, in input order. It has at least one
// element.
type Errors []*Error

// Error returns the messages of all errors, one per line.
func (e Errors) Error() string {
	lines := make([]string, len(e))
	for i, one := range e {
		lines[i] = one.Error()
	}
	return strings.Join(lines, "\n")
}

// Unwrap returns the individual errors for use by [errors.Is] and [errors.As].
func (e Errors) Unwrap() []error {
	all := make([]error, len(e))
	for i, one := range e {
		all[i] = one
	}
	return all
}
