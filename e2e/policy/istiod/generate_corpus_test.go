package istiod

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// A policyFieldTestCase is a list of test values for one AuthorizationPolicy
// field. Its name becomes part of the name of the policy that is generated from
// it.
type policyFieldTestCase struct {
	name        string
	fieldValues []string
}

// casesFromNameValuePairs converts a list of alternating names and values to a
// list of policyFieldTestCase that each hold one value.
func casesFromNameValuePairs(pairs ...string) []policyFieldTestCase {
	var out []policyFieldTestCase
	for i := 0; i < len(pairs); i += 2 {
		out = append(out, policyFieldTestCase{pairs[i], []string{pairs[i+1]}})
	}
	return out
}

// stringFieldTestValues returns test values for a policy field that istiod
// treats as a string with an optional wildcard at either end. The values are
// derived from the two sample strings that are passed in.
func stringFieldTestValues(word, other string) []policyFieldTestCase {
	mid := len(word) / 2
	return append(casesFromNameValuePairs(
		"exact", word,
		"prefix", word[:mid]+"*",
		"suffix", "*"+word[mid:],
		"any", "*",
		"star-inside", word[:mid]+"*"+word[mid:],
		"star-both-ends", "*"+word[1:mid]+"*",
		"two-stars", "**",
		"upper-case", strings.ToUpper(word),
		"regex-characters", word+".+(a|b)[c]$^?\\d",
		"suffix-regex-characters", "*"+word+".+(a|b)[c]$",
		"prefix-regex-characters", word+".+(a|b)[c]*",
	),
		policyFieldTestCase{"several", []string{word, other}},
		policyFieldTestCase{"several-kinds", []string{word[:mid] + "*", "*" + other[mid:], other, "*"}},
		policyFieldTestCase{"repeated", []string{word, word}},
	)
}

var addressTestValues = append(casesFromNameValuePairs(
	"v4", "10.1.2.3",
	"v4-range", "10.0.0.0/8",
	"v4-range-host-bits", "10.1.2.3/8",
	"v4-single-range", "10.1.2.3/32",
	"v4-all", "0.0.0.0/0",
	"v6", "2001:db8::1",
	"v6-range", "2001:db8::/32",
	"v6-range-host-bits", "2001:db8::1/32",
	"v6-all", "::/0",
	"v6-loopback", "::1",
	"v6-long-spelling", "2001:0DB8:0:0:0:0:0:0001",
	"v4-in-v6", "::ffff:10.1.2.3",
),
	policyFieldTestCase{"several", []string{"10.0.0.0/8", "192.168.1.1", "2001:db8::/32"}},
	policyFieldTestCase{"repeated", []string{"10.0.0.0/8", "10.0.0.0/8"}},
)

var portTestValues = append(casesFromNameValuePairs("one", "80", "highest", "65535", "zero", "0",
	"leading-zero", "0080"),
	policyFieldTestCase{"several", []string{"80", "8080", "9090"}},
	policyFieldTestCase{"repeated", []string{"80", "80"}},
)

