package callout

import (
	"fmt"
	"regexp"
	"strings"

	rulesv3 "github.com/envoyproxy/go-control-plane/envoy/config/common/mutation_rules/v3"
)

// MutationRules determine which headers a service may change
// (HeaderMutationRules). A nil value allows all changes. MutationRules are
// immutable.
type MutationRules struct {
	allow, disallow *regexp.Regexp

	disallowAll, disallowSystemHeaders, allowRoutingHeaders, allowEnvoyHeaders, disallowIsError bool
}

// NewMutationRules compiles c. It returns nil if c is nil.
func NewMutationRules(c *rulesv3.HeaderMutationRules) (*MutationRules, error) {
	if c == nil {
		return nil, nil
	}
	r := &MutationRules{
		disallowAll:           c.GetDisallowAll().GetValue(),
		disallowSystemHeaders: c.GetDisallowSystem().GetValue(),
		allowRoutingHeaders:   c.GetAllowAllRouting().GetValue(),
		allowEnvoyHeaders:     c.GetAllowEnvoy().GetValue(),
		disallowIsError:       c.GetDisallowIsError().GetValue(),
	}
	for _, e := range []struct {
		name, text string
		to         **regexp.Regexp
	}{
		{"allow_expression", c.GetAllowExpression().GetRegex(), &r.allow},
		{"disallow_expression", c.GetDisallowExpression().GetRegex(), &r.disallow},
	} {
		if e.text == "" {
			continue
		}
		// Validate the expression before wrapping it, because wrapping would
		// make "a)|(b" valid.
		if _, err := regexp.Compile(e.text); err != nil {
			return nil, fmt.Errorf("%s: %w", e.name, err)
		}
		*e.to = regexp.MustCompile(`\A(?:` + e.text + `)\z`)
	}
	return r, nil
}

// AllowsHeaderChange reports whether a service may set the header with the
// given lower-case name, or remove it if remove is true. It returns an error if
// the change is not allowed and disallow_is_error is set.
func (r *MutationRules) AllowsHeaderChange(name string, remove bool) (bool, error) {
	if r == nil {
		return true, nil
	}
	ok := false
	system := strings.HasPrefix(name, ":")
	switch {
	case remove && (system || name == "host"), r.disallow != nil && r.disallow.MatchString(name):
	case r.allow != nil && r.allow.MatchString(name):
		ok = true
	case r.disallowAll, r.disallowSystemHeaders && system, !r.allowEnvoyHeaders && strings.HasPrefix(name, "x-envoy"):
	default:
		ok = r.allowRoutingHeaders || (name != "host" && name != ":authority" && name != ":scheme" && name != ":method")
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
