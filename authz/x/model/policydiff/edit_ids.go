package policydiff

import (
	"crypto/sha256"
	"fmt"
	"slices"
)

// The ID of an uncompared edit is a digest of the edit, so one that is left in a pipeline
// accepts no later edit. Users store IDs, so the text that goes into a digest must not change.

// EditIDPrefix starts every ID, and tells it apart from the name of an object.
const EditIDPrefix = "edit:"

// editIDs collects the uncompared edits of all variants, because those with the same
// subject share an ID.
type editIDs struct {
	contents map[string][]string // by subject
	accepted []string
}

func newEditIDs(accepted []string) *editIDs {
	return &editIDs{contents: map[string][]string{}, accepted: accepted}
}

// add records the edits of a variant. The same edit in one more variant is another edit.
func (ids *editIDs) add(variant string, edits []UncomparedEdit) {
	for _, e := range edits {
		contents := ids.contents[e.Subject]
		for _, text := range e.Content {
			contents = append(contents, variant+" "+text)
		}
		if e.Subject != "" {
			ids.contents[e.Subject] = contents
		}
	}
}

// assign sets the fields ID and Accepted of all edits in reports.
func (ids *editIDs) assign(reports []*DiffReport) {
	bySubject := map[string]string{}
	for subject, contents := range ids.contents {
		slices.Sort(contents)
		digest := sha256.Sum256(fmt.Appendf(nil, "%q %q", subject, slices.Compact(contents)))
		bySubject[subject] = fmt.Sprintf("%s%x", EditIDPrefix, digest[:10])
	}
	for _, report := range reports {
		for i := range report.Edits {
			e := &report.Edits[i]
			e.ID = bySubject[e.Subject]
			e.Accepted = slices.Contains(ids.accepted, e.ID)
		}
	}
}
