package istiod

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite the generated part of the corpus and the expected refusals")

// A fieldValueVariant is one way to write the values of a field. Its name
// becomes part of the generated policy's name.
type fieldValueVariant struct {
	name   string
	values []string
}

// singleValueVariants returns one field value variant for each name and value
// in pairs, which holds alternating names and values.
func singleValueVariants(pairs ...string) []fieldValueVariant {
	var out []fieldValueVariant
	for i := 0; i < len(pairs); i += 2 {
		out = append(out, fieldValueVariant{pairs[i], []string{pairs[i+1]}})
	}
	return out
}

// stringValueVariants returns test values for a policy field that istiod treats
// as a string with an optional wildcard at either end. The values are derived
// from the two sample strings that are passed in.
func stringValueVariants(word, other string) []fieldValueVariant {
	mid := len(word) / 2
	return append(singleValueVariants(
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
		fieldValueVariant{"several", []string{word, other}},
		fieldValueVariant{"several-kinds", []string{word[:mid] + "*", "*" + other[mid:], other, "*"}},
		fieldValueVariant{"repeated", []string{word, word}},
	)
}

var addressValueVariants = append(singleValueVariants(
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
	fieldValueVariant{"several", []string{"10.0.0.0/8", "192.168.1.1", "2001:db8::/32"}},
	fieldValueVariant{"repeated", []string{"10.0.0.0/8", "10.0.0.0/8"}},
)

var portValueVariants = append(singleValueVariants("one", "80", "highest", "65535", "zero", "0",
	"leading-zero", "0080"),
	fieldValueVariant{"several", []string{"80", "8080", "9090"}},
	fieldValueVariant{"repeated", []string{"80", "80"}},
)

var principalValueVariants = append(singleValueVariants(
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
	fieldValueVariant{"several", []string{"cluster.local/ns/default/sa/sleep", "cluster.local/ns/default/sa/curl"}},
	fieldValueVariant{
		"several-kinds", []string{"cluster.local/ns/default/sa/sleep", "cluster.local/ns/default/*", "*/sa/curl", "*"},
	},
	fieldValueVariant{"repeated", []string{"cluster.local/ns/default/sa/sleep", "cluster.local/ns/default/sa/sleep"}},
	fieldValueVariant{"aliases-twice", []string{"cluster.local/ns/default/sa/sleep", "old-td/ns/default/sa/sleep"}},
)

var requestPrincipalVariants = append(singleValueVariants(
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
	fieldValueVariant{"several", []string{"issuer.example.com/a", "issuer.example.com/b"}},
	fieldValueVariant{"several-kinds", []string{"issuer.example.com/*", "*/b", "*", "issuer.example.com/c"}},
	fieldValueVariant{"repeated", []string{"issuer.example.com/a", "issuer.example.com/a"}},
)

var namespaceValueVariants = append(singleValueVariants(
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
	fieldValueVariant{"several", []string{"default", "istio-system"}},
	fieldValueVariant{"several-kinds", []string{"default", "team-*", "*-prod"}},
	fieldValueVariant{"repeated", []string{"default", "default"}},
)

var serviceAccountVariants = append(singleValueVariants(
	"own-namespace", "sleep",
	"with-namespace", "other/sleep",
	"with-dots", "other.ns/sleep.v1",
	"regex-characters", "other/a+b(c|d)[e]$",
	"upper-case", "Other/Sleep",
),
	fieldValueVariant{"several", []string{"sleep", "other/sleep", "other/curl"}},
	fieldValueVariant{"repeated", []string{"sleep", "sleep"}},
)

var trustDomainVariants = append(singleValueVariants(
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
	fieldValueVariant{"several", []string{"cluster.local", "elsewhere.example.com"}},
	fieldValueVariant{"several-kinds", []string{"cluster.local", "old-td", "east-*", "*-west"}},
	fieldValueVariant{"repeated", []string{"cluster.local", "cluster.local"}},
)

var hostValueVariants = append(stringValueVariants("reviews.example.com", "ratings.example.com"), singleValueVariants(
	"with-port", "reviews.example.com:8080",
	"any-port", "reviews.example.com:*",
	"any-subdomain", "*.example.com",
	"v4", "10.1.2.3:80",
	"v6", "[2001:db8::1]:80",
)...)

var methodValueVariants = append(stringValueVariants("DELETE", "CUSTOM"), singleValueVariants("lower-case", "get")...)

var pathValueVariants = slices.Concat(stringValueVariants("/reviews/1", "/ratings/22"), singleValueVariants(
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
), []fieldValueVariant{
	{"several-templates", []string{"/reviews/{*}", "/ratings/{**}"}},
	{"templates-and-others", []string{"/reviews/{*}", "/ratings/*", "*.html", "/exact"}},
})

// policyRuleFields lists the fields of from.source and to.operation. Each has a
// separate corpus file.
var policyRuleFields = []struct {
	file, about, side, field string
	forms                    []fieldValueVariant
}{
	{
		"source-principals",
		"Who asks, by identity, written without spiffe://. A trust domain that the mesh knows stands for all of " +
			"its aliases.", "from", "principals", principalValueVariants,
	},
	{
		"source-request-principals",
		"Who asks, by a token that was verified: issuer, slash, subject; the last slash divides.", "from",
		"requestPrincipals", requestPrincipalVariants,
	},
	{"source-namespaces", "From which namespace, by identity.", "from", "namespaces", namespaceValueVariants},
	{
		"source-service-accounts", "Which service account, of the policy's own namespace if none is named. Since 1.25.",
		"from", "serviceAccounts", serviceAccountVariants,
	},
	{"source-trust-domains", "From which trust domain. Not in 1.27.", "from", "trustDomains", trustDomainVariants},
	{"source-ip-blocks", "From which address, as the connection says.", "from", "ipBlocks", addressValueVariants},
	{
		"source-remote-ip-blocks", "From which address, as X-Forwarded-For or the PROXY protocol says.", "from",
		"remoteIpBlocks", addressValueVariants,
	},
	{"operation-hosts", "To which host, in any case.", "to", "hosts", hostValueVariants},
	{"operation-ports", "To which port.", "to", "ports", portValueVariants},
	{"operation-methods", "With which method.", "to", "methods", methodValueVariants},
	{
		"operation-paths", "To which path, with wildcards at the ends or with templates.", "to", "paths",
		pathValueVariants,
	},
}

// policyRuleConditions lists the AuthorizationPolicy "when" condition keys for
// which test policies are generated. Keys that share an output file are tested
// with the same values.
var policyRuleConditions = []struct {
	file, about string
	keys        []string
	forms       []fieldValueVariant
}{
	{
		"when-headers", "Header fields. The value is compared in its own case.", []string{"request.headers[x-user]"},
		stringValueVariants("alice-smith", "bobby-jones"),
	},
	{
		"when-header-names", "Names of header fields in all spellings, pseudo-headers included.",
		[]string{
			"request.headers[User-Agent]", "request.headers[:path]", "request.headers[:authority]",
			"request.headers[a.b_c~d]", "request.headers[Cookie]",
		}, singleValueVariants("exact", "one", "any", "*", "prefix", "o*"),
	},
	{
		"when-addresses", "Addresses of the connection, of the client behind proxies, and of the destination.",
		[]string{"source.ip", "remote.ip", "destination.ip"}, addressValueVariants,
	},
	{"when-namespace", "The source's namespace.", []string{"source.namespace"}, namespaceValueVariants},
	{
		"when-service-account", "The source's service account. Since 1.25.", []string{"source.serviceAccount"},
		serviceAccountVariants,
	},
	{
		"when-trust-domain", "The source's trust domain. Not in 1.27.", []string{"source.trustDomain"},
		trustDomainVariants,
	},
	{"when-principal", "The source's identity.", []string{"source.principal"}, principalValueVariants},
	{
		"when-request-principal", "The identity in a token.", []string{"request.auth.principal"},
		requestPrincipalVariants,
	},
	{
		"when-token", "Audience and presenter of a token: a string or a list of them.",
		[]string{"request.auth.audiences", "request.auth.presenter"}, stringValueVariants("bookinfo", "shopping"),
	},
	{
		"when-claims", "Claims of a token: a string or a list of them, at any depth.",
		[]string{"request.auth.claims[groups]"}, stringValueVariants("editors", "readers"),
	},
	{
		"when-claim-names", "Names of claims.", []string{
			"request.auth.claims[a][b]", "request.auth.claims[a][b][c]", "request.auth.claims[a.b/c-d:e]",
			"request.auth.claims[https://example.com/claim]",
		}, append(singleValueVariants("exact", "one", "any", "*"), fieldValueVariant{"several", []string{"one", "t*"}}),
	},
	{"when-port", "The destination's port.", []string{"destination.port"}, portValueVariants},
	{
		"when-sni", "The server name that the client asked for in TLS.", []string{"connection.sni"},
		stringValueVariants("www.example.com", "web.example.org"),
	},
	{"when-metadata", "What Envoy's filters wrote as metadata: a string, or in brackets a member of a list.", []string{
		"experimental.envoy.filters.network.mysql_proxy[db.table]", "experimental.envoy.filters.http.lua[key]",
	}, append(singleValueVariants(
		"exact", "update", "prefix", "up*", "suffix", "*date", "any", "*", "star-inside", "up*date",
		"list", "[update]", "list-prefix", "[up*]", "list-suffix", "[*date]", "list-any", "[*]", "list-empty", "[]",
		"open-bracket", "[update", "list-of-list", "[[update]]",
	), fieldValueVariant{"several", []string{"update", "select"}},
		fieldValueVariant{"several-lists", []string{"[update]", "[select]"}},
		fieldValueVariant{"several-kinds", []string{"update", "[select]", "in*", "*"}})},
}

const reviewsTargetRefs = `targetRefs: [{group: "", kind: Service, name: reviews}]`

// policyActions lists the actions that the generated policies cycle through.
// The API versions alternate too.
var policyActions = []string{"ALLOW", "DENY", "AUDIT"}

func (f fieldValueVariant) toYAML() string {
	var quoted []string
	for _, v := range f.values {
		// YAML's double-quoted strings support JSON's escapes and those that Go
		// uses for printable characters.
		quoted = append(quoted, fmt.Sprintf("%q", v))
	}
	return "[" + strings.Join(quoted, ", ") + "]"
}

// fieldNegationFormats lists the formats for using a field in its positive
// form, its negated form, or both.
var fieldNegationFormats = []struct{ name, format string }{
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
			api, name, reviewsTargetRefs, policyActions[n%len(policyActions)], rule)
		n++
	}
	begin := func(about string) *strings.Builder {
		b := &strings.Builder{}
		fmt.Fprintf(b, "# %s\n# Written by TestGenerated: change its tables, not this file.\n", about)
		return b
	}
	for _, f := range policyRuleFields {
		b := begin(f.about)
		not := "not" + strings.ToUpper(f.field[:1]) + f.field[1:]
		inner := map[string]string{"from": "source", "to": "operation"}[f.side]
		for i, form := range f.forms {
			for s, sign := range fieldNegationFormats {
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
				for s, sign := range fieldNegationFormats {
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

// TestGenerated verifies that the generated corpus files are up to date. They
// are committed, so that people can read them and other tests can use them
// directly.
func TestGenerated(t *testing.T) {
	for name, want := range generatePolicyCorpus() {
		file := filepath.Join("testdata", "corpus", name)
		if *update {
			if err := os.WriteFile(file, []byte(want), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		got, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if string(got) != want {
			t.Errorf("%s is not what the tables make: run with -update", file)
		}
	}
}
