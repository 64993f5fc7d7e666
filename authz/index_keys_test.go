package authz

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// formatConditions extracts the lookup keys for the policy index from the
// clause c and formats them as a string, such as "path is /a". Conditions that
// must all be met are separated by "; ". Alternative values within one
// condition are separated by " or ".
func formatConditions(t *testing.T, c Clause) string {
	t.Helper()
	c, err := simplifyClause(c)
	testutil.NoError(t, err)
	kinds := [...]string{
		attrPath:                "path",
		attrHeader:              "header",
		attrFilterState:         "state",
		attrNamespace:           "namespace",
		attrServiceAccount:      "account",
		attrServerName:          "sni",
		attrPeerCertificateName: "peer",
		attrMetadata:            "metadata",
		attrIPAddress:           "address",
		attrPort:                "port",
	}
	tests := [...]string{
		keyExact:            "is",
		keyExactIgnoreCase:  "is~",
		keyPrefix:           "begins",
		keyPrefixIgnoreCase: "begins~",
		keySuffix:           "ends",
		keySuffixIgnoreCase: "ends~",
		keyCIDR:             "in",
		keyPort:             "is",
	}
	x := newIndexKeyExtractor()
	var all []string
	for _, condition := range x.extractFromClause(c) {
		var keys []string
		for _, k := range condition.anyOfKeys {
			a, text := x.attributesSeen[k.attributeIndex], k.attributeValue
			switch k.matchType {
			case keyCIDR:
				text = decodeCIDR(text).String()
			case keyPort:
				text = fmt.Sprint(int(text[0])<<8 | int(text[1]))
			default:
			}
			name := kinds[a.kind]
			if a.kind == attrHeader || a.kind == attrMetadata {
				name += " " + a.name
			}
			keys = append(keys, name+" "+tests[k.matchType]+" "+text)
		}
		if keys == nil {
			keys = []string{"never"}
		}
		all = append(all, strings.Join(keys, " or "))
	}
	return strings.Join(all, "; ")
}

// TestIndexKeysForEachClauseType verifies which lookup keys the policy index
// extracts from each type of clause, such as "path is /a". In the expected
// strings, "~" marks a case-insensitive comparison. An empty string means that
// the clause has no keys and must be evaluated for every request.
func TestIndexKeysForEachClauseType(t *testing.T) {
	a := Exact("a")
	path := func(s string) Clause { return &Path{Exact(s)} }
	id := func(expr string) Clause { return &FilterStateIs{PeerPrincipal, mustRegex(t, expr)} }
	ten, port := &IP{SourceIP, netip.MustParsePrefix("10.0.0.0/8")}, &DestinationPort{8080, 8081}
	for _, c := range []struct {
		clause Clause
		want   string
	}{
		{path("/a"), "path is /a"},
		{&Path{Prefix("/a")}, "path begins /a"},
		{&Path{Suffix("A").IgnoreCase()}, "path ends~ a"},
		{&Path{Prefix("")}, ""},
		{&Path{Contains("a")}, ""},
		{&Not{path("/a")}, ""},
		{mustTemplate(t, "/a"), "path is /a"},
		{mustTemplate(t, "/a/*"), "path begins /a/"},
		{mustTemplate(t, "/a/**"), "path begins /a/"},
		{mustTemplate(t, "/a/*.b"), "path begins /a/; path ends .b"},
		{&Header{Name: "Host", Pattern: Exact("A")}, "header :authority is~ a"},
		{
			&Header{Name: "host", Pattern: Exact(strings.Repeat("a", 256))},
			"header :authority is~ " + strings.Repeat("a", 256),
		},
		{
			&Header{Name: "host", Pattern: Exact(strings.Repeat("a", 257))},
			"header :authority begins~ " + strings.Repeat("a", 257),
		},
		{&Header{Name: "x", Pattern: a, MissingIsEmpty: true}, "header x is a"},
		{&Header{Name: "x", Pattern: Exact(""), MissingIsEmpty: true}, ""},
		{&Header{Name: "x", Pattern: Exact("")}, "header x is "},
		{&Header{Name: "x", Pattern: a, Invert: true}, ""},
		{&ServerName{a}, "sni is a"},
		{&Authenticated{&a}, "peer is a"},
		{&Authenticated{}, ""},
		{&Certificate{Names: URINames, Pattern: a}, "peer is a"},
		{&Certificate{Names: URINames, Pattern: a, Joined: true}, ""},
		{ten, "address in 10.0.0.0/8"},
		{port, "port is 8080"},
		{&DestinationPort{65535, 65536}, "port is 65535"},
		{&DestinationPort{65536, 65537}, ""},
		{&DestinationPort{80, 82}, ""},
		{claimClause(ValueAnyOf{&ValueString{a}, &ValueListHas{&ValueString{a}}}), `metadata "f" "k" is a`},
		{claimClause(&ValueListHas{&ValueListHas{&ValueString{a}}}), ""},

		// A regular expression yields its prefix, its suffix and complete
		// segments of an identity.
		{id("a"), "state is a"},
		{id("a[bc]"), "state begins a"},
		{id("a.*b"), "state begins a; state ends b"},
		{id(".*/ns/shop/.*"), "namespace is shop"},
		{id(".*/ns/shop.*"), ""},
		{id(".*/ns/a/.*/ns/b/.*"), "namespace is a"},
		{id(".*/sa/web"), "state ends /sa/web; account is web"},
		{id("spiffe://.+/ns/shop/sa/web(/.+)?"), "state begins spiffe://; namespace is shop; account is web"},
		{&Path{mustRegex(t, ".*/ns/shop/.*")}, ""},

		// An And yields the conditions of all parts. An Or yields one condition
		// for each attribute that all parts test, or else the union of each
		// part's most selective condition.
		{And{path("/a"), &Not{port}, ten}, "path is /a; address in 10.0.0.0/8"},
		{Or{}, "never"},
		{Or{path("/a"), &Not{port}}, ""},
		{Or{path("/a"), path("/a"), Or{}, path("/b")}, "path is /a or path is /b"},
		{
			Or{And{exactMethodClause("GET"), path("/a")}, And{path("/b"), exactMethodClause("PUT")}},
			"header :method is GET or header :method is PUT; path is /a or path is /b",
		},
		{Or{And{&Path{Prefix("/")}, path("/a"), path("/c")}, path("/b")}, "path is /a or path is /b"},
		{Or{And{Or{path("/a"), ten}, port}, port}, "port is 8080"},
		{Or{And{Or{ten, path("/a")}, port}, And{path("/b"), port}}, "port is 8080"},
		{Or{And{Or{path("/a"), ten}, port}, And{Or{ten, path("/b")}, port}}, "port is 8080"},
		{Or{And{path("/a"), path("/c")}, path("/b")}, "path is /a or path is /b"},
		{Or{And{exactMethodClause("GET"), path("/a")}, Or{}}, "header :method is GET; path is /a"},
		{Or{And{exactMethodClause("GET"), port}, path("/b")}, "port is 8080 or path is /b"},
		{Or{And{port, &Path{Suffix("a")}}, ten}, "path ends a or address in 10.0.0.0/8"},
		{Or{And{&Path{Suffix("a")}, &Path{Prefix("/a")}}, port}, "path begins /a or port is 8080"},
		{Or{And{&Path{Prefix("/a")}, ten}, port}, "address in 10.0.0.0/8 or port is 8080"},
		{Or{And{ten, id(".*/ns/a/.*")}, port}, "namespace is a or port is 8080"},
		{Or{And{id(".*/sa/a/.*"), &ServerName{a.IgnoreCase()}}, port}, "sni is~ a or port is 8080"},
		{Or{And{&ServerName{a.IgnoreCase()}, newHeaderEqualsOneClause("x")}, port}, "header x is 1 or port is 8080"},
	} {
		if got := formatConditions(t, c.clause); got != c.want {
			t.Errorf("index conditions = %q, want %q", got, c.want)
		}
	}
	if got := strings.Count(formatConditions(t, And(newOrOfHeaderClauses(33))), "header"); got != 32 {
		t.Errorf("extracted %d conditions from an And of 33, want 32", got)
	}
}

