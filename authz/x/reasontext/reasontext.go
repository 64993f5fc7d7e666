// Package words puts what package authz says in Envoy's terms into those of AuthorizationPolicy: the names of its fields, and its
// own notation for patterns ("/admin*" for a prefix).
//
// It is part of the command line's inside, which may change with any release: see docs/reference/compatibility.md.
package reasontext

import (
	"regexp"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
)

// Attribute is the plain name of an attribute.
func AttributeName(name string) string {
	switch name {
	case "header :method":
		return "method"
	case "header :authority", "header host":
		return "host"
	case "header :scheme":
		return "scheme"
	case "filter state " + authz.PeerPrincipal:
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
	if claim, ok := strings.CutPrefix(name, "metadata envoy.filters.http.jwt_authn payload."); ok {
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
	matcherPattern = regexp.MustCompile(`(prefix |suffix |containing |regex |template )?(` + quotedStringExpr +
		`|[^ "]\S*)( in any case)?`)
	listMatcherPattern = regexp.MustCompile(`a list with (` + quotedStringExpr + `|(?:prefix|suffix) ` +
		quotedStringExpr + `|regex "\.\+")`)

	namespacePattern       = regexp.MustCompile(`^(?:\.\*|spiffe://.*)/ns/(.*?)/(?:\.\*|sa/\.\*)$`)
	serviceAccountPattern  = regexp.MustCompile(`^spiffe://\.\+/ns/([^/]*)/\(\.\+/\|\)sa/([^/]*?)\(/\.\+\)\?$`)
	trustDomainPattern     = regexp.MustCompile(`^spiffe://(.*)/\.\*$`)
	principalSuffixPattern = regexp.MustCompile(`^spiffe://\.\*(.*)$`)
)

const spiffePrefix = "spiffe://"

// Wanted puts a pattern, or several with "or", "and" and "not", into the notation of AuthorizationPolicy.
func FormatExpected(name, text string) string {
	text = listMatcherPattern.ReplaceAllString(text, "$1") // a claim may be a string or a list of them: both are wanted in the same words
	text = matcherPattern.ReplaceAllStringFunc(text, func(part string) string {
		m := matcherPattern.FindStringSubmatch(part)
		kind, value := strings.TrimSpace(m[1]), m[2]
		if kind == "template" {
			return strconv.Quote(formatPathTemplate(value))
		}
		plain, err := strconv.Unquote(value)
		if err != nil || !strings.HasPrefix(value, `"`) {
			return part
		}
		if name == "filter state "+authz.PeerPrincipal {
			return formatIdentityPattern(kind, plain)
		}
		return formatPattern(kind, plain)
	})
	return dedupeOperands(dedupeOperands(text, " or "), " and ")
}

// once leaves out repetitions: what was wanted of a claim stands there twice, as a string and as an element of a list.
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

// template writes a path template as policies do: {*} for a segment, {**} for the rest.
func formatPathTemplate(text string) string {
	parts := strings.Split(text, "/")
	for i, p := range parts {
		if p == "*" || p == "**" {
			parts[i] = "{" + p + "}"
		}
	}
	return strings.Join(parts, "/")
}

// identity recognises what istiod makes of principals, namespaces, serviceAccounts and trustDomains.
func formatIdentityPattern(kind, value string) string {
	unescape := func(s string) string { return strings.ReplaceAll(strings.ReplaceAll(s, ".*", "*"), `\`, "") }
	if kind != "regex" {
		rest, ok := strings.CutPrefix(value, spiffePrefix)
		switch domain, end := strings.CutSuffix(rest, "/"); {
		case !ok:
			return formatPattern(kind, value)
		case kind == "prefix" && rest == "":
			return "any identity"
		case kind == "prefix" && end && !strings.Contains(domain, "/"):
			return "trust domain " + strconv.Quote(domain)
		}
		return formatPattern(kind, rest)
	}
	if m := serviceAccountPattern.FindStringSubmatch(value); m != nil {
		return "service account " + strconv.Quote(unescape(m[1])+"/"+unescape(m[2]))
	}
	if m := namespacePattern.FindStringSubmatch(value); m != nil {
		return "namespace " + strconv.Quote(unescape(m[1]))
	}
	if m := trustDomainPattern.FindStringSubmatch(value); m != nil {
		return "trust domain " + strconv.Quote(strings.ReplaceAll(strings.ReplaceAll(m[1], "[^/]*", "*"), `\`, ""))
	}
	if m := principalSuffixPattern.FindStringSubmatch(value); m != nil {
		return strconv.Quote("*" + unescape(m[1]))
	}
	return formatPattern(kind, value)
}

// Got is what there was. The scheme of an identity is left out, as in policies.
func FormatActual(name, text string) string {
	if value, uncertain := strings.CutSuffix(text, " (ambiguous)"); uncertain {
		switch {
		case value == "unknown":
			return UnknownValue
		case strings.Contains(value, " and "):
			return value + " (repeated header; each value is checked)"
		}
		return value + " (ambiguous: it has two interpretations)"
	}
	switch {
	case name == "filter state "+authz.PeerPrincipal && text == "absent":
		return "none (the client has no mTLS identity)"
	case name == "filter state "+authz.PeerPrincipal:
		return strings.Replace(text, `"`+spiffePrefix, `"`, 1)
	case text == "absent", text == "unknown",
		text == `""` && (AttributeName(name) == "host" || AttributeName(name) == "SNI"):
		return "none"
	}
	return text
}

// NotKnown is an attribute that was not given and that every request has. An ALLOW does not match it, a DENY does.
const UnknownValue = "unknown"
