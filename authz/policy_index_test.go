package authz

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/structpb"
)

// The linear evaluator defines the correct result. The tests in this file
// verify that an index returns the same decision, from the same policy, for all
// sets and requests.

// A largePolicySetGenerator generates random policy sets that are large enough
// to be indexed. It draws from a small pool of Istio-like identities, paths and
// hosts, so that many policies test the same values.
type largePolicySetGenerator struct{ policyGenerator }

var (
	sampleIdentities = []string{
		"spiffe://td/ns/a/sa/x", "spiffe://td/ns/a/sa/y", "spiffe://td/ns/b/sa/x", "spiffe://td/ns/b/x/sa/y",
		"spiffe://td/ns/a/sa/x/more",
		"spiffe://other/ns/ns/sa/sa", "spiffe://td/ns/ns/a/sa/x", "spiffe://td/ns/a/ns/b/sa/x/sa/y",
		"spiffe://td/ns//sa/", "/ns/a/sa/x", "", "a",
	}
	samplePrincipalRegexes = []string{
		".*/ns/a/.*", ".*/ns/b/.*", ".*/ns/.*/.*", ".*/ns/a.*/.*", ".*/ns/ns/.*", "spiffe://.+/ns/a/(.+/|)sa/x(/.+)?",
		"spiffe://.+/ns/b/(.+/|)sa/x(/.+)?",
		"spiffe://.+/ns/b/(.+/|)sa/y(/.+)?", "spiffe://td/.*/sa/x", ".*/sa/y", "spiffe://[^/]*/ns/a/.*",
		"spiffe://(td|other)/.*", ".+", "td|a",
	}
	samplePaths = []string{
		"/", "/a", "/a/", "/a/b", "/a/b/c", "/ab", "/A", "/b", "/b/c", "", "/a=b", "/a?b", "/é",
	}
	sampleTemplates   = []string{"/a", "/a/*", "/a/**", "/*/b", "/**", "/*/*.c", "/a/{x=*}/c"}
	sampleHosts       = []string{"a.b", "A.b", "a.b:80", "b", "x.a.b", "x.A.B", ""}
	sampleMethods     = []string{"GET", "POST", "get", "PUT"}
	sampleHeaderLines = []string{"a", "b", "ab", "a,b", "b,a", "A", "", "1", "a\xff", "\xff"}
	sampleRegexes     = []string{"a.*", ".*b", "a|b", "[^b]+", "ab?", ".*,.*", "a(.+|)", "\ufffd[ab]?"}
)

func randomElement[T any](w largePolicySetGenerator, from []T) T { return from[w.IntN(len(from))] }

// randomWordOrSubstring returns a random element of the slice words, or
// occasionally a substring of such an element.
func (w largePolicySetGenerator) randomWordOrSubstring(words []string) string {
	s := randomElement(w, words)
	if w.IntN(4) > 0 {
		return s
	}
	from := w.IntN(len(s) + 1)
	return s[from : from+w.IntN(len(s)-from+1)]
}

func (w largePolicySetGenerator) randomPatternFromWords(words, regexes []string) Pattern {
	var p Pattern
	switch w.IntN(8) {
	case 0, 1, 2:
		p = Exact(randomElement(w, words))
	case 3, 4:
		p = Prefix(w.randomWordOrSubstring(words))
	case 5:
		p = Suffix(w.randomWordOrSubstring(words))
	case 6:
		p = Contains(w.randomWordOrSubstring(words))
	case 7:
		var err error
		if p, err = Regex(randomElement(w, regexes)); err != nil {
			panic(err)
		}
	}
	if w.IntN(4) == 0 {
		p = p.IgnoreCase()
	}
	return p
}

func (w largePolicySetGenerator) randomCIDR() netip.Prefix {
	if w.IntN(4) == 0 {
		return netip.PrefixFrom(netip.MustParseAddr("2001:db8::"+fmt.Sprint(w.IntN(4))), 112+w.IntN(17))
	}
	w.generateMalformedInput = false
	return netip.PrefixFrom(w.randomAddr(), []int{0, 8, 16, 24, 30, 31, 32}[w.IntN(7)])
}

func (w largePolicySetGenerator) randomAddr() netip.Addr {
	switch {
	case w.generateMalformedInput && w.IntN(8) == 0:
		return netip.Addr{}
	case w.IntN(6) == 0:
		return netip.MustParseAddr("2001:db8::" + fmt.Sprint(w.IntN(4)))
	case w.IntN(8) == 0:
		return netip.MustParseAddr("::ffff:10.0.0.1")
	}
	return netip.AddrFrom4([4]byte{10, byte(w.IntN(2)), 0, byte(w.IntN(4))})
}

