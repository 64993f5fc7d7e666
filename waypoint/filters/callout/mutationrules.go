package callout

import (
	"fmt"
	"regexp"
	"strings"

	rulesv3 "github.com/envoyproxy/go-control-plane/envoy/config/common/mutation_rules/v3"
)

// Rules say which headers a service may change (HeaderMutationRules). nil allows everything. It is immutable.
type MutationRules struct {
	allowed, disallowed *regexp.Regexp

	disallowAll, disallowSystem, allowRouting, allowEnvoy, disallowIsError bool
}

// NewRules compiles c; nil makes nil.
func NewMutationRules(c *rulesv3.HeaderMutationRules) (*MutationRules, error) {
	if c == nil {
		return nil, nil
	}
	r := &MutationRules{
		disallowAll: c.GetDisallowAll().GetValue(), disallowSystem: c.GetDisallowSystem().GetValue(),
		allowRouting: c.GetAllowAllRouting().GetValue(),
		allowEnvoy:   c.GetAllowEnvoy().GetValue(), disallowIsError: c.GetDisallowIsError().GetValue(),
	}
	for _, e := range []struct {
		name, text string
		to         **regexp.Regexp
	}{
		{"allow_expression", c.GetAllowExpression().GetRegex(), &r.allowed},
		{"disallow_expression", c.GetDisallowExpression().GetRegex(), &r.disallowed},
	} {
		if e.text == "" {
			continue
		}
		if _, err := regexp.Compile(e.text); err != nil { // alone first: wrapped at once, "a)|(b" would become valid
			return nil, fmt.Errorf("%s: %w", e.name, err)
		}
		*e.to = regexp.MustCompile(`\A(?:` + e.text + `)\z`)
	}
	return r, nil
}

// Allow tells whether the service may change a header, by its name in lower case, or remove it. An error means that trying it is an error.
func (r *MutationRules) Allow(name string, remove bool) (bool, error) {
	if r == nil {
		return true, nil
	}
	ok := false
	system := strings.HasPrefix(name, ":")
	switch {
	case remove && (system || name == "host"), r.disallowed != nil && r.disallowed.MatchString(name):
	case r.allowed != nil && r.allowed.MatchString(name):
		ok = true
	case r.disallowAll, r.disallowSystem && system, !r.allowEnvoy && strings.HasPrefix(name, "x-envoy"):
	default:
		ok = r.allowRouting || name != "host" && name != ":authority" && name != ":scheme" && name != ":method"
	}
	if !ok && r.disallowIsError {
		verb := "set"
		if remove {
			verb = "remove"
		}
		return false, fmt.Errorf("not allowed to %s header %q", verb, name)
	}
	return ok, nil
}