// TestIndexIsBuiltOnlyForEnoughPoliciesOrOperands verifies that a set is
// indexed from six policies on, and that an Or at any depth is indexed from ten
// alternatives on.
func TestIndexIsBuiltOnlyForEnoughPoliciesOrOperands(t *testing.T) {
	var policies []Policy
	for i := range 6 {
		policies = append(policies, policyWithClauses(fmt.Sprint(i), newHeaderEqualsOneClause("a")))
	}
	few, enough := mustCompileSet(Allow, policies[:5]...), mustCompileSet(Allow, policies...)
	if few.index != nil || enough.index == nil {
		t.Errorf("index built for five policies = %v and for six = %v, want false and true",
			few.index != nil, enough.index != nil)
	} else if few.attributes != nil {
		t.Error("attributes are indexed for five policies, want none")
	}
	for _, n := range []int{9, 10} {
		for _, c := range []Clause{
			newOrOfHeaderClauses(n), And{newHeaderEqualsOneClause("a"), newOrOfHeaderClauses(n)},
			Or{newHeaderEqualsOneClause("a"), newOrOfHeaderClauses(n)},
			&Not{newOrOfHeaderClauses(n)},
		} {
			ordered, err := CompileOrdered([]Rule{{Allow, policyWithClauses("p", c)}})
			testutil.NoError(t, err)
			for _, s := range []*PolicySet{mustCompileSet(Allow, policyWithClauses("p", c)), ordered} {
				if got := s.attributes != nil; got != (n == 10) {
					t.Errorf("%d alternatives in %T: indexed = %v, want %v", n, c, got, n == 10)
				}
			}
		}
	}
}

// TestIndexLimitsAttributeCount verifies that the policy index stops accepting
// new request attributes well before the 16-bit attribute number in a
// policyLookupKey can overflow.
func TestIndexLimitsAttributeCount(t *testing.T) {
	x := newIndexKeyExtractor()
	x.attributesSeen = make([]indexedAttribute, 1<<15)
	x.keyCounts = make([]int, 1<<15)
	last, further, again := x.extractFromClause(newHeaderEqualsOneClause("a")),
		x.extractFromClause(newHeaderEqualsOneClause("b")),
		x.extractFromClause(newHeaderEqualsOneClause("a"))
	if last == nil {
		t.Error("the last attribute within the limit has no condition, want one")
	}
	if further != nil {
		t.Errorf("condition of an attribute beyond the limit = %v, want nil", further)
	}
	if again == nil {
		t.Error("a known attribute has no condition after the limit is reached, want one")
	}
}