func (w largePolicySetGenerator) randomLeafClause() Clause {
	switch w.IntN(14) {
	case 0, 1, 2:
		return &FilterStateIs{PeerPrincipal, w.randomPatternFromWords(sampleIdentities, samplePrincipalRegexes)}
	case 3, 4:
		return &Path{w.randomPatternFromWords(samplePaths, sampleRegexes)}
	case 5:
		return &Header{Name: ":method", Pattern: Exact(randomElement(w, sampleMethods))}
	case 6:
		return &Header{
			Name:    randomElement(w, []string{":authority", "host", "Host"}),
			Pattern: w.randomPatternFromWords(sampleHosts, sampleRegexes),
		}
	case 7:
		return &Header{
			Name: randomElement(w, []string{"x-a", "x-b", "via"}), Test: HeaderTest(max(0, w.IntN(6)-3)),
			Pattern: w.randomPatternFromWords(sampleHeaderLines, sampleRegexes),
			Present: w.IntN(2) == 0, From: 1, To: 2, Invert: w.IntN(4) == 0, MissingIsEmpty: w.IntN(4) == 0,
			Joined: w.IntN(4) == 0,
		}
	case 8:
		return &IP{Address(w.IntN(4)), w.randomCIDR()}
	case 9:
		from := uint32(80 + w.IntN(3))
		return &DestinationPort{from, from + uint32(w.IntN(3))}
	case 10:
		t, err := ParseTemplate(randomElement(w, sampleTemplates))
		if err != nil {
			panic(err)
		}
		return &URITemplate{t}
	case 11:
		p := w.randomPatternFromWords(sampleIdentities, samplePrincipalRegexes)
		switch w.IntN(3) {
		case 0:
			return &Authenticated{&p}
		case 1:
			return &AddressText{Of: Address(w.IntN(4)), Pattern: Exact(w.randomAddr().String())}
		}
		return &Certificate{Names: CertificateNames(w.IntN(4)), Joined: w.IntN(4) == 0, Pattern: p}
	case 12:
		text := &ValueString{w.randomPatternFromWords(sampleHeaderLines, sampleRegexes)}
		test := randomElement(w, []ValueTest{
			text, &ValueListHas{text}, ValueAnyOf{text, &ValueListHas{text}}, ValueAnyOf{},
			&ValueListHas{&ValueListHas{text}},
		})
		return &MetadataIs{
			MetadataSource(w.IntN(2)), "jwt", [][]string{{"iss"}, {"aud"}, {"nested", "claim"}}[w.IntN(3)],
			test, w.IntN(6) == 0,
		}
	}
	return w.policyGenerator.randomClause(1)
}

// randomOrClause returns a random Or of leaf clauses, like those that istiod
// generates for the values of a field. The Or is occasionally empty, negated,
// or large enough to be indexed.
func (w largePolicySetGenerator) randomOrClause() Clause {
	n := max(1, w.IntN(5)-1)
	switch w.IntN(24) {
	case 0:
		n = 0
	case 1:
		n = minIndexedOperands + w.IntN(8)
	}
	var all Or
	for range n {
		all = append(all, w.randomLeafClause())
	}
	if w.IntN(24) == 0 {
		return &Not{all}
	}
	return all
}

func (w largePolicySetGenerator) randomClauseList() []Clause {
	var all []Clause
	for range 1 + w.IntN(6)/5 {
		var parts And
		for range max(1, w.IntN(4)) {
			parts = append(parts, w.randomOrClause())
		}
		all = append(all, parts)
	}
	return all
}

func (w largePolicySetGenerator) randomRules() []Rule {
	var all []Rule
	for i := range w.IntN(8 * minIndexedPolicies) {
		all = append(all, Rule{
			Action(w.IntN(3)), Policy{fmt.Sprint("p", i), w.randomClauseList(), w.randomClauseList()},
		})
	}
	return all
}

func (w largePolicySetGenerator) randomHeaderLines() []string {
	var all []string
	for range max(0, w.IntN(6)-2) {
		all = append(all, randomElement(w, sampleHeaderLines))
	}
	return all
}

