// Package lint finds errors in AuthorizationPolicies: rules that can never
// affect a decision, rules that do not mean what they appear to, and rules that
// traffic in an ambient mesh bypasses.
//
//	set, err := manifest.Load([]string{"policies/"}, manifest.Options{})
//	for _, f := range lint.Check(set, lint.Options{}) {
//		fmt.Println(f)
//	}
//
// Each finding belongs to one of the rules in [AllRuleDefinitions], whose IDs
// are stable. Package solver proves each finding about rules or values that
// overlap. Lint finds more if the input also describes the surrounding mesh:
// Services, Gateways, Namespaces, workloads, RequestAuthentications and
// MeshConfig.
//
// To disable rules for one policy, annotate it with lint.gowaypoint.io/disable:
// <rule>,<rule>.
//
// The API of this package may change in any release.
//
// # Policies for the pods behind a waypoint
//
// Such a policy sees only the waypoint's identity, which is usually a mistake.
// These policies are correct, and get no warning about waypoints:
//
//   - An ALLOW that admits waypoints, and names no other clients than the
//     Gateways in the input.
//   - A DENY that makes the waypoint mandatory. Its rule exempts a waypoint, for
//     example with notPrincipals, and names no clients to deny. If it also
//     exempts a client that is not a gateway, a policy must apply at the waypoint.
//   - A policy for a metrics port. Its rule lists ports, and none is the port or
//     target port of a Service whose traffic passes a waypoint to those pods.
//   - A default deny, or an ALLOW for waypoints that has no selector, if the
//     waypoint is closed too.
//
// A waypoint is closed if ALLOW policies without an empty rule target its
// Gateway. If it does not handle pod IPs, they may instead target each Service
// that uses it. A dry run counts only if the policy for the pods is one too.
//
// The rule waypoint-denied reports pods that deny the waypoint on all ports, or
// on one that a policy is meant to open.
//
// # Limits of the search for redundant rules
//
// Lint compares a rule with all others together only among at most 300 pairs of
// from and to entries with the same action and target. It stops doing so after
// 10,000 rules, or after 20 proofs that are too hard. It compares the remaining
// rules only in pairs, and reports overlap-limit.
package lint

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// DisableAnnotation is the annotation that disables lint rules for a policy.
// Its value is a comma-separated list of rule IDs.
const DisableAnnotation = "lint.gowaypoint.io/disable"

// A Severity indicates how serious a finding is.
type Severity string

// The severities of findings.
const (
	Error   Severity = "error"   // the policy cannot work as written
	Warning Severity = "warning" // probably does not work as intended
	Info    Severity = "info"    // informational; does not fail a check
)

// A Finding is one problem that lint found in the input.
type Finding struct {
	RuleID   string                  `json:"rule"`
	Severity Severity                `json:"severity"`
	Object   string                  `json:"object"` // such as AuthorizationPolicy shop/readers
	Location manifest.SourceLocation `json:"place"`
	// FieldPath is the path of the affected field, such as
	// spec.rules[0].to[0].operation.paths[1].
	FieldPath string `json:"field,omitempty"`
	Message   string `json:"text"` // the problem and its consequence
	// Fix describes a verified correction: it removes the finding and changes
	// no unrelated decision. It is empty if there is no such correction.
	Fix string `json:"fix"`
	// Hint suggests how to address a finding that has no Fix.
	Hint string `json:"hint,omitempty"`
	// Edit is the machine-readable form of Fix.
	Edit *PolicyEdit `json:"edit,omitempty"`
	// Cause, if not empty, is equal for findings that one step resolves.
	Cause string `json:"-"`
	// Occurrence numbers the findings of a rule for one field. The caller may set it.
	Occurrence int `json:"-"`
	// OmittedBefore is the number of harmless findings of the same rule and field that
	// would directly precede this one. Counting them keeps its fingerprint.
	OmittedBefore int `json:"-"`

	// hasEvidence is true if the finding rests on something that the input has,
	// although its rule is usually about an absence. An example is an object with a
	// name like the missing one's.
	hasEvidence bool
	// hintNamesCluster is true if Hint already advises the flag --cluster.
	hintNamesCluster bool
}