var principalTestValues = append(casesFromNameValuePairs(
	"exact", "cluster.local/ns/default/sa/sleep",
	"prefix", "cluster.local/ns/default/*",
	"prefix-of-account", "cluster.local/ns/default/sa/sl*",
	"suffix", "*/sa/sleep",
	"suffix-of-account", "*eep",
	"any", "*",
	"any-trust-domain", "*/ns/default/sa/sleep",
	"star-inside", "cluster.local/ns/*/sa/sleep",
	"star-in-trust-domain", "*.local/ns/default/sa/sleep",
	"star-ends-trust-domain", "cluster*/ns/default/sa/sleep",
	"both-ends", "*/ns/default/*",
	"two-stars", "**",
	"old-trust-domain", "old-td/ns/default/sa/sleep",
	"old-trust-domain-prefix", "old-td/ns/default/sa/*",
	"old-trust-domain-short-prefix", "old-td/ns/default/*",
	"other-trust-domain", "elsewhere.example.com/ns/default/sa/sleep",
	"wild-alias", "some-td/ns/default/sa/sleep",
	"wild-alias-as-written", "*-td/ns/default/sa/sleep",
	"no-identity", "sleep",
	"four-parts", "cluster.local/ns/default/sleep",
	"six-parts", "cluster.local/ns/default/sa/sleep/extra",
	"with-scheme", "spiffe://cluster.local/ns/default/sa/sleep",
	"upper-case", "Cluster.Local/ns/Default/sa/Sleep",
	"regex-characters", "cluster.local/ns/a.b/sa/c+d(e|f)[g]$",
	"suffix-regex-characters", "*/sa/c.d+(e|f)[g]$\\d",
	"empty-parts", "cluster.local//ns//sleep",
),
	policyFieldTestCase{"several", []string{"cluster.local/ns/default/sa/sleep", "cluster.local/ns/default/sa/curl"}},
	policyFieldTestCase{
		"several-kinds", []string{"cluster.local/ns/default/sa/sleep", "cluster.local/ns/default/*", "*/sa/curl", "*"},
	},
	policyFieldTestCase{"repeated", []string{"cluster.local/ns/default/sa/sleep", "cluster.local/ns/default/sa/sleep"}},
	policyFieldTestCase{"aliases-twice", []string{"cluster.local/ns/default/sa/sleep", "old-td/ns/default/sa/sleep"}},
)

var requestPrincipalTestValues = append(casesFromNameValuePairs(
	"exact", "issuer.example.com/subject",
	"issuer-is-url", "https://accounts.example.com/subject",
	"issuer-is-url-with-path", "https://accounts.example.com/realm/subject",
	"any", "*",
	"any-subject", "issuer.example.com/*",
	"any-issuer", "*/subject",
	"any-any", "*/*",
	"issuer-suffix", "*.example.com/subject",
	"subject-prefix", "issuer.example.com/sub*",
	"prefix-without-slash", "issuer*",
	"suffix-without-slash", "*subject",
	"no-slash", "issuer",
	"empty-subject", "issuer.example.com/",
	"empty-issuer", "/subject",
	"slash-alone", "/",
	"star-inside", "issuer*.com/sub*ject",
	"both-ends", "*.example.com/sub*",
	"two-stars", "**",
	"upper-case", "Issuer.Example.COM/Subject",
	"regex-characters", "https://a.b/c+(d|e)[f]$",
),
	policyFieldTestCase{"several", []string{"issuer.example.com/a", "issuer.example.com/b"}},
	policyFieldTestCase{"several-kinds", []string{"issuer.example.com/*", "*/b", "*", "issuer.example.com/c"}},
	policyFieldTestCase{"repeated", []string{"issuer.example.com/a", "issuer.example.com/a"}},
)

var namespaceTestValues = append(casesFromNameValuePairs(
	"exact", "default",
	"prefix", "team-*",
	"suffix", "*-prod",
	"any", "*",
	"star-inside", "team-*-prod",
	"both-ends", "*team*",
	"two-stars", "**",
	"upper-case", "Default",
	"with-dots", "a.b",
	"regex-characters", "a|b+(c)[d]$",
	"with-slash", "default/sa/sleep",
),
	policyFieldTestCase{"several", []string{"default", "istio-system"}},
	policyFieldTestCase{"several-kinds", []string{"default", "team-*", "*-prod"}},
	policyFieldTestCase{"repeated", []string{"default", "default"}},
)

var serviceAccountTestValues = append(casesFromNameValuePairs(
	"own-namespace", "sleep",
	"with-namespace", "other/sleep",
	"with-dots", "other.ns/sleep.v1",
	"regex-characters", "other/a+b(c|d)[e]$",
	"upper-case", "Other/Sleep",
),
	policyFieldTestCase{"several", []string{"sleep", "other/sleep", "other/curl"}},
	policyFieldTestCase{"repeated", []string{"sleep", "sleep"}},
)