func (w largePolicySetGenerator) randomRequest() *Request {
	claims, err := structpb.NewStruct(map[string]any{
		"iss": strings.ToValidUTF8(randomElement(w, sampleHeaderLines), "?"), "aud": []any{"a", "b", []any{"ab"}, 1},
		"nested": map[string]any{"claim": "ab"},
	})
	if err != nil {
		panic(err)
	}
	if w.IntN(3) == 0 {
		delete(claims.Fields, "iss")
	}
	r := &Request{
		HTTP: w.IntN(12) > 0, Method: randomElement(w, sampleMethods),
		Path:      w.maybeInsertOrDeleteChar(randomElement(w, samplePaths)),
		Authority: w.maybeInsertOrDeleteChar(randomElement(w, sampleHosts)),
		Headers: fakeHeaders{
			"x-a": w.randomHeaderLines(), "x-b": w.randomHeaderLines(), "via": w.randomHeaderLines(),
		},
		FilterState: fakeFilterState{
			PeerPrincipal: w.maybeInsertOrDeleteChar(randomElement(w, sampleIdentities)), "a": w.randomWord(),
			"b": "10.0.0.1",
		},
		Metadata:   fixedMetadata{claims},
		ServerName: randomElement(w, sampleHosts), SourceIP: w.randomAddr(), DirectRemoteIP: w.randomAddr(),
		AlsoRemoteIP: w.randomIPOrZeroAddr(), RemoteIP: w.randomAddr(),
		Destination: netip.AddrPortFrom(w.randomAddr(), uint16(79+w.IntN(4))),
	}
	if w.IntN(2) == 0 {
		r.Peer = &Peer{
			URISANs: []string{randomElement(w, sampleIdentities), randomElement(w, sampleIdentities)},
			Subject: w.randomWord(),
		}
	}
	if w.IntN(8) == 0 {
		r.FilterState, r.PeerUnknown = nil, w.IntN(2) == 0
	}
	if r.PathNormalized = w.IntN(2) == 0; w.IntN(8) == 0 {
		r.OtherPaths = []string{randomElement(w, samplePaths), w.maybeInsertOrDeleteChar(randomElement(w, samplePaths))}
	}
	return r
}

// maybeInsertOrDeleteChar returns s, occasionally with a character inserted or
// removed, to produce near misses.
func (w largePolicySetGenerator) maybeInsertOrDeleteChar(s string) string {
	at := w.IntN(len(s) + 1)
	switch w.IntN(6) {
	case 0:
		return s[:at] + randomElement(w, []string{"a", "/", ".", "\n", "\xff", "\ufffd", "?x"}) + s[at:]
	case 1:
		return s[:at] + s[min(len(s), at+1):]
	}
	return s
}

// compileRulesWithEachAction compiles the same rules in four ways and returns
// the four policy sets. In the first three sets, all rules have the action
// Allow, Deny and Log, respectively. The fourth set is built by CompileOrdered,
// so each rule keeps its own action and position.
func compileRulesWithEachAction(rules []Rule) []*PolicySet {
	var policies []Policy
	for _, r := range rules {
		policies = append(policies, r.Policy)
	}
	ordered, err := CompileOrdered(rules)
	if err != nil {
		panic(err)
	}
	return []*PolicySet{
		mustCompileSet(Allow, policies...), mustCompileSet(Deny, policies...),
		mustCompileSet(Log, policies...), ordered,
	}
}

func decideWithoutIndex(s *PolicySet, r *Request) Decision {
	e := s.newEvaluation(r)
	if at := s.firstMatchLinear(&e); at < len(s.policies) {
		return s.policies[at].onMatch
	}
	return s.defaultDecision
}

// diffIndexAndLinear describes how the indexed and the linear evaluation of r
// differ. It returns "" if they agree.
func diffIndexAndLinear(s *PolicySet, r *Request) string {
	if got, want := s.Decide(r), decideWithoutIndex(s, r); got != want {
		return fmt.Sprintf("of %d policies the index says %+v, the plain evaluator %+v; of\n%+v",
			len(s.policies), got, want, r)
	}
	return ""
}

