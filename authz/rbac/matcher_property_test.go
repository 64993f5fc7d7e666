package rbac

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	corev3 "github.com/cncf/xds/go/xds/core/v3"
	xdsmatcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	envoycorev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/matching/common_inputs/network/v3"
	sslv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/matching/common_inputs/ssl/v3"
	ipv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/matching/input_matchers/ip/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/authz"
)

// TestFlatteningPreservesTreeSemantics verifies that converting an RBAC matcher
// tree to a list of rules does not change its decisions. For random trees and
// requests, it compares the rules with a reference implementation of Envoy's
// tree traversal.
//
//   - If every request attribute has a single value, both must return the same
//     decision and policy.
//   - A request with repeated headers or an unknown address has several
//     readings, which the reference evaluates one by one. The rules may allow
//     the request only if the reference allows every reading, even in trees
//     with negations and on_no_match.
func TestFlatteningPreservesTreeSemantics(t *testing.T) {
	allowed, denied, uncertainAllowed, stricter := 0, 0, 0, 0
	for seed := range uint64(300) {
		g := matcherTreeGenerator{rand.New(rand.NewPCG(seed, 7))}
		m := g.randomMatcher(3)
		f, err := translateMatcherTree(m, httpLayer)
		if err != nil {
			t.Fatalf("seed %d: translateMatcherTree() failed: %v", seed, err)
		}
		set, err := f.compile()
		if err != nil {
			t.Fatalf("seed %d: compile() failed: %v", seed, err)
		}
		for range 20 {
			tr := g.randomAmbiguousRequest()
			d := set.Decide(tr.toAuthzRequest())
			all := true
			for _, p := range tr.expandToUnambiguousRequests() {
				name, action, result := p.evaluateMatcherLikeEnvoy(m)
				pass := result == resultMatch && action != rbacv3.RBAC_DENY
				all = all && pass
				// Only the reference traversal can represent a concrete request
				// without an address.
				if p.sourceIP == nil {
					continue
				}
				if result != resultMatch {
					name = ""
				}
				plain := set.Decide(p.toAuthzRequest())
				if plain.Allowed != pass || plain.Policy != name {
					t.Fatalf("seed %d: %+v: Decide() = %+v, want allowed = %v by %q, as the tree decides\n%s",
						seed, p, plain, pass, name, prototext.Format(m))
				}
				if pass {
					allowed++
				} else {
					denied++
				}
			}
			if d.Allowed && !all {
				t.Fatalf("seed %d: %+v: allowed by %q, want denied because one interpretation is denied\n%s",
					seed, tr, d.Policy, prototext.Format(m))
			}
			if len(tr.expandToUnambiguousRequests()) > 1 {
				if d.Allowed {
					uncertainAllowed++
				} else if all {
					stricter++
				}
			}
		}
	}
	t.Logf("plain requests: %d allowed, %d denied; of several readings: %d allowed, %d denied that every reading allows",
		allowed, denied, uncertainAllowed, stricter)
	if allowed < 1000 || denied < 1000 || uncertainAllowed < 500 {
		t.Errorf("got %v allowed, %v denied and %v uncertain cases, want 1000, 1000 and 500 or more",
			allowed, denied, uncertainAllowed)
	}
}

// A matcherTreeGenerator generates random matcher trees and requests from a
// small vocabulary.
type matcherTreeGenerator struct{ *rand.Rand }

func pickRandom[T any](g matcherTreeGenerator, of ...T) T { return of[g.IntN(len(of))] }

var sampleValues = []string{"", "a", "b", "ab", "a,b", "10.1.0.1", "10.2.0.1", "x.ab", "ab.x.ab"}

func packExtension(m proto.Message) *corev3.TypedExtensionConfig {
	config, err := anypb.New(m)
	if err != nil {
		panic(err)
	}
	return &corev3.TypedExtensionConfig{Name: "n", TypedConfig: config}
}