var trustDomainTestValues = append(casesFromNameValuePairs(
	"exact", "cluster.local",
	"alias", "old-td",
	"wild-alias", "*-td",
	"other", "elsewhere.example.com",
	"prefix", "cluster*",
	"suffix", "*.local",
	"any", "*",
	"upper-case", "Cluster.Local",
	"regex-characters", "a.b+(c|d)[e]$",
	"suffix-regex-characters", "*.b+(c|d)[e]$",
),
	policyFieldTestCase{"several", []string{"cluster.local", "elsewhere.example.com"}},
	policyFieldTestCase{"several-kinds", []string{"cluster.local", "old-td", "east-*", "*-west"}},
	policyFieldTestCase{"repeated", []string{"cluster.local", "cluster.local"}},
)

var hostTestValues = append(stringFieldTestValues("reviews.example.com", "ratings.example.com"), casesFromNameValuePairs(
	"with-port", "reviews.example.com:8080",
	"any-port", "reviews.example.com:*",
	"any-subdomain", "*.example.com",
	"v4", "10.1.2.3:80",
	"v6", "[2001:db8::1]:80",
)...)

var methodTestValues = append(stringFieldTestValues("DELETE", "CUSTOM"), casesFromNameValuePairs("lower-case", "get")...)

var pathTestValues = slices.Concat(stringFieldTestValues("/reviews/1", "/ratings/22"), casesFromNameValuePairs(
	"root", "/",
	"everything-below", "/reviews/*",
	"extension", "*.html",
	"no-slash", "reviews",
	"escaped", "/a%20b%2Fc",
	"query", "/reviews?id=1",
	"fragment", "/reviews#top",
	"empty-segment", "/reviews//1",
	"dots", "/reviews/../ratings",
	"unicode", "/bücher",
	"one-segment", "/reviews/{*}",
	"one-segment-inside", "/reviews/{*}/stars",
	"one-segment-first", "/{*}/stars",
	"two-segments", "/{*}/reviews/{*}",
	"segments", "/reviews/{**}",
	"segments-inside", "/reviews/{**}/stars",
	"segments-alone", "/{**}",
	"one-then-segments", "/{*}/reviews/{**}",
	"template-trailing-slash", "/reviews/{*}/",
	"template-no-slash", "{*}",
	"template-literal-characters", "/a-b._~%20!$&'()+,;:@=/{*}",
), []policyFieldTestCase{
	{"several-templates", []string{"/reviews/{*}", "/ratings/{**}"}},
	{"templates-and-others", []string{"/reviews/{*}", "/ratings/*", "*.html", "/exact"}},
})

// sourceAndOperationFieldsToTest lists the AuthorizationPolicy fields under
// from.source and to.operation for which test policies are generated. The
// policies for each field are written to a separate YAML file.
var sourceAndOperationFieldsToTest = []struct {
	file, about, side, field string
	forms                    []policyFieldTestCase
}{
	{
		"source-principals",
		"The client's identity, written without spiffe://. A trust domain that the mesh knows stands for all of " +
			"its aliases.", "from", "principals", principalTestValues,
	},
	{
		"source-request-principals",
		"The principal of a verified token: ISSUER/SUBJECT, split at the last slash.", "from",
		"requestPrincipals", requestPrincipalTestValues,
	},
	{"source-namespaces", "The namespace in the client's identity.", "from", "namespaces", namespaceTestValues},
	{
		"source-service-accounts", "The client's service account, by default in the policy's namespace. Since 1.25.",
		"from", "serviceAccounts", serviceAccountTestValues,
	},
	{"source-trust-domains", "The client's trust domain. Not in 1.27.", "from", "trustDomains", trustDomainTestValues},
	{"source-ip-blocks", "The source address of the connection.", "from", "ipBlocks", addressTestValues},
	{
		"source-remote-ip-blocks", "The client address from X-Forwarded-For or the PROXY protocol.", "from",
		"remoteIpBlocks", addressTestValues,
	},
	{"operation-hosts", "The host, compared case-insensitively.", "to", "hosts", hostTestValues},
	{"operation-ports", "The destination port.", "to", "ports", portTestValues},
	{"operation-methods", "The request method.", "to", "methods", methodTestValues},
	{
		"operation-paths", "The request path, with wildcards at the ends or with templates.", "to", "paths",
		pathTestValues,
	},
}

