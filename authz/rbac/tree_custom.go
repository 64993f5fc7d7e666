package rbac

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	matcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/authz"
)

// addCustomMatcher appends the rules for a custom matcher. Envoy provides two
// for HTTP: one for IP address ranges and one for domains.
func (f *flattener) addCustomMatcher(config *anypb.Any, in *dataInput, path []authz.Clause, depth int) error {
	var ranges matcherv3.IPMatcher
	var domains matcherv3.ServerNameMatcher
	switch {
	case config.MessageIs(&ranges):
		if err := unpackExtension(config, &ranges); err != nil {
			return err
		}
		return f.addIPMatcher(&ranges, in, path, depth)
	case config.MessageIs(&domains):
		if err := unpackExtension(config, &domains); err != nil {
			return err
		}
		return f.addServerNameMatcher(&domains, in, path, depth)
	}
	return unknownExtensionError(config)
}

// An ipMatcherRange is one CIDR range from an xDS IPMatcher. An IPMatcher has a
// list of entries (range_matchers), each with several ranges. The field
// rangeMatcherIndex identifies the entry that lists this range.
type ipMatcherRange struct {
	prefix              netip.Prefix
	configuredPrefixLen uint32 // as configured; may exceed the address size
	rangeMatcherIndex   int
}

// addIPMatcher converts the xDS IPMatcher m to ordered rules, one for each IP
// range, and appends them. Longer prefixes take precedence, and prefixes of
// equal length keep their order. A range that is marked as exclusive matches
// only if no earlier range contains the address.
func (f *flattener) addIPMatcher(m *matcherv3.IPMatcher, in *dataInput, path []authz.Clause, depth int) error {
	var all []ipMatcherRange
	for i, rm := range m.GetRangeMatchers() {
		for j, r := range rm.GetRanges() {
			prefix, err := parseCIDR(r.GetAddressPrefix(), r.GetPrefixLen())
			if err != nil {
				return wrapFieldError(fmt.Sprintf("range_matchers[%d].ranges[%d]", i, j), err)
			}
			all = append(all, ipMatcherRange{prefix, r.GetPrefixLen().GetValue(), i})
		}
	}
	slices.SortStableFunc(all, func(a, b ipMatcherRange) int {
		return int(b.configuredPrefixLen) - int(a.configuredPrefixLen)
	})
	for k, r := range all {
		guard := concatClauses(path, in.cidrClause(r.prefix))
		if m.GetRangeMatchers()[r.rangeMatcherIndex].GetExclusive() {
			if before := findOverlappingCIDRs(all[:k], r.prefix); before != nil {
				guard = append(guard, &authz.Not{Clause: in.cidrClause(before...)})
			}
		}
		err := f.appendBranch(m.GetRangeMatchers()[r.rangeMatcherIndex].GetOnMatch(), guard, depth)
		if err != nil {
			return wrapFieldError(fmt.Sprintf("range_matchers[%d].on_match", r.rangeMatcherIndex), err)
		}
	}
	return nil
}

func findOverlappingCIDRs(all []ipMatcherRange, target netip.Prefix) []netip.Prefix {
	var some []netip.Prefix
	for _, r := range all {
		if r.prefix.Overlaps(target) {
			some = append(some, r.prefix)
		}
	}
	return some
}

// addServerNameMatcher appends the rules for a ServerNameMatcher. Exact names
// take precedence, followed by *.suffix wildcards from longest to shortest, and
// then "*", which matches any non-empty name. As in Envoy 1.40, the comparison
// is case-sensitive.
func (f *flattener) addServerNameMatcher(
	m *matcherv3.ServerNameMatcher, in *dataInput, path []authz.Clause, depth int,
) error {
	branch := map[string]int{}
	var names []string
	for i, dm := range m.GetDomainMatchers() {
		for _, domain := range dm.GetDomains() {
			if err := validateDomain(domain); err != nil {
				return wrapFieldError(fmt.Sprintf("domain_matchers[%d].domains", i), err)
			}
			if _, ok := branch[domain]; ok {
				return wrapFieldError(fmt.Sprintf("domain_matchers[%d].domains", i),
					fmt.Errorf("duplicate domain %q", domain))
			}
			branch[domain] = i
			names = append(names, domain)
		}
	}
	slices.SortStableFunc(names, func(a, b string) int {
		if wildA, wildB := strings.HasPrefix(a, "*"), strings.HasPrefix(b, "*"); wildA != wildB {
			if wildA {
				return 1
			}
			return -1
		}
		return len(b) - len(a)
	})
	for _, name := range names {
		guard := concatClauses(path, in.exactClause(name))
		if suffix, ok := strings.CutPrefix(name, "*"); ok {
			guard = concatClauses(path, in.patternClause(authz.Suffix(suffix)))
			if suffix == "" {
				guard = append(guard, &authz.Not{Clause: in.exactClause("")})
			}
		}
		if err := f.appendBranch(m.GetDomainMatchers()[branch[name]].GetOnMatch(), guard, depth); err != nil {
			return wrapFieldError(fmt.Sprintf("domain_matchers[%d].on_match", branch[name]), err)
		}
	}
	return nil
}

func validateDomain(domain string) error {
	name, _ := strings.CutPrefix(domain, "*.")
	switch {
	case domain == "":
		return errors.New("domain must not be empty")
	case domain != "*" && (name == "" || strings.Contains(name, "*")):
		return fmt.Errorf("invalid domain %q: a wildcard must be * or *.DOMAIN", domain)
	}
	return nil
}