func (g matcherTreeGenerator) randomMatcher(depth int) *xdsmatcherv3.Matcher {
	m := &xdsmatcherv3.Matcher{}
	if g.IntN(2) == 0 {
		m.OnNoMatch = g.randomOnMatch(depth - 1)
	}
	switch g.IntN(6) {
	case 0:
	case 1, 2:
		list := &xdsmatcherv3.Matcher_MatcherList{}
		for range 1 + g.IntN(3) {
			list.Matchers = append(list.Matchers, &xdsmatcherv3.Matcher_MatcherList_FieldMatcher{
				Predicate: g.randomPredicate(2),
				OnMatch:   g.randomOnMatch(depth - 1),
			})
		}
		m.MatcherType = &xdsmatcherv3.Matcher_MatcherList_{MatcherList: list}
	default:
		tree := &xdsmatcherv3.Matcher_MatcherTree{Input: g.randomMatcherInput()}
		entries := &xdsmatcherv3.Matcher_MatcherTree_MatchMap{Map: map[string]*xdsmatcherv3.Matcher_OnMatch{}}
		for range 1 + g.IntN(4) {
			entries.Map[pickRandom(g, sampleValues...)] = g.randomOnMatch(depth - 1)
		}
		switch g.IntN(4) {
		case 0:
			tree.TreeType = &xdsmatcherv3.Matcher_MatcherTree_ExactMatchMap{ExactMatchMap: entries}
		case 1:
			tree.TreeType = &xdsmatcherv3.Matcher_MatcherTree_PrefixMatchMap{PrefixMatchMap: entries}
		case 2:
			ips := &xdsmatcherv3.IPMatcher{}
			for range 1 + g.IntN(4) {
				ips.RangeMatchers = append(ips.RangeMatchers, &xdsmatcherv3.IPMatcher_IPRangeMatcher{
					Ranges: []*corev3.CidrRange{
						{
							AddressPrefix: pickRandom(g, "10.1.0.0", "10.2.0.0"),
							PrefixLen:     wrapperspb.UInt32(pickRandom[uint32](g, 8, 16, 0, 40)),
						},
					},
					OnMatch:   g.randomOnMatch(depth - 1),
					Exclusive: g.IntN(3) == 0,
				})
			}
			tree.TreeType = &xdsmatcherv3.Matcher_MatcherTree_CustomMatch{CustomMatch: packExtension(ips)}
		case 3:
			names := &xdsmatcherv3.ServerNameMatcher{}
			domains := []string{"*", "*.ab", "*.x.ab", "ab", "x.ab", "a"}
			g.Shuffle(len(domains), func(i, j int) { domains[i], domains[j] = domains[j], domains[i] })
			for _, d := range domains[:1+g.IntN(4)] {
				names.DomainMatchers = append(names.DomainMatchers,
					&xdsmatcherv3.ServerNameMatcher_DomainMatcher{
						Domains: []string{d},
						OnMatch: g.randomOnMatch(depth - 1),
					})
			}
			tree.TreeType = &xdsmatcherv3.Matcher_MatcherTree_CustomMatch{CustomMatch: packExtension(names)}
		}
		m.MatcherType = &xdsmatcherv3.Matcher_MatcherTree_{MatcherTree: tree}
	}
	return m
}

func (g matcherTreeGenerator) randomOnMatch(depth int) *xdsmatcherv3.Matcher_OnMatch {
	if depth > 0 && g.IntN(2) == 0 {
		return &xdsmatcherv3.Matcher_OnMatch{
			OnMatch: &xdsmatcherv3.Matcher_OnMatch_Matcher{Matcher: g.randomMatcher(depth)},
		}
	}
	action := packExtension(&rbacv3.Action{
		Name:   fmt.Sprintf("p%d", g.IntN(1000)),
		Action: pickRandom(g, rbacv3.RBAC_ALLOW, rbacv3.RBAC_ALLOW, rbacv3.RBAC_DENY, rbacv3.RBAC_LOG),
	})
	return &xdsmatcherv3.Matcher_OnMatch{OnMatch: &xdsmatcherv3.Matcher_OnMatch_Action{Action: action}}
}

