package golden

import (
	"regexp"
	"strings"
	"testing"

	"golang.org/x/tools/txtar"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// An Archive is a fixture in the [txtar] format: a description, followed by
// sections that each start with a line "-- name --". Names may repeat.
type Archive struct {
	Description string
	Sections    []Section
}

// A Section is a named part of an [Archive].
type Section struct {
	Name string
	Text string // empty, or ends with a newline
	Line int    // the line number of "-- name --"
}

// Parse splits text into its description and sections.
func Parse(text string) Archive {
	parsed := txtar.Parse([]byte(text))
	a := Archive{Description: string(parsed.Comment)}
	line := 1 + strings.Count(a.Description, "\n")
	for _, file := range parsed.Files {
		s := Section{Name: file.Name, Text: string(file.Data), Line: line}
		a.Sections = append(a.Sections, s)
		line += 1 + strings.Count(s.Text, "\n")
	}
	return a
}

var shortMarker = regexp.MustCompile(`(?m)^-- (.*?)( --)?[ \t\r]*$`)

// ParseShort is like [Parse], but a section may also start with "-- name", as in
// the fixtures of e2e/fake.
func ParseShort(text string) Archive {
	return Parse(shortMarker.ReplaceAllString(text, "-- $1 --"))
}

// Read parses the file at path. It stops the test if the file has no sections.
func Read(t testing.TB, path string) Archive {
	t.Helper()
	a := Parse(testutil.ReadFile(t, path))
	if len(a.Sections) == 0 {
		t.Fatalf(`%s has no sections, want at least one line "-- name --"`, path)
	}
	return a
}

// Text returns the text of the first section with the given name, or "" if there
// is none.
func (a Archive) Text(name string) string {
	for _, s := range a.Sections {
		if s.Name == name {
			return s.Text
		}
	}
	return ""
}

// Add appends a section.
func (a *Archive) Add(name, text string) {
	a.Sections = append(a.Sections, Section{Name: name, Text: text})
}

// String returns the archive in the txtar format.
func (a Archive) String() string {
	out := &txtar.Archive{Comment: []byte(a.Description)}
	for _, s := range a.Sections {
		out.Files = append(out.Files, txtar.File{Name: s.Name, Data: []byte(s.Text)})
	}
	return string(txtar.Format(out))
}
