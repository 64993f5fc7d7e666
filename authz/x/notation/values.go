// Package notation holds the wording that the library, the commands and the
// proxy use to explain a decision. It translates Envoy's terms into those of
// AuthorizationPolicy: its field names and its pattern notation, such as
// "/admin*" for a prefix.
//
// The API of this package may change in any release.
package notation

import (
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// ClaimAttributePrefix starts the attribute of a verified JWT's claim.
const ClaimAttributePrefix = "metadata envoy.filters.http.jwt_authn payload."

const principalAttribute = "filter state io.istio.peer_principal"

// AbsentToken is the value that package authz reports for any claim of a
// request without a token.
const AbsentToken = "absent (no token)"

// AttributeName returns the user-facing name of the attribute of an
// authz.Reason, such as "method" for "header :method".
func AttributeName(name string) string {
	switch name {
	case "header :method":
		return "method"
	case "header :authority", "header host":
		return "host"
	case "header :scheme":
		return "scheme"
	case principalAttribute:
		return "source principal"
	case "source address", "direct remote address":
		return "source IP"
	case "remote address":
		return "remote IP"
	case "destination address":
		return "destination IP"
	case "destination port":
		return "port"
	case "server name":
		return "SNI"
	}
	if claim, ok := strings.CutPrefix(name, ClaimAttributePrefix); ok {
		switch claim {
		case "iss":
			return "JWT issuer"
		case "sub":
			return "JWT subject"
		case "aud":
			return "JWT audience"
		case "azp":
			return "JWT presenter"
		}
		return "JWT claim " + claim
	}
	if filter, ok := strings.CutPrefix(name, "metadata "); ok {
		return "metadata of " + filter
	}
	return name
}

const quotedStringExpr = `"(?:[^"\\]|\\.)*"`

var (
	// MatcherPattern captures the kind, the value and the suffix of a matcher.
	MatcherPattern = lazyregexp.New(`(prefix |suffix |containing |regex |template )?(` + quotedStringExpr +
		`|[^ "]\S*)( in any case)?`)
	listMatcherPattern = lazyregexp.New(`a list with (` + quotedStringExpr + `|(?:prefix|suffix) ` +
		quotedStringExpr + `|regex "\.\+")`)

	namespacePattern       = lazyregexp.New(`^(?:\.\*|spiffe://.*)/ns/(.*?)/(?:\.\*|sa/\.\*)$`)
	serviceAccountPattern  = lazyregexp.New(`^spiffe://\.\+/ns/([^/]*)/\(\.\+/\|\)sa/([^/]*?)\(/\.\+\)\?$`)
	trustDomainPattern     = lazyregexp.New(`^spiffe://(.*)/\.\*$`)
	principalSuffixPattern = lazyregexp.New(`^spiffe://\.\*(.*)$`)
)

// FormatExpectedValue rewrites the description of a matcher in the syntax of an
// AuthorizationPolicy. For example, `prefix "/api"` becomes `"/api*"`.
//
// text is the description. It may combine several patterns with "or", "and" and
// "not". name is the request attribute that the matcher tests.
func FormatExpectedValue(name, text string) string {
	// A claim may be a string or a list of strings. Both are described in the
	// same way.
	text = listMatcherPattern().ReplaceAllString(text, "$1")
	text = MatcherPattern().ReplaceAllStringFunc(text, func(part string) string {
		m := MatcherPattern().FindStringSubmatch(part)
		kind, value := strings.TrimSpace(m[1]), m[2]
		if kind == "template" {
			return strconv.Quote(formatPathTemplate(value))
		}
		plain, err := strconv.Unquote(value)
		if err != nil || !strings.HasPrefix(value, `"`) {
			return part
		}
		if name == principalAttribute {
			return formatIdentityPattern(kind, plain)
		}
		return formatPattern(kind, plain)
	})
	return dedupeOperands(dedupeOperands(text, " or "), " and ")
}

// dedupeOperands splits text at the separator joiner, removes duplicate items
// and joins the rest again. For example, "a or a or b" becomes "a or b".
// Duplicates occur because a JWT claim is matched twice, once as a string and
// once as a list element.
func dedupeOperands(text, joiner string) string {
	var out []string
	seen := map[string]bool{}
	for _, part := range strings.Split(text, joiner) {
		if plain := strings.TrimPrefix(part, "not "); !seen[plain] {
			seen[plain] = true
			out = append(out, part)
		}
	}
	return strings.Join(out, joiner)
}

func formatPattern(kind, value string) string {
	switch {
	case kind == "prefix":
		return strconv.Quote(value + "*")
	case kind == "suffix":
		return strconv.Quote("*" + value)
	case kind == "containing":
		return "a value containing " + strconv.Quote(value)
	case kind == "regex" && value == ".+":
		return `"*"`
	case kind == "regex":
		return "the regular expression " + strconv.Quote(value)
	}
	return strconv.Quote(value)
}

// formatPathTemplate converts an Envoy path template to policy notation, with
// {*} for one segment and {**} for the rest of the path.
func formatPathTemplate(text string) string {
	parts := strings.Split(text, "/")
	for i, p := range parts {
		if p == "*" || p == "**" {
			parts[i] = "{" + p + "}"
		}
	}
	return strings.Join(parts, "/")
}

// formatIdentityPattern converts a matcher on the client's SPIFFE ID to a
// readable description, such as `trust domain "example.org"`. It reverses
// istiod's translation of the policy fields principals, namespaces,
// serviceAccounts and trustDomains. kind is the type of matcher, such as
// "prefix" or "regex", and value is its pattern.
func formatIdentityPattern(kind, value string) string {
	unescape := func(s string) string { return strings.ReplaceAll(strings.ReplaceAll(s, ".*", "*"), `\`, "") }
	if kind != "regex" {
		rest, ok := strings.CutPrefix(value, istioname.Scheme)
		domain, end := strings.CutSuffix(rest, "/")
		switch {
		case !ok:
			return formatPattern(kind, value)
		case kind == "prefix" && rest == "":
			return "any identity"
		case kind == "prefix" && end && !strings.Contains(domain, "/"):
			return "trust domain " + strconv.Quote(domain)
		}
		return formatPattern(kind, rest)
	}
	if m := serviceAccountPattern().FindStringSubmatch(value); m != nil {
		return "service account " + strconv.Quote(unescape(m[1])+"/"+unescape(m[2]))
	}
	if m := namespacePattern().FindStringSubmatch(value); m != nil {
		return "namespace " + strconv.Quote(unescape(m[1]))
	}
	if m := trustDomainPattern().FindStringSubmatch(value); m != nil {
		return "trust domain " + strconv.Quote(strings.ReplaceAll(strings.ReplaceAll(m[1], "[^/]*", "*"), `\`, ""))
	}
	if m := principalSuffixPattern().FindStringSubmatch(value); m != nil {
		return strconv.Quote("*" + unescape(m[1]))
	}
	return formatPattern(kind, value)
}

// FormatActualValue formats a request's actual value of the named attribute for
// an explanation. As in policies, identities are shown without the spiffe://
// prefix.
func FormatActualValue(name, text string) string {
	if value, uncertain := strings.CutSuffix(text, " (ambiguous)"); uncertain {
		switch {
		case value == "unknown":
			return UnknownAttributeValueText
		case strings.Contains(value, " and "):
			return value + " (repeated header; each value is checked)"
		}
		return value + " (ambiguous: it has two interpretations)"
	}
	switch {
	case name == principalAttribute && text == "absent":
		return "none (the client has no mTLS identity)"
	case name == principalAttribute:
		return strings.Replace(text, `"`+istioname.Scheme, `"`, 1)
	case text == AbsentToken:
		return "none (" + NoToken + ")"
	case text == "absent", text == "unknown",
		text == `""` && (AttributeName(name) == "host" || AttributeName(name) == "SNI"):
		return "none"
	}
	return text
}

// UnknownAttributeValueText is shown for an attribute that every request has
// but whose value was not provided. An ALLOW rule does not match such a value,
// and a DENY rule does.
const UnknownAttributeValueText = "unknown"