// policyRuleConditions lists the AuthorizationPolicy "when" condition keys for
// which test policies are generated. Keys that share an output file are tested
// with the same values.
var policyRuleConditions = []struct {
	file, about string
	keys        []string
	forms       []policyFieldTestCase
}{
	{
		"when-headers", "Header fields. Values are case-sensitive.", []string{"request.headers[x-user]"},
		stringFieldTestValues("alice-smith", "bobby-jones"),
	},
	{
		"when-header-names", "Names of header fields in all spellings, pseudo-headers included.",
		[]string{
			"request.headers[User-Agent]", "request.headers[:path]", "request.headers[:authority]",
			"request.headers[a.b_c~d]", "request.headers[Cookie]",
		}, casesFromNameValuePairs("exact", "one", "any", "*", "prefix", "o*"),
	},
	{
		"when-addresses", "Addresses of the connection, of the client behind proxies, and of the destination.",
		[]string{"source.ip", "remote.ip", "destination.ip"}, addressTestValues,
	},
	{"when-namespace", "The source's namespace.", []string{"source.namespace"}, namespaceTestValues},
	{
		"when-service-account", "The source's service account. Since 1.25.", []string{"source.serviceAccount"},
		serviceAccountTestValues,
	},
	{
		"when-trust-domain", "The source's trust domain. Not in 1.27.", []string{"source.trustDomain"},
		trustDomainTestValues,
	},
	{"when-principal", "The source's identity.", []string{"source.principal"}, principalTestValues},
	{
		"when-request-principal", "The identity in a token.", []string{"request.auth.principal"},
		requestPrincipalTestValues,
	},
	{
		"when-token", "Audience and presenter of a token: a string or a list of them.",
		[]string{"request.auth.audiences", "request.auth.presenter"}, stringFieldTestValues("bookinfo", "shopping"),
	},
	{
		"when-claims", "Claims of a token: a string or a list of them, at any depth.",
		[]string{"request.auth.claims[groups]"}, stringFieldTestValues("editors", "readers"),
	},
	{
		"when-claim-names", "Names of claims.", []string{
			"request.auth.claims[a][b]", "request.auth.claims[a][b][c]", "request.auth.claims[a.b/c-d:e]",
			"request.auth.claims[https://example.com/claim]",
		}, append(casesFromNameValuePairs("exact", "one", "any", "*"), policyFieldTestCase{"several", []string{"one", "t*"}}),
	},
	{"when-port", "The destination's port.", []string{"destination.port"}, portTestValues},
	{
		"when-sni", "The server name that the client asked for in TLS.", []string{"connection.sni"},
		stringFieldTestValues("www.example.com", "web.example.org"),
	},
	{"when-metadata", "What Envoy's filters wrote as metadata: a string, or in brackets a member of a list.", []string{
		"experimental.envoy.filters.network.mysql_proxy[db.table]", "experimental.envoy.filters.http.lua[key]",
	}, append(casesFromNameValuePairs(
		"exact", "update", "prefix", "up*", "suffix", "*date", "any", "*", "star-inside", "up*date",
		"list", "[update]", "list-prefix", "[up*]", "list-suffix", "[*date]", "list-any", "[*]", "list-empty", "[]",
		"open-bracket", "[update", "list-of-list", "[[update]]",
	), policyFieldTestCase{"several", []string{"update", "select"}},
		policyFieldTestCase{"several-lists", []string{"[update]", "[select]"}},
		policyFieldTestCase{"several-kinds", []string{"update", "[select]", "in*", "*"}})},
}

