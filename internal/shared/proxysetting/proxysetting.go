// Package proxysetting parses the two settings that change how the proxy applies
// policies. The proxy and the commands that predict its decisions share it.
package proxysetting

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// These are the names of the environment variables.
const (
	// TrustedGateways lists the identities whose x-forwarded-for header is trusted.
	TrustedGateways = "GOWAYPOINT_TRUSTED_GATEWAYS"
	// KeepEscapedSlashes lists the Services whose backends keep "%2F" inside a segment.
	KeepEscapedSlashes = "GOWAYPOINT_KEEP_ESCAPED_SLASHES"
)

// NoGateway is the value of [TrustedGateways] that trusts no caller.
const NoGateway = "none"

// entries returns the entries of a list, which commas or white space separate.
func entries(text string) []string {
	return strings.FieldsFunc(text, func(c rune) bool { return c == ',' || unicode.IsSpace(c) })
}

// ParseGateways parses the value of [TrustedGateways] into patterns for
// [istioname.MatchesAny]. It returns nil if text has no entries. A pattern keeps the
// scheme "spiffe://", so that the aliases of a trust domain are not expanded in it.
//
// It returns an error for each entry that can match no identity that istiod issues.
// Such an entry stays in the result, so that a mistake does not restore the default.
func ParseGateways(text string) (patterns []string, mistakes []error) {
	all := entries(text)
	if len(all) == 1 && strings.EqualFold(all[0], NoGateway) {
		return []string{NoGateway}, nil
	}
	for _, entry := range all {
		patterns = append(patterns, entry)
		if rule := brokenIdentityRule(istioname.TrimScheme(entry)); rule != "" {
			mistakes = append(mistakes, fmt.Errorf("invalid entry %q: %s", entry, rule))
		}
	}
	return patterns, mistakes
}

// spiffeCharacters matches the characters of a SPIFFE ID without its scheme.
var spiffeCharacters = lazyregexp.New(`^[-A-Za-z0-9._/]*$`)

// brokenIdentityRule returns the rule that pattern breaks, or "" if it is valid.
func brokenIdentityRule(pattern string) string {
	const form = "must be an identity such as cluster.local/ns/NAMESPACE/sa/ACCOUNT"
	literal, hasWildcard := strings.CutSuffix(pattern, "*")
	if !hasWildcard {
		literal, hasWildcard = strings.CutPrefix(pattern, "*")
	}
	switch {
	case strings.EqualFold(pattern, NoGateway):
		return "must be the only entry"
	case strings.Contains(literal, "*"):
		return `must have at most one "*", at its start or end`
	case !spiffeCharacters().MatchString(literal), strings.HasPrefix(pattern, "/"), strings.HasPrefix(pattern, "ns/"):
		return form
	case strings.Contains(literal, "/ns/") && literal != strings.ToLower(literal):
		return "must be in lowercase"
	}
	domain, path, hasPath := strings.Cut(literal, "/")
	_, isComplete := istioname.ParsePrincipal(literal)
	isDomainName := strings.Contains(domain, ".") && strings.ContainsFunc(domain, unicode.IsLetter)
	// Another CA, such as SPIRE, may issue any path.
	mayBeFromOtherCA := isDomainName && path != "" && !strings.HasPrefix(path, "ns/")
	isSuffix := strings.HasPrefix(pattern, "*")
	isPrefix := hasWildcard && (isDomainName || !hasPath || strings.HasPrefix(path, "ns/"))
	if isComplete || mayBeFromOtherCA || isSuffix || isPrefix {
		return ""
	}
	return form
}

// A Service is an entry of [KeepEscapedSlashes]. For a ServiceEntry, Name is one of its
// hosts, because istiod tells a proxy no other name.
type Service struct{ Namespace, Name string }

// String returns s as NAMESPACE/NAME.
func (s Service) String() string { return s.Namespace + "/" + s.Name }

var servicePattern = lazyregexp.New(`^([-a-z0-9]+)/((?:\*\.)?[-a-z0-9]+(?:\.[-a-z0-9]+)*)$`)

// ParseServices parses the value of [KeepEscapedSlashes]. It leaves out the invalid
// entries, and returns an error for each.
func ParseServices(text string) (services []Service, mistakes []error) {
	for _, entry := range entries(text) {
		parts := servicePattern().FindStringSubmatch(strings.ToLower(entry))
		if parts == nil {
			mistakes = append(mistakes, fmt.Errorf("invalid entry %q: must name one Service as NAMESPACE/NAME", entry))
			continue
		}
		if s := (Service{Namespace: parts[1], Name: parts[2]}); !slices.Contains(services, s) {
			services = append(services, s)
		}
	}
	return services, mistakes
}