// Advice returns the finding's fix prefixed with "fix: " or, if there is no
// fix, its hint prefixed with "hint: ".
func (f Finding) Advice() string {
	if f.Fix != "" {
		return "fix: " + f.Fix
	}
	return "hint: " + f.Hint
}

// String formats the finding on three lines: location, message and remedy.
func (f Finding) String() string {
	at := f.Object
	if f.FieldPath != "" {
		at += " " + f.FieldPath
	}
	return fmt.Sprintf("%s: %s: %s [%s]\n    %s\n    %s",
		EscapeControlChars(f.Location.String()), f.Severity, EscapeControlChars(at), f.RuleID,
		EscapeControlChars(f.Message),
		EscapeControlChars(f.Advice()))
}

// EscapeControlChars escapes line breaks and other unprintable characters in
// text, so that a string from the input cannot start a new line in a terminal
// or CI log.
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

// Options configures [Check].
type Options struct {
	// DisabledRules lists the IDs of lint rules to skip.
	DisabledRules []string
	// DirsAreDeployedSeparately indicates that the set is one variant of an
	// input that has several, such as a repository of examples. Policies in
	// different directories are then not assumed to be applied together.
	DirsAreDeployedSeparately bool
}

// A RuleDefinition describes one kind of problem that lint detects.
type RuleDefinition struct {
	ID       string
	Severity Severity
	Summary  string
}

// Check lints all policies in set and returns the findings in input order. It
// follows the Istio releases that set.Mesh may run.
func Check(set *manifest.Set, o Options) []Finding {
	l := newLinter(set, o)
	l.checkValues()
	l.checkLayout()
	l.reportRedundantPolicyRules()
	l.checkPoliciesAgainstMesh()
	l.checkMeshWideMTLS()
	l.checkGowaypointSettings()
	l.checkJWTPolicies()
	l.checkIstiodAcceptsPolicies()
	l.attachFixes()
	l.demoteAbsences()
	l.setFindingLocations()
	l.reportUnreadableFiles()
	SortFindings(l.findings)
	return l.findings
}

// SkippedInputRuleID is the ID of the lint rule that reports input that was not
// checked.
const SkippedInputRuleID = findingid.InputSkipped

// reportUnreadableFiles reports the files that could not be read. A finding has
// severity Error if the file is known to contain policies, and Info otherwise.
func (l *linter) reportUnreadableFiles() {
	if _, on := l.severityByRule[SkippedInputRuleID]; !on {
		return
	}
	for _, skipped := range l.manifests.SkippedInputs {
		if skipped.Impact == manifest.ImpactNone {
			continue
		}
		f := Finding{
			RuleID:   SkippedInputRuleID,
			Severity: Info,
			Object:   "File " + skipped.File,
			Location: skipped.Location(),
			Message:  "the file " + skipped.Reason,
			Hint:     "to skip the file, pass it to --exclude",
			Cause:    cmp.Or(skipped.Cause, skipped.Step()),
		}
		if problem, step, ok := strings.Cut(skipped.Reason, "; "); ok && strings.Contains(step, "helm template") {
			f.Message = "the file " + problem
			f.Hint = step
		}
		if skipped.Impact == manifest.ImpactPolicy {
			f.Severity = Error
		}
		l.findings = append(l.findings, f)
	}
}

// SortFindings sorts findings by file and line.
func SortFindings(findings []Finding) {
	slices.SortStableFunc(findings, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(a.Location.File, b.Location.File), cmp.Compare(a.Location.Line, b.Location.Line))
	})
}

// CountErrorsAndWarnings returns the number of findings with a severity other
// than Info.
func CountErrorsAndWarnings(findings []Finding) int {
	n := 0
	for _, f := range findings {
		if f.Severity != Info {
			n++
		}
	}
	return n
}