const reviewsServiceTargetRefsYAML = `targetRefs: [{group: "", kind: Service, name: reviews}]`

// policyActions lists the actions that the generated policies cycle through.
// The API versions alternate too.
var policyActions = []string{"ALLOW", "DENY", "AUDIT"}

func (f policyFieldTestCase) toYAML() string {
	var quoted []string
	for _, v := range f.fieldValues {
		// YAML's double-quoted strings support JSON's escapes and those that Go
		// uses for printable characters.
		quoted = append(quoted, fmt.Sprintf("%q", v))
	}
	return "[" + strings.Join(quoted, ", ") + "]"
}

// formatsForFieldAndItsNegation lists the formats for using a field in its
// positive form, its negated form, or both.
var formatsForFieldAndItsNegation = []struct{ name, format string }{
	{"", "%[1]s: %[3]s"},
	{"-not", "%[2]s: %[3]s"},
	{"-both", "%[1]s: %[3]s, %[2]s: %[3]s"},
}

func generatePolicyCorpus() map[string]string {
	out := map[string]string{}
	n := 0
	add := func(b *strings.Builder, name, rule string) {
		api := []string{"v1", "v1beta1"}[n%2]
		fmt.Fprintf(b,
			"---\napiVersion: security.istio.io/%s\nkind: AuthorizationPolicy\nmetadata: {namespace: default, "+
				"name: %s}\nspec:\n  %s\n  action: %s\n  rules: [%s]\n",
			api, name, reviewsServiceTargetRefsYAML, policyActions[n%len(policyActions)], rule)
		n++
	}
	begin := func(about string) *strings.Builder {
		b := &strings.Builder{}
		fmt.Fprintf(b, "# %s\n# Written by TestGeneratedPolicyCorpusIsUpToDate: change its tables, not this file.\n", about)
		return b
	}
	for _, f := range sourceAndOperationFieldsToTest {
		b := begin(f.about)
		not := "not" + strings.ToUpper(f.field[:1]) + f.field[1:]
		inner := map[string]string{"from": "source", "to": "operation"}[f.side]
		for i, form := range f.forms {
			for s, sign := range formatsForFieldAndItsNegation {
				if s == 2 && i%4 != 0 { // "-both" does not depend on the form
					continue
				}
				add(b, f.file+"-"+form.name+sign.name, fmt.Sprintf("{%s: [{%s: {%s}}]}", f.side, inner,
					fmt.Sprintf(sign.format, f.field, not, form.toYAML())))
			}
		}
		out[f.file+".yaml"] = b.String()
	}
	for _, c := range policyRuleConditions {
		b := begin(c.about)
		for k, key := range c.keys {
			for i, form := range c.forms {
				for s, sign := range formatsForFieldAndItsNegation {
					if s == 2 && i%4 != 0 {
						continue
					}
					name := c.file
					if len(c.keys) > 1 {
						name = fmt.Sprintf("%s-%d", c.file, k)
					}
					add(b, name+"-"+form.name+sign.name, fmt.Sprintf("{when: [{key: %q, %s}]}", key,
						fmt.Sprintf(sign.format, "values", "notValues", form.toYAML())))
				}
			}
		}
		out[c.file+".yaml"] = b.String()
	}
	return out
}

// TestGeneratedPolicyCorpusIsUpToDate verifies that the generated corpus files
// are up to date. They are committed, so that people can read them and other
// tests can use them directly.
func TestGeneratedPolicyCorpusIsUpToDate(t *testing.T) {
	for name, text := range generatePolicyCorpus() {
		golden.Check(t, filepath.Join("testdata", "corpus", name), text)
	}
}