func (g matcherTreeGenerator) randomMatcherInput() *corev3.TypedExtensionConfig {
	return packExtension(pickRandom[proto.Message](g, &matcherv3.HttpRequestHeaderMatchInput{HeaderName: "x"},
		&matcherv3.HttpRequestHeaderMatchInput{HeaderName: "y"},
		&networkv3.SourceIPInput{}, &networkv3.ServerNameInput{}, &sslv3.UriSanInput{}))
}

func (g matcherTreeGenerator) randomPredicate(depth int) *xdsmatcherv3.Matcher_MatcherList_Predicate {
	type predicate = xdsmatcherv3.Matcher_MatcherList_Predicate
	list := func() *xdsmatcherv3.Matcher_MatcherList_Predicate_PredicateList {
		return &xdsmatcherv3.Matcher_MatcherList_Predicate_PredicateList{
			Predicate: []*predicate{g.randomPredicate(depth - 1), g.randomPredicate(depth - 1)},
		}
	}
	n := g.IntN(6)
	switch {
	case depth > 0 && n == 0:
		return &predicate{MatchType: &xdsmatcherv3.Matcher_MatcherList_Predicate_AndMatcher{AndMatcher: list()}}
	case depth > 0 && n == 1:
		return &predicate{MatchType: &xdsmatcherv3.Matcher_MatcherList_Predicate_OrMatcher{OrMatcher: list()}}
	case depth > 0 && n < 4:
		return &predicate{
			MatchType: &xdsmatcherv3.Matcher_MatcherList_Predicate_NotMatcher{NotMatcher: g.randomPredicate(depth - 1)},
		}
	}
	single := &xdsmatcherv3.Matcher_MatcherList_Predicate_SinglePredicate{Input: g.randomMatcherInput()}
	if g.IntN(4) == 0 {
		single.Matcher = &xdsmatcherv3.Matcher_MatcherList_Predicate_SinglePredicate_CustomMatch{
			CustomMatch: packExtension(&ipv3.Ip{
				CidrRanges: []*envoycorev3.CidrRange{{AddressPrefix: "10.1.0.0", PrefixLen: wrapperspb.UInt32(16)}},
				StatPrefix: "s",
			}),
		}
	} else {
		v := pickRandom(g, sampleValues[1:]...)
		single.Matcher = &xdsmatcherv3.Matcher_MatcherList_Predicate_SinglePredicate_ValueMatch{
			ValueMatch: pickRandom(g, &xdsmatcherv3.StringMatcher{
				MatchPattern: &xdsmatcherv3.StringMatcher_Exact{Exact: pickRandom(g, sampleValues...)},
			},
				&xdsmatcherv3.StringMatcher{MatchPattern: &xdsmatcherv3.StringMatcher_Prefix{Prefix: v}},
				&xdsmatcherv3.StringMatcher{MatchPattern: &xdsmatcherv3.StringMatcher_Suffix{Suffix: v}},
				&xdsmatcherv3.StringMatcher{MatchPattern: &xdsmatcherv3.StringMatcher_Contains{Contains: v}}),
		}
	}
	return &predicate{MatchType: &xdsmatcherv3.Matcher_MatcherList_Predicate_SinglePredicate_{SinglePredicate: single}}
}

// An unambiguousTestRequest is a request in which every attribute has a single
// value. A nil field is absent.
type unambiguousTestRequest struct {
	headerX, headerY, sourceIP, sni, uriSANs *string
	usesTLS                                  bool
}

