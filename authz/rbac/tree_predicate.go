package rbac

import (
	"errors"
	"fmt"
	"net/netip"

	matcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	envoycorev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	ipv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/matching/input_matchers/ip/v3"
	metadatav3 "github.com/envoyproxy/go-control-plane/envoy/extensions/matching/input_matchers/metadata/v3"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/authz"
)

// A treePredicate is a translated condition of a matcher tree. In Envoy, a
// condition has three possible results: it matches, it does not match, or its
// data is unavailable, which ends the whole search.
type treePredicate struct {
	matchClause authz.Clause
	missing     authz.Clause // nil if the data is always available
}

// translatePredicate converts the predicate m of an xDS matcher list to policy
// clauses.
//
// An Envoy predicate has three possible results: true, false, or unavailable.
// It is unavailable if the request lacks the tested data, such as a client
// certificate. An and_matcher returns the first result of its operands that is
// not true. An or_matcher can be unavailable only if no operand is true.
func (f *flattener) translatePredicate(m *matcherv3.Matcher_MatcherList_Predicate) (treePredicate, error) {
	switch kind := m.GetMatchType().(type) {
	case *matcherv3.Matcher_MatcherList_Predicate_SinglePredicate_:
		p, err := f.translateSinglePredicate(kind.SinglePredicate)
		return p, wrapFieldError("single_predicate", err)
	case *matcherv3.Matcher_MatcherList_Predicate_AndMatcher:
		parts, err := f.translatePredicates(kind.AndMatcher)
		return andPredicate(parts), wrapFieldError("and_matcher", err)
	case *matcherv3.Matcher_MatcherList_Predicate_OrMatcher:
		parts, err := f.translatePredicates(kind.OrMatcher)
		return orPredicate(parts), wrapFieldError("or_matcher", err)
	case *matcherv3.Matcher_MatcherList_Predicate_NotMatcher:
		p, err := f.translatePredicate(kind.NotMatcher)
		return notPredicate(p), wrapFieldError("not_matcher", err)
	}
	return treePredicate{}, errors.New("match_type: missing or unsupported type")
}

func (f *flattener) translatePredicates(
	m *matcherv3.Matcher_MatcherList_Predicate_PredicateList,
) ([]treePredicate, error) {
	var parts []treePredicate
	for i, one := range m.GetPredicate() {
		p, err := f.translatePredicate(one)
		if err != nil {
			return nil, wrapFieldError(fmt.Sprintf("predicate[%d]", i), err)
		}
		parts = append(parts, p)
	}
	return parts, nil
}

func andPredicate(parts []treePredicate) treePredicate {
	var matches authz.And
	var unavailable authz.Or
	for _, p := range parts {
		if p.missing != nil {
			unavailable = append(unavailable, authz.And(concatClauses(matches, p.missing)))
		}
		matches = append(matches, p.matchClause)
	}
	return newTreePredicate(matches, unavailable)
}

func orPredicate(parts []treePredicate) treePredicate {
	var matches, unavailable authz.Or
	for _, p := range parts {
		matches = append(matches, p.matchClause)
		if p.missing != nil {
			unavailable = append(unavailable, p.missing)
		}
	}
	if unavailable == nil {
		return treePredicate{matchClause: matches}
	}
	return treePredicate{matches, authz.And{&authz.Not{Clause: matches}, unavailable}}
}

func notPredicate(p treePredicate) treePredicate {
	matches := authz.Clause(&authz.Not{Clause: p.matchClause})
	if p.missing != nil {
		matches = authz.And{matches, &authz.Not{Clause: p.missing}}
	}
	return treePredicate{matches, p.missing}
}

func newTreePredicate(matches authz.Clause, unavailable authz.Or) treePredicate {
	if len(unavailable) == 0 {
		return treePredicate{matchClause: matches}
	}
	return treePredicate{matches, unavailable}
}

// translateSinglePredicate translates a predicate that tests one input.
func (f *flattener) translateSinglePredicate(
	m *matcherv3.Matcher_MatcherList_Predicate_SinglePredicate,
) (treePredicate, error) {
	in, err := f.translateInput(m.GetInput())
	if err != nil {
		return treePredicate{}, wrapFieldError("input", err)
	}
	p := treePredicate{missing: in.missing}
	switch test := m.GetMatcher().(type) {
	case *matcherv3.Matcher_MatcherList_Predicate_SinglePredicate_ValueMatch:
		// Envoy accepts a value_match on a non-string input, but it never
		// matches.
		if in.patternClause == nil {
			return treePredicate{}, wrapFieldError("value_match",
				fmt.Errorf("%w for an input that is not a string; use custom_match", errNotSupported))
		}
		exact, ok := test.ValueMatch.GetMatchPattern().(*matcherv3.StringMatcher_Exact)
		if ok && !test.ValueMatch.GetIgnoreCase() {
			p.matchClause = in.exactClause(exact.Exact)
			return p, nil
		}
		pattern, err := translateXDSStringMatcher(test.ValueMatch)
		if err != nil {
			return treePredicate{}, wrapFieldError("value_match", err)
		}
		p.matchClause = in.patternClause(pattern)
		return p, nil
	case *matcherv3.Matcher_MatcherList_Predicate_SinglePredicate_CustomMatch:
		p.matchClause, err = translateInputMatcher(test.CustomMatch.GetTypedConfig(), in)
		return p, wrapFieldError("custom_match", err)
	}
	return treePredicate{}, errors.New("matcher: missing or unsupported type")
}

// translateInputMatcher converts config, a custom input matcher, to a clause on
// the request attribute that the input in describes. Only the IP and metadata
// matchers are supported, whose results depend on nothing but the request.
func translateInputMatcher(config *anypb.Any, in *dataInput) (authz.Clause, error) {
	var addresses ipv3.Ip
	var value metadatav3.Metadata
	switch {
	case config.MessageIs(&addresses) && in.patternClause != nil:
		// stat_prefix only names an unused counter.
		if err := unpackExtension(config, &addresses); err != nil {
			return nil, err
		}
		ranges, err := parseCIDRs(addresses.GetCidrRanges())
		return in.cidrClause(ranges...), wrapFieldError("cidr_ranges", err)
	case config.MessageIs(&value) && in.buildMetadataMatchClause != nil:
		if err := unpackExtension(config, &value); err != nil {
			return nil, err
		}
		return in.buildMetadataMatchClause(&value)
	}
	return nil, unknownExtensionError(config)
}

func parseCIDRs(list []*envoycorev3.CidrRange) ([]netip.Prefix, error) {
	var ranges []netip.Prefix
	for _, r := range list {
		prefix, err := parseCIDR(r.GetAddressPrefix(), r.GetPrefixLen())
		if err != nil {
			return nil, err
		}
		ranges = append(ranges, prefix)
	}
	return ranges, nil
}