func TestIndexMatchesLinearEvaluation(t *testing.T) {
	indexed, matched, all := 0, 0, 0
	for seed := range propertyTestIterations(1_000) {
		w := largePolicySetGenerator{
			policyGenerator{
				Rand: rand.New(rand.NewPCG(seed, 2)), repeatHeaders: true, generateMalformedInput: true,
			},
		}
		built := compileRulesWithEachAction(w.randomRules())
		for range 25 {
			r := w.randomRequest()
			for _, s := range built {
				if problem := diffIndexAndLinear(s, r); problem != "" {
					t.Fatalf("seed %d: %s", seed, problem)
				}
				all++
				if s.index != nil {
					indexed++
				}
				if s.Decide(r).Policy != "" {
					matched++
				}
			}
		}
	}
	// The test is meaningful only if most sets are indexed and both matches and
	// misses are common.
	if t.Logf("%d rounds, %d by an index, %d matched", all, indexed, matched); indexed < all/2 || matched < all/4 ||
		matched > all*9/10 {
		t.Errorf("%d of %d rounds used an index and %d matched, want at least half indexed and 25%% to 90%% matched",
			indexed, all, matched)
	}
}

// TestIndexFindsLongCaseInsensitiveKeys verifies that case-insensitive lookups
// also work for keys and values longer than maxFoldedBytes, the size of the
// stack buffer.
func TestIndexFindsLongCaseInsensitiveKeys(t *testing.T) {
	long := strings.Repeat("a.B", maxFoldedBytes)
	var policies []Policy
	for i, text := range []string{
		long, long[1:], long + "c", long[:maxFoldedBytes], long[:maxFoldedBytes-1],
		long[:maxFoldedBytes+1], "x",
	} {
		policies = append(policies, Policy{
			fmt.Sprint("p", i), []Clause{&Header{Name: "host", Pattern: Exact(text).IgnoreCase()}}, []Clause{Always{}},
		})
	}
	s := mustCompileSet(Allow, policies...)
	for i, p := range policies {
		host := strings.ToUpper(p.Permissions[0].(*Header).Pattern.textToMatch)
		for _, host := range []string{host, host + "d", host[1:], host[:len(host)-1]} {
			if problem := diffIndexAndLinear(s, &Request{HTTP: true, Authority: host}); problem != "" {
				t.Errorf("the index and the linear search disagree: %v", problem)
			}
		}
		if d := s.Decide(&Request{HTTP: true, Authority: host}); d.Policy != p.Name {
			t.Errorf("policy %d: Decide() names %q, want %q", i, d.Policy, p.Name)
		}
	}
}

// TestPoliciesOnUnindexedAttributesAreFound verifies that policies are still
// found, in the right order, if they test more than maxIndexedAttributes
// distinct attributes.
func TestPoliciesOnUnindexedAttributesAreFound(t *testing.T) {
	var policies []Policy
	headers := fakeHeaders{}
	for i := range 3 * maxIndexedAttributes {
		name := fmt.Sprintf("x-%03d", i)
		for value := range 1 + i%3 {
			policies = append(policies, Policy{
				fmt.Sprintf("p%03d-%d", i, value), []Clause{&Header{Name: name, Pattern: Exact(fmt.Sprint(value))}},
				[]Clause{Always{}},
			})
		}
		headers[name] = []string{"9"}
	}
	s := mustCompileSet(Allow, policies...)
	if len(s.attributes) != maxIndexedAttributes {
		t.Errorf("%d attributes are indexed, want %v", len(s.attributes), maxIndexedAttributes)
	}
	for _, p := range policies {
		h := p.Permissions[0].(*Header)
		headers[h.Name] = []string{h.Pattern.textToMatch}
		r := &Request{HTTP: true, Headers: headers}
		if d := s.Decide(r); d.Policy != p.Name {
			t.Errorf("Decide() names policy %q, want %q", d.Policy, p.Name)
		}
		if problem := diffIndexAndLinear(s, r); problem != "" {
			t.Errorf("the index and the linear search disagree: %v", problem)
		}
		headers[h.Name] = []string{"9"}
	}
}

// A fuzzRandSource is a rand.Source that a fuzzer can steer. It returns values
// derived from the fuzzer's bytes first, and then continues with a seeded
// pseudorandom sequence.
type fuzzRandSource struct {
	bytes    []byte
	fallback *rand.PCG
}

func (c *fuzzRandSource) Uint64() uint64 {
	if len(c.bytes) == 0 {
		return c.fallback.Uint64()
	}
	b := c.bytes[0]
	c.bytes = c.bytes[1:]
	// IntN uses the high bits.
	return uint64(b)<<56 | uint64(b)<<24
}