func (tr unambiguousTestRequest) String() string {
	show := func(s *string) string {
		if s == nil {
			return "-"
		}
		return fmt.Sprintf("%q", *s)
	}
	return fmt.Sprintf("x %s, y %s, source %s, SNI %s, URIs %s, TLS %v", show(tr.headerX), show(tr.headerY),
		show(tr.sourceIP),
		show(tr.sni), show(tr.uriSANs), tr.usesTLS)
}

func (tr unambiguousTestRequest) toAuthzRequest() *authz.Request {
	u := ambiguousTestRequest{usesTLS: tr.usesTLS}
	if tr.headerX != nil {
		u.headerXValues = []string{*tr.headerX}
	}
	if tr.headerY != nil {
		u.headerYValues = []string{*tr.headerY}
	}
	u.sourceIP = tr.sourceIP
	u.sni = tr.sni
	u.uriSANs = tr.uriSANs
	return u.toAuthzRequest()
}

// An ambiguousTestRequest is a request whose headers may have any number of
// values and whose address may be unknown.
type ambiguousTestRequest struct {
	headerXValues, headerYValues []string
	sourceIP, sni, uriSANs       *string
	usesTLS                      bool
}

func (g matcherTreeGenerator) randomAmbiguousRequest() ambiguousTestRequest {
	header := func() []string {
		var all []string
		for range pickRandom(g, 0, 1, 1, 1, 2, 3) {
			all = append(all, pickRandom(g, sampleValues...))
		}
		return all
	}
	tr := ambiguousTestRequest{headerXValues: header(), headerYValues: header(), usesTLS: g.IntN(2) == 0}
	if g.IntN(4) > 0 {
		tr.sourceIP = new(pickRandom(g, "10.1.0.1", "10.2.0.1", "2001:db8::1"))
	}
	if g.IntN(2) == 0 {
		tr.sni = new(pickRandom(g, sampleValues[1:]...))
	}
	if tr.usesTLS && g.IntN(4) > 0 {
		tr.uriSANs = new(pickRandom(g, sampleValues[1:]...))
	}
	return tr
}

func (tr ambiguousTestRequest) toAuthzRequest() *authz.Request {
	r := &authz.Request{HTTP: true, Method: "GET", Headers: testHeaders{"x": tr.headerXValues, "y": tr.headerYValues}}
	if tr.sourceIP != nil {
		r.RemoteIP = netip.MustParseAddr(*tr.sourceIP)
	}
	if tr.sni != nil {
		r.ServerName = *tr.sni
	}
	if tr.usesTLS {
		r.Peer = &authz.Peer{}
		if tr.uriSANs != nil {
			r.Peer.URISANs = []string{*tr.uriSANs}
		}
	}
	return r
}

// expandToUnambiguousRequests expands tr into all combinations of one value per
// header and one source address. A repeated header contributes each of its
// values and their comma-joined form. An unknown address contributes several
// sample addresses, and also no address, which is how Envoy treats it.
func (tr ambiguousTestRequest) expandToUnambiguousRequests() []unambiguousTestRequest {
	header := func(all []string) []*string {
		if len(all) == 0 {
			return []*string{nil}
		}
		var read []*string
		for _, v := range append(slices.Clone(all), strings.Join(all, ",")) {
			read = append(read, new(v))
		}
		return read
	}
	sources := []*string{tr.sourceIP}
	if tr.sourceIP == nil {
		sources = []*string{new("10.1.0.1"), new("10.2.0.1"), new("11.0.0.1"), nil}
	}
	var all []unambiguousTestRequest
	for _, x := range header(tr.headerXValues) {
		for _, y := range header(tr.headerYValues) {
			for _, source := range sources {
				all = append(all, unambiguousTestRequest{x, y, source, tr.sni, tr.uriSANs, tr.usesTLS})
			}
		}
	}
	// A single value equals the joined value.
	if (len(tr.headerXValues) == 1 && len(tr.headerYValues) <= 1) || len(tr.headerXValues) == 0 {
		all = slices.CompactFunc(all, func(a, b unambiguousTestRequest) bool { return a.String() == b.String() })
	}
	return all
}

