package authz

import (
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
)

// A Source identifies the AuthorizationPolicy rule from which a [Policy] was
// generated. The zero Source means that the origin is unknown.
type Source struct {
	Namespace string `json:"namespace"`          // of the AuthorizationPolicy
	Name      string `json:"name"`               // of the AuthorizationPolicy
	Rule      int    `json:"rule"`               // index into spec.rules
	Provider  string `json:"provider,omitempty"` // extension provider of a CUSTOM policy
}

// IsZero reports whether the source is unknown.
func (s Source) IsZero() bool { return s == Source{} }

// A Position is the place of a rule in a file.
type Position struct {
	File string `json:"file"`
	Line int    `json:"line"` // starts at 1
}

// positionOf returns the place of a rule of s, or zero if it is not from a file.
func (s *PolicySet) positionOf(rule Source) Position {
	return Position(s.config().Positions[setup.Rule(rule)])
}

// ParseSource parses the name that istiod gives a policy,
// ns[<namespace>]-policy[<name>]-rule[<index>]. It returns false if name does
// not have this format.
//
// The name of a CUSTOM policy has the prefix istio-ext-authz-<provider>-, or
// just istio-ext-authz- before Istio 1.30. If the provider is invalid, the name
// also has the suffix -deny-due-to-bad-CUSTOM-action.
func ParseSource(name string) (Source, bool) {
	var s Source
	if custom, ok := strings.CutPrefix(name, "istio-ext-authz"); ok && strings.HasPrefix(custom, "-") {
		// Namespaces and object names cannot contain brackets, so the last
		// "-ns[" is the separator.
		at := strings.LastIndex(custom, "-ns[")
		if at < 0 {
			return Source{}, false
		}
		s.Provider = strings.TrimPrefix(custom[:at], "-")
		name = custom[at+1:]
	}
	name = strings.TrimSuffix(name, "-deny-due-to-bad-CUSTOM-action")
	rest, ok := strings.CutPrefix(name, "ns[")
	if !ok {
		return Source{}, false
	}
	if s.Namespace, rest, ok = strings.Cut(rest, "]-policy["); !ok {
		return Source{}, false
	}
	if s.Name, rest, ok = strings.Cut(rest, "]-rule["); !ok {
		return Source{}, false
	}
	digits, ok := strings.CutSuffix(rest, "]")
	if !ok {
		return Source{}, false
	}
	rule, err := strconv.Atoi(digits)
	if err != nil || rule < 0 || strconv.Itoa(rule) != digits {
		return Source{}, false
	}
	s.Rule = rule
	return s, true
}
