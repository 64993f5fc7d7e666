package authzcmd

import (
	"crypto/sha256"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/lint"
)

// Each edit that "waypoint authz diff" cannot compare has a value for --disregard. The
// value is a digest of the edit, so one that is left in a pipeline accepts no later edit.

// editValuePrefix tells such a value apart from the name of an object.
const editValuePrefix = "edit:"

// A gap is a line of the report that makes the result incomplete.
type gap struct {
	// subject says what was edited, without the names of the inputs. Gaps with the same
	// subject share a value. It is empty if no edit is the cause, so that no value applies.
	subject string
	message string
	// hidesPolicies is true if the exit code is 2 even if other decisions change.
	hidesPolicies bool
}

// An editLedger holds the uncompared edits of all overlays, and the values that accept them.
type editLedger struct {
	contents map[string][]string // by subject
	accepted []string
}

func newEditLedger() *editLedger { return &editLedger{contents: map[string][]string{}} }

// takeEditValues returns a ledger that accepts the values for edits in *disregard. It leaves
// only the names of objects there.
func takeEditValues(disregard *[]string) *editLedger {
	ledger := newEditLedger()
	var objects []string
	for _, value := range *disregard {
		if strings.HasPrefix(value, editValuePrefix) {
			ledger.accepted = append(ledger.accepted, value)
		} else {
			objects = append(objects, value)
		}
	}
	*disregard = objects
	return ledger
}

// value returns the value of --disregard for subject. It is final only after all overlays
// have been compared.
func (l *editLedger) value(subject string) string {
	contents := slices.Compact(slices.Sorted(slices.Values(l.contents[subject])))
	digest := sha256.Sum256(fmt.Appendf(nil, "%q %q", subject, contents))
	return fmt.Sprintf("%s%x", editValuePrefix, digest[:10])
}

// isOpen reports whether no value accepts g.
func (l *editLedger) isOpen(g gap) bool {
	return g.subject == "" || !slices.Contains(l.accepted, l.value(g.subject))
}

// describe returns the line of the report for g.
func (l *editLedger) describe(g gap) string {
	// An error may list its choices on indented lines.
	message := lint.EscapeControlChars(strings.ReplaceAll(g.message, "\n  ", " "))
	switch {
	case g.subject == "":
		return message
	case l.isOpen(g):
		return message + "; to accept this edit after a review, pass --disregard " + l.value(g.subject)
	}
	return "disregarded, and assumed to change no decision (" + l.value(g.subject) + "): " + message
}

// noteUnused names the accepted values that match no edit.
func (l *editLedger) noteUnused(w io.Writer) {
	used := map[string]bool{}
	for subject := range l.contents {
		used[l.value(subject)] = true
	}
	for _, value := range l.accepted {
		if !used[value] {
			fmt.Fprintf(w, "note: the disregarded value %q matches no edit; the edit may have changed since it was reviewed\n", value)
		}
	}
}

// addGap records g. content must differ for any other edit to the subject of g.
func (di *differ) addGap(g gap, content ...string) {
	if !slices.Contains(di.gaps, g) {
		di.gaps = append(di.gaps, g)
	}
	// The same edit in one more overlay is another edit.
	for _, text := range content {
		di.ledger.contents[g.subject] = append(di.ledger.contents[g.subject], di.overlayName+" "+text)
	}
}

// wholeEdit identifies everything that differs between the evaluated objects. It is the
// content of a gap that cannot be traced to one of them.
func (di *differ) wholeEdit() string {
	if di.wholeEditDigest == "" {
		di.wholeEditDigest = di.sets[0].DigestOfAdditions(di.sets[1]) + di.sets[1].DigestOfAdditions(di.sets[0])
	}
	return di.wholeEditDigest
}

// openGaps returns the gaps that no value accepts.
func (di *differ) openGaps() []gap {
	return slices.DeleteFunc(slices.Clone(di.gaps), func(g gap) bool { return !di.ledger.isOpen(g) })
}
