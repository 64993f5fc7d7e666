// Package jwtrule holds the rules of Envoy's JWT filter that do not involve
// keys: where a token is read from, which audiences and times are accepted, and
// how claims reach headers and policies. The proxy, the policy library and the
// offline tools share them. Package jwtverify has the rest of the filter.
//
// The API of this package may change in any release.
package jwtrule

import (
	"slices"
	"strings"
)

// A Kind is the part of a request that holds a token.
type Kind uint8

// The kinds of location, in the order in which Envoy searches them.
const (
	Header Kind = iota
	Param
	Cookie
)

// A Location is a header, query parameter or cookie that may hold a token.
type Location struct {
	Kind Kind
	Name string
	// Prefix precedes the token in a header.
	Prefix string
}

// String describes l for a message, such as "the header authorization".
func (l Location) String() string {
	return "the " + [...]string{"header", "query parameter", "cookie"}[l.Kind] + " " + l.Name
}

// CutPrefix returns the token in the value of the header l. As in Envoy, the
// prefix may appear anywhere in the value, and characters that cannot start a
// token are skipped after it. It returns false if the prefix is missing.
func (l Location) CutPrefix(value string) (token string, ok bool) {
	if l.Prefix == "" {
		return value, true
	}
	_, token, ok = strings.Cut(value, l.Prefix)
	return strings.TrimLeftFunc(token, isOutsideToken), ok
}

// isOutsideToken reports whether r is neither a base64url digit nor a dot.
func isOutsideToken(r rune) bool {
	return !strings.ContainsRune("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.", r)
}

// Locations returns the locations of a rule that lists the given headers, query
// parameters and cookies. A rule that lists none has the default locations.
func Locations(headers []Location, params, cookies []string) []Location {
	var all []Location
	for _, h := range headers {
		all = append(all, Location{Header, strings.ToLower(h.Name), h.Prefix})
	}
	for _, name := range params {
		all = append(all, Location{Kind: Param, Name: name})
	}
	for _, name := range cookies {
		all = append(all, Location{Kind: Cookie, Name: name})
	}
	if all == nil {
		return []Location{{Header, "authorization", "Bearer "}, {Kind: Param, Name: "access_token"}}
	}
	return all
}

// Audiences lists the audiences that a rule accepts. An empty list accepts any
// token.
type Audiences []string

// Accept reports whether a token with the given audiences is accepted. Like
// Envoy, it ignores an http or https scheme and a trailing slash.
func (a Audiences) Accept(audiences []string) bool {
	for _, want := range a {
		for _, got := range audiences {
			if normalize(want) == normalize(got) {
				return true
			}
		}
	}
	return len(a) == 0
}

// Spellings returns the audiences that [Audiences.Accept] takes for those in a,
// starting with a itself.
func (a Audiences) Spellings() []string {
	all := slices.Clone(a)
	for _, audience := range a {
		for _, scheme := range []string{"", "http://", "https://"} {
			all = append(all, scheme+normalize(audience), scheme+normalize(audience)+"/")
		}
	}
	return all
}

func normalize(audience string) string {
	rest, ok := strings.CutPrefix(audience, "http://")
	if !ok {
		rest = strings.TrimPrefix(audience, "https://")
	}
	return strings.TrimSuffix(rest, "/")
}

// DefaultClockSkew is Envoy's tolerance for the exp and nbf claims, in seconds.
const DefaultClockSkew = 60

// Expired reports whether a token's exp claim has passed. All values are in
// seconds.
func Expired(exp, now, skew uint64) bool { return now > exp && now-exp > skew }

// Premature reports whether a token's nbf claim lies in the future. All values
// are in seconds.
func Premature(nbf, now, skew uint64) bool { return nbf > now && nbf-now > skew }