func FuzzIndexedIsPlain(f *testing.F) {
	for i, path := range []string{"/a/b", "/", "", "/a?b#c", "/A/\xff", "/" + strings.Repeat("a", 300)} {
		for j, identity := range append(sampleIdentities, "spiffe://td/ns/a", "spiffe://td/ns/a/sa/x\n",
			"/ns//ns/a/ns/") {
			f.Add(uint64(i), []byte{byte(j)}, path, identity,
				[]string{"a|b", "a", "", "a,b|a", "b|b|b|a", "\xff|a"}[(i+j)%6])
		}
	}
	f.Fuzz(func(t *testing.T, seed uint64, steer []byte, path, identity, lines string) {
		w := largePolicySetGenerator{
			policyGenerator{
				Rand: rand.New(&fuzzRandSource{steer, rand.NewPCG(seed, 3)}), repeatHeaders: true,
				generateMalformedInput: true,
			},
		}
		rules := w.randomRules()
		// Use the fuzzer's strings in the request, and use them or their
		// substrings in half of the policies.
		header := strings.Split(lines, "|")
		for i := range rules {
			var c Clause
			switch i % 6 {
			case 0:
				c = &Path{Pattern{matchOp: stringMatchType(w.IntN(4)), textToMatch: path[:w.IntN(len(path)+1)]}}
			case 1:
				c = &FilterStateIs{
					PeerPrincipal,
					Pattern{matchOp: stringMatchType(w.IntN(4)), textToMatch: identity[w.IntN(len(identity)+1):]},
				}
			case 2:
				c = &Header{
					Name: "x-a", Pattern: Pattern{
						matchOp: stringMatchType(w.IntN(4)), textToMatch: randomElement(w, header),
					},
				}
			default:
				continue
			}
			rules[i].Policy.Permissions = append(rules[i].Policy.Permissions, And{c, w.randomOrClause()})
		}
		r := w.randomRequest()
		r.Path, r.Headers = path, fakeHeaders{"x-a": header, "x-b": w.randomHeaderLines()}
		r.FilterState = fakeFilterState{PeerPrincipal: identity}
		for _, s := range compileRulesWithEachAction(rules) {
			if problem := diffIndexAndLinear(s, r); problem != "" {
				t.Errorf("the index and the linear search disagree: %v", problem)
			}
			if d, x := s.Decide(r), s.Explain(r); d != x.Decision {
				t.Errorf("Decide() = %+v, want the decision of Explain(), %+v", d, x.Decision)
			}
		}
	})
}

// TestPrefixTable verifies that a affixTable finds exactly the keys that are
// prefixes or suffixes of a value.
func TestPrefixTable(t *testing.T) {
	checkWithRandomPolicies(t, policyGenerator{}, func(w policyGenerator) string {
		gen := largePolicySetGenerator{w}
		keys := map[string]indexRef{}
		for i := range w.IntN(12) {
			keys[gen.randomWordOrSubstring(samplePaths)] = indexRef(i)
		}
		v := gen.randomWordOrSubstring(samplePaths) + gen.randomWordOrSubstring(samplePaths)
		for _, backward := range []bool{false, true} {
			p := newPrefixTable(keys, false, backward)
			var got, want []string
			for i := p.longestMatch(v); i >= 0; i = p.parents[i] {
				got = append(got, p.keys[i])
				if p.policiesByKeyIndex[i] != keys[p.keys[i]] {
					return fmt.Sprintf("%q leads elsewhere", p.keys[i])
				}
			}
			for text := range keys {
				if p.valueMatchesKey(v, text) {
					want = append(want, text)
				}
			}
			slices.Sort(got)
			if slices.Sort(want); !slices.Equal(got, want) {
				return fmt.Sprintf("%q begins with (backward %v) %q, found %q", v, backward, want, got)
			}
		}
		return ""
	})
}

func TestCIDRTable(t *testing.T) {
	checkWithRandomPolicies(t, policyGenerator{}, func(w policyGenerator) string {
		gen := largePolicySetGenerator{w}
		keys := map[string]indexRef{}
		for i := range w.IntN(12) {
			keys[encodeCIDR(gen.randomCIDR().Masked())] = indexRef(i)
		}
		tree, addr := newCIDRTable(keys), gen.randomAddr().WithZone("")
		found := map[string]bool{}
		for i := tree.smallestContainingRange(addr); i >= 0; i = tree.parentCIDRIndexes[i] {
			found[encodeCIDR(tree.prefixes[i])] = true
		}
		for text := range keys {
			if rng := decodeCIDR(text); rng.Contains(addr) != found[text] {
				return fmt.Sprintf("%v in %v: found %v", addr, rng, found[text])
			}
		}
		return ""
	})
}
