package notation

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// These phrases are the same in every explanation.
const (
	NoToken      = "the request has no token"
	NoRules      = "the policy has no rules"
	NotReached   = " (not evaluated: the request is already denied above)"
	Alternatives = "any one of these would have to match:"
)

// Condition describes one condition of a rule. The first three arguments are
// the results of [AttributeName], [FormatActualValue] and [FormatExpectedValue].
func Condition(name, got, wanted string, matched bool) string {
	text := name + " is " + got
	switch {
	case !matched:
		return text + ", expected " + wanted
	case got == UnknownAttributeValueText:
		return text + " and could be " + wanted
	case got == wanted:
		return text
	case strings.HasPrefix(wanted, "not "):
		return text + ", which is " + wanted
	}
	return text + ", which matches " + wanted
}

// Rule returns the line that precedes the conditions of the named rule.
func Rule(name string, conditions int, matched, closest bool) string {
	switch {
	case matched && conditions == 0:
		return "+ " + name + " matches every request"
	case matched:
		return "+ " + name + " matches"
	case closest:
		return "- " + name + " does not match (closest rule)"
	}
	return "- " + name + " does not match"
}

// NoMatch explains a decision that no rule made.
func NoMatch(allowed bool, allowRules int) string {
	switch {
	case allowed:
		return "no DENY policy matches, and there is no ALLOW policy"
	case allowRules == 0:
		return "an ALLOW policy applies, but none of its rules can match this connection"
	case allowRules == 1:
		return "the only ALLOW rule does not match"
	}
	return fmt.Sprintf("none of the %d ALLOW rules matches", allowRules)
}

// An Outcome is the result of the policies that have one action.
type Outcome struct {
	Action                   string // CUSTOM, AUDIT, DENY or ALLOW
	Provider                 string
	DryRun, Matched, Allowed bool
}

// String says whether a rule matches, and what that means for the request.
func (o Outcome) String() string {
	text := "no rule matches"
	if o.Matched {
		text = "a rule matches"
	}
	effect := ", so the request is "
	if o.DryRun {
		effect = ", so the request would be "
	}
	switch {
	case o.Action == "CUSTOM" && o.Matched:
		return text + fmt.Sprintf(", so extension provider %q is called", o.Provider)
	case o.Action == "CUSTOM":
		return text + ", so no extension provider is called"
	case o.Action == "AUDIT" && o.Matched:
		return text + ", so the request is marked for logging"
	case o.Action == "AUDIT":
		return text
	case !o.Allowed:
		return text + effect + "denied"
	case o.Action == "DENY":
		return text + effect + "passed to the next step"
	}
	return text + effect + "allowed"
}

// Reading says how a backend may read a request. path or host is empty if the
// backend reads it as it was sent.
func Reading(path, host string) string {
	var parts []string
	if path != "" {
		parts = append(parts, "the path as "+quoteStart(path))
	}
	if host != "" {
		parts = append(parts, "the host as "+quoteStart(host))
	}
	return "a backend may read " + strings.Join(parts, " and ")
}

// quoteStart quotes value. If that is too long for a message, it quotes the start and an
// ellipsis.
func quoteStart(value string) string {
	const maxRunes = 100
	quoted := fmt.Sprintf("%.*q", maxRunes, value)
	if utf8.RuneCountInString(value) > maxRunes {
		return strings.TrimSuffix(quoted, `"`) + `…"`
	}
	return quoted
}