// A matchResult is the outcome of evaluating a matcher or a predicate in Envoy.
type matchResult uint8

const (
	resultNoMatch matchResult = iota
	resultMatch
	resultInputUnavailable
)

// evaluateMatcherLikeEnvoy is the reference implementation of Envoy's matcher
// tree traversal. It evaluates the tree m for the request tr, and returns the
// name and type (such as ALLOW) of the selected RBAC action. The result r
// distinguishes a match, no match, and a request that lacks tested data.
func (tr unambiguousTestRequest) evaluateMatcherLikeEnvoy(
	m *xdsmatcherv3.Matcher,
) (name string, action rbacv3.RBAC_Action, r matchResult) {
	branches := tr.findApplicableMatcherBranches(m)
	if branches == nil {
		return "", 0, resultInputUnavailable
	}
	for _, on := range branches {
		if on == nil { // a predicate whose data is unavailable
			return "", 0, resultInputUnavailable
		}
		if inner := on.GetMatcher(); inner != nil {
			if name, action, r = tr.evaluateMatcherLikeEnvoy(inner); r != resultNoMatch {
				return name, action, r
			}
			continue
		}
		var a rbacv3.Action
		if err := on.GetAction().GetTypedConfig().UnmarshalTo(&a); err != nil {
			panic(err)
		}
		return a.GetName(), a.GetAction(), resultMatch
	}
	return "", 0, resultNoMatch
}

// findApplicableMatcherBranches returns the branches (OnMatch messages) of the
// matcher m that apply to the request tr. They are in the order in which Envoy
// tries them, ending with on_no_match.
//
// Two special results mean that tr lacks a tested attribute. If m is a map
// lookup, the whole result is nil. If m is a matcher list, the element for the
// affected predicate is nil.
func (tr unambiguousTestRequest) findApplicableMatcherBranches(
	m *xdsmatcherv3.Matcher,
) []*xdsmatcherv3.Matcher_OnMatch {
	all := []*xdsmatcherv3.Matcher_OnMatch{}
	for _, fm := range m.GetMatcherList().GetMatchers() {
		switch tr.evaluateMatcherPredicate(fm.GetPredicate()) {
		case resultMatch:
			all = append(all, fm.GetOnMatch())
		case resultInputUnavailable:
			all = append(all, nil)
		}
	}
	if tree := m.GetMatcherTree(); tree != nil {
		v, ok := tr.valueForMatcherInput(tree.GetInput())
		if !ok {
			return nil
		}
		if v != nil {
			all = append(all, lookupMatchMapBranches(tree, *v)...)
		}
	}
	if m.GetOnNoMatch() != nil {
		all = append(all, m.GetOnNoMatch())
	}
	return all
}

func lookupMatchMapBranches(tree *xdsmatcherv3.Matcher_MatcherTree, v string) (all []*xdsmatcherv3.Matcher_OnMatch) {
	if on := tree.GetExactMatchMap().GetMap()[v]; on != nil {
		return append(all, on)
	}
	for i := len(v); i >= 0; i-- {
		if on := tree.GetPrefixMatchMap().GetMap()[v[:i]]; on != nil {
			all = append(all, on)
		}
	}
	if tree.GetCustomMatch() == nil {
		return all
	}
	config, err := tree.GetCustomMatch().GetTypedConfig().UnmarshalNew()
	if err != nil {
		panic(err)
	}
	switch config := config.(type) {
	case *xdsmatcherv3.IPMatcher:
		addr, err := netip.ParseAddr(v)
		if err != nil || v == "" {
			return nil
		}
		for length := 128; length >= 0; length-- {
			for _, rm := range config.GetRangeMatchers() {
				for _, r := range rm.GetRanges() {
					within := netip.PrefixFrom(netip.MustParseAddr(r.GetAddressPrefix()),
						min(32, int(r.GetPrefixLen().GetValue())))
					if int(r.GetPrefixLen().GetValue()) == length && within.Contains(addr) &&
						(len(all) == 0 || !rm.GetExclusive()) {
						all = append(all, rm.GetOnMatch())
					}
				}
			}
		}
	case *xdsmatcherv3.ServerNameMatcher:
		if v == "" {
			return nil
		}
		candidates := []string{v}
		for rest := v; ; {
			_, after, ok := strings.Cut(rest, ".")
			if !ok {
				break
			}
			candidates = append(candidates, "*."+after)
			rest = after
		}
		for _, c := range append(candidates, "*") {
			for _, dm := range config.GetDomainMatchers() {
				if slices.Contains(dm.GetDomains(), c) {
					all = append(all, dm.GetOnMatch())
				}
			}
		}
	}
	return all
}

