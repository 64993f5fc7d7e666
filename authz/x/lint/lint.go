// Package lint finds mistakes in AuthorizationPolicies: rules that can never matter, rules that say something else than they
// seem to, and rules that the traffic of an ambient mesh passes by.
//
//	set, err := manifest.Load([]string{"policies/"}, manifest.Options{})
//	for _, f := range lint.Check(set, lint.Options{}) {
//		fmt.Println(f)
//	}
//
// Each finding is of one of [Rules], by a name that does not change. What is reported as certain is proved, from the meaning of
// the patterns; what only a search suggests is of severity Info and says so. The more the input has of the mesh around the
// policies (Services, Gateways, Namespaces, workloads, RequestAuthentications, MeshConfig), the more is found.
//
// A policy with the annotation lint.gowaypoint.io/disable: <rule>,<rule> is not reported for these rules.
//
// It is part of the command line's inside, which may change with any release: see docs/reference/compatibility.md.
package lint

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// DisableAnnotation on a policy turns rules off for it: names separated by commas.
const DisableAnnotation = "lint.gowaypoint.io/disable"

// Severity of a finding.
type Severity string

// The severities.
const (
	Error   Severity = "error"   // the policy cannot do what it says
	Warning Severity = "warning" // it most likely does something else than meant
	Info    Severity = "info"    // worth knowing; does not fail a check
)

// Finding is one mistake.
type Finding struct {
	Rule     string         `json:"rule"`
	Severity Severity       `json:"severity"`
	Object   string         `json:"object"` // such as AuthorizationPolicy shop/readers
	Place    manifest.Place `json:"place"`
	Field    string         `json:"field,omitempty"` // such as spec.rules[0].to[0].operation.paths[1]
	Text     string         `json:"text"`            // what is wrong and what comes of it
	// Fix is what to write instead. It was tried: with it the finding is gone, and nothing else is decided otherwise. "" if there is none.
	Fix string `json:"fix"`
	// Hint is what to look at where there is no Fix.
	Hint string `json:"hint,omitempty"`
	// Edit is Fix for programs.
	Edit *Edit `json:"edit,omitempty"`
}

// Remedy is the fix or the hint, with which of the two it is.
func (f Finding) Remedy() string {
	if f.Fix != "" {
		return "fix: " + f.Fix
	}
	return "hint: " + f.Hint
}

// String is the finding on two lines.
func (f Finding) String() string {
	at := f.Object
	if f.Field != "" {
		at += " " + f.Field
	}
	return fmt.Sprintf("%s: %s: %s [%s]\n    %s\n    %s",
		EscapeControlChars(f.Place.String()), f.Severity, EscapeControlChars(at), f.Rule, EscapeControlChars(f.Text),
		EscapeControlChars(f.Remedy()))
}

// OneLine escapes line breaks and other control characters, so that text from
// the input cannot start a line of its own in a terminal or CI log.
func EscapeControlChars(text string) string {
	var b strings.Builder
	for _, c := range text {
		if unicode.IsPrint(c) {
			b.WriteRune(c)
		} else {
			b.WriteString(strings.Trim(strconv.QuoteRune(c), "'"))
		}
	}
	return b.String()
}

// Options of Check.
type Options struct {
	// Disabled rules are not looked for.
	Disabled []string
	// Several says that the set is one version of an input that has several, such as a repository of examples: what lies in different folders need not be applied
	// together.
	SeparateExamples bool
}

// Rule is a kind of mistake.
type Rule struct {
	ID       string
	Severity Severity
	Summary  string
}

// Check looks at all policies of a set. The findings are in the order of the input.
func Check(set *manifest.Set, o Options) []Finding {
	l := newLinter(set, o)
	l.checkValues()
	l.checkStructure()
	l.checkShadowing()
	l.checkMesh()
	l.checkTokens()
	l.checkValidity()
	l.verifyFixes()
	l.locateFindings()
	l.reportSkippedInput()
	Sort(l.findings)
	return l.findings
}

// SkippedRule is the rule of findings about input that was not checked.
const SkippedRule = "input-skipped"

// skipped reports the input that could not be read. It is an error if the input
// is known to contain policies, and a note otherwise.
func (l *linter) reportSkippedInput() {
	if _, on := l.severity[SkippedRule]; !on {
		return
	}
	for i := range l.set.Skipped {
		k := &l.set.Skipped[i]
		if k.Impact == manifest.ImpactNone {
			continue
		}
		f := Finding{
			Rule: SkippedRule, Severity: Info, Object: "File " + k.File, Place: k.Place(), Text: "the file " + k.Reason,
			Hint: "to skip the file, pass it to --exclude",
		}
		if k.Impact == manifest.ImpactPolicy {
			f.Severity = Error
		}
		l.findings = append(l.findings, f)
	}
}

// Sort puts findings in the order of their places.
func Sort(findings []Finding) {
	slices.SortStableFunc(findings, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(a.Place.File, b.Place.File), cmp.Compare(a.Place.Line, b.Place.Line))
	})
}

// Failing counts the findings that are not merely worth knowing.
func CountFailing(findings []Finding) int {
	n := 0
	for _, f := range findings {
		if f.Severity != Info {
			n++
		}
	}
	return n
}