func (tr unambiguousTestRequest) evaluateMatcherPredicate(
	m *xdsmatcherv3.Matcher_MatcherList_Predicate,
) matchResult {
	switch kind := m.GetMatchType().(type) {
	case *xdsmatcherv3.Matcher_MatcherList_Predicate_NotMatcher:
		r := tr.evaluateMatcherPredicate(kind.NotMatcher)
		if r == resultInputUnavailable {
			return r
		}
		return 1 - r
	case *xdsmatcherv3.Matcher_MatcherList_Predicate_AndMatcher:
		for _, part := range kind.AndMatcher.GetPredicate() {
			if r := tr.evaluateMatcherPredicate(part); r != resultMatch {
				return r
			}
		}
		return resultMatch
	case *xdsmatcherv3.Matcher_MatcherList_Predicate_OrMatcher:
		worst := resultNoMatch
		for _, part := range kind.OrMatcher.GetPredicate() {
			switch tr.evaluateMatcherPredicate(part) {
			case resultMatch:
				return resultMatch
			case resultInputUnavailable:
				worst = resultInputUnavailable
			}
		}
		return worst
	}
	single := m.GetSinglePredicate()
	v, ok := tr.valueForMatcherInput(single.GetInput())
	switch {
	case !ok:
		return resultInputUnavailable
	case v == nil:
		return resultNoMatch
	}
	match := false
	switch test := single.GetValueMatch().GetMatchPattern().(type) {
	case *xdsmatcherv3.StringMatcher_Exact:
		match = *v == test.Exact
	case *xdsmatcherv3.StringMatcher_Prefix:
		match = strings.HasPrefix(*v, test.Prefix)
	case *xdsmatcherv3.StringMatcher_Suffix:
		match = strings.HasSuffix(*v, test.Suffix)
	case *xdsmatcherv3.StringMatcher_Contains:
		match = strings.Contains(*v, test.Contains)
	default:
		addr, err := netip.ParseAddr(*v)
		match = err == nil && netip.MustParsePrefix("10.1.0.0/16").Contains(addr)
	}
	if match {
		return resultMatch
	}
	return resultNoMatch
}

// valueForMatcherInput returns the attribute of the request tr that the matcher
// input ext selects, such as a header or the source IP. The value is nil if the
// attribute is absent, as for a missing header. The result ok is false if Envoy
// would report the data as unavailable and stop evaluating the matcher tree.
func (tr unambiguousTestRequest) valueForMatcherInput(ext *corev3.TypedExtensionConfig) (v *string, ok bool) {
	config, err := ext.GetTypedConfig().UnmarshalNew()
	if err != nil {
		panic(err)
	}
	switch config := config.(type) {
	case *matcherv3.HttpRequestHeaderMatchInput:
		if config.GetHeaderName() == "x" {
			return tr.headerX, true
		}
		return tr.headerY, true
	case *networkv3.SourceIPInput:
		return tr.sourceIP, true
	case *networkv3.ServerNameInput:
		return tr.sni, true
	}
	return tr.uriSANs, tr.usesTLS
}
