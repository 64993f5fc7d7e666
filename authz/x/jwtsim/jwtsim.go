// Package token does what a waypoint's JWT filter does with a token, save for the signature: which of the mesh's RequestAuthentications it
// satisfies, and what policies see of its claims.
//
// It is not stable: everything under authz/x may change from one release to the next.
//
// It is part of the command line's inside, which may change with any release: see docs/reference/compatibility.md.
package jwtsim

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// Token is a JSON web token as it was given: its claims, of which the signature was not verified.
type Token struct {
	Claims    map[string]any
	IsEncoded bool  // it came as a token, not as claims
	DecodeErr error // it cannot be decoded
}

// Read takes claims as JSON, a token, or the name of a file with either.
func Read(text string) (*Token, error) {
	text = strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(text), "\ufeff"))
	if bare := strings.Trim(text[len(bearerPrefixPattern.FindString(text)):],
		`"' `); bearerPrefixPattern.MatchString(text) || looksLikeToken(bare) { // copied with its header, or out of JSON
		text = bare
	}
	switch {
	case strings.HasPrefix(text, "{"):
		claims, err := DecodeJSONObject(text)
		if err != nil {
			return nil, fmt.Errorf("--jwt: invalid claims: %w", err)
		}
		return &Token{Claims: claims}, nil
	case looksLikeToken(text):
		claims, err := decodeToken(text)
		return &Token{Claims: claims, IsEncoded: true, DecodeErr: err}, nil
	}
	data, err := os.ReadFile(text)
	if err != nil {
		return nil, fmt.Errorf("--jwt: expected JSON claims, a JWT or a readable file: %w", err)
	}
	if data, err = manifest.DecodeText(data); err != nil {
		return nil, fmt.Errorf("--jwt: %s: %w", text, err)
	}
	content := strings.TrimSpace(string(data))
	if plain := strings.Trim(content[len(bearerPrefixPattern.FindString(content)):],
		`"' `); !strings.HasPrefix(plain, "{") && !looksLikeToken(plain) {
		return nil, fmt.Errorf("--jwt: %s does not contain JSON claims or a JWT", text)
	}
	return Read(content)
}

// header is what is often copied with a token: Authorization: Bearer ….
var bearerPrefixPattern = regexp.MustCompile(`(?i)^["']?(?:authorization:\s*)?bearer\s+`)

// looksLikeToken wants three parts of base64url; a file's name hardly has that form.
func looksLikeToken(s string) bool {
	return strings.Count(s, ".") == 2 && strings.HasPrefix(s, "eyJ") && !strings.ContainsAny(s, "/\\ ")
}

func decodeToken(s string) (map[string]any, error) {
	parts := strings.Split(s, ".")
	for i, name := range []string{"header", "payload"} {
		raw, err := base64.RawURLEncoding.DecodeString(parts[i])
		if err != nil {
			return nil, fmt.Errorf("its %s is not valid base64url: %w", name, err)
		}
		object, err := DecodeJSONObject(string(raw))
		if err != nil {
			return nil, fmt.Errorf("its %s is not valid JSON: %w", name, err)
		}
		if name == "payload" {
			return object, nil
		}
	}
	return nil, errors.New("no payload")
}

// Object decodes one JSON object and nothing after it.
func DecodeJSONObject(text string) (map[string]any, error) {
	d := json.NewDecoder(bytes.NewReader([]byte(text)))
	var out map[string]any
	if err := d.Decode(&out); err != nil {
		return nil, err
	}
	if _, err := d.Token(); err != io.EOF || out == nil {
		return nil, errors.New("expected exactly one JSON object")
	}
	return out, nil
}

// skew is how far a token's times may be off: Envoy's jwt_authn default.
const maxClockSkew = time.Minute

// Authenticate does what the waypoint's JWT filter does with the only token of a request, save for the signature. Status is the answer's
// when the token is refused, which it is before any policy is asked; 0 when it goes on. Claims are as policies see them.
func Authenticate(t *Token, rules []Rule, now time.Time) (claims map[string]any, status int, reason string) {
	if t.DecodeErr != nil {
		return nil, 401, "the token cannot be decoded: " + t.DecodeErr.Error()
	}
	claims = t.Claims
	if len(rules) > 0 {
		rule, known := RuleForIssuer(rules, claims["iss"])
		if !known {
			return nil, 401,
				fmt.Sprintf("no RequestAuthentication accepts the token's issuer %s; accepted issuers are %s",
					FormatClaim(claims["iss"]), formatIssuers(rules))
		}
		if !rule.acceptsAudience(claims["aud"]) {
			return nil, 403, fmt.Sprintf("the token's audience %s is not accepted by %s (accepted audiences: %s)",
				FormatClaim(claims["aud"]), rule.Origin, strings.Join(rule.Audiences, ", "))
		}
	}
	if when, ok := claims["exp"].(float64); ok && now.After(unixTime(when).Add(maxClockSkew)) {
		return nil, 401, "the token expired at " + unixTime(when).UTC().Format(time.RFC3339)
	}
	if when, ok := claims["nbf"].(float64); ok && now.Before(unixTime(when).Add(-maxClockSkew)) {
		return nil, 401, "the token is not valid before " + unixTime(when).UTC().Format(time.RFC3339)
	}
	for i := range rules {
		if r := &rules[i]; r.Required && !r.isSatisfiedBy(claims) {
			return nil, 401, fmt.Sprintf("%s requires %s, but the request's token is from issuer %s", r.Origin,
				r.describeToken(), FormatClaim(claims["iss"]))
		}
	}
	return splitSpaceDelimitedClaims(claims, rules), 0, ""
}

// Missing tells why a request without a token is refused, with 401; "" when it goes on. The JWT filter lets a browser's
// preflight request pass, which never has a token.
func MissingTokenReason(q *query.Query, rules []Rule) string {
	i := slices.IndexFunc(rules, func(r Rule) bool { return r.Required })
	if i < 0 || q.TCP || isCORSPreflight(q) {
		return ""
	}
	return fmt.Sprintf("the request has no token, but %s requires %s", rules[i].Origin, rules[i].describeToken())
}

// isPreflight knows a browser's question whether it may send a request from another origin (CORS).
func isCORSPreflight(q *query.Query) bool {
	has := func(name string) bool {
		return slices.ContainsFunc(q.Headers, func(h query.Header) bool {
			return strings.EqualFold(h.Name, name) && h.Value != ""
		})
	}
	return q.Method == "OPTIONS" && has("origin") && has("access-control-request-method")
}

func unixTime(s float64) time.Time { return time.Unix(int64(s), 0) }

// Show writes a claim for a message.
func FormatClaim(v any) string {
	if v == nil {
		return "(none)"
	}
	b, err := json.Marshal(v)
	if err != nil {
		return fmt.Sprint(v)
	}
	return string(b)
}

// Rule is what of a RequestAuthentication's rule matters without its keys.
type Rule struct {
	Origin               string // for messages
	Issuer               string
	Audiences            []string
	SpaceDelimitedClaims []string        // claims that are lists with spaces between
	CopiesClaimToHeader  bool            // a claim is copied to a header
	Required             bool            // a request without its token is refused
	locations            []tokenLocation // where the token is looked for
}

func (r *Rule) isSatisfiedBy(claims map[string]any) bool {
	return (r.Issuer == "" || r.Issuer == claims["iss"]) && r.acceptsAudience(claims["aud"])
}

// wanted describes the rule's token.
func (r *Rule) describeToken() string {
	if r.Issuer == "" {
		return "a token"
	}
	return fmt.Sprintf("a token from issuer %q", r.Issuer)
}

// RulesFor are those of the RequestAuthentications that apply to the target.
func RulesFor(set *manifest.Set, target *manifest.Target) []Rule {
	var out []Rule
	for _, a := range set.AuthenticationsFor(target) {
		for j, r := range a.Spec.GetJwtRules() {
			out = append(out, Rule{
				Origin: fmt.Sprintf("RequestAuthentication %s/%s jwtRules[%d]", a.Namespace, a.Name, j),
				Issuer: r.GetIssuer(), Audiences: r.GetAudiences(), SpaceDelimitedClaims: r.GetSpaceDelimitedClaims(),
				CopiesClaimToHeader: len(r.GetOutputClaimToHeaders()) > 0,
				Required:            r.GetPresence() == securityv1beta1.JWTRule_REQUIRED,
				locations:           locationsOf(r),
			})
		}
	}
	return out
}

// Reads tells whether the waypoint of a target with these rules looks at tokens. An input without any RequestAuthentication does not say.
func VerifiesTokens(set *manifest.Set, rules []Rule) bool {
	return len(rules) > 0 || len(set.Authentications) == 0
}

// Find gives the rule for an issuer's tokens: one without an issuer takes those that no other names.
func RuleForIssuer(rules []Rule, issuer any) (Rule, bool) {
	i := slices.IndexFunc(rules, func(r Rule) bool { return r.Issuer == issuer })
	if i < 0 {
		i = slices.IndexFunc(rules, func(r Rule) bool { return r.Issuer == "" })
	}
	if i < 0 {
		return Rule{}, false
	}
	return rules[i], true
}

func formatIssuers(rules []Rule) string {
	var out []string
	for _, r := range rules {
		out = append(out, fmt.Sprintf("%q", r.Issuer))
	}
	return strings.Join(out, ", ")
}

// accepts compares audiences as Envoy does: without a scheme and a final slash.
func (r *Rule) acceptsAudience(aud any) bool {
	if len(r.Audiences) == 0 {
		return true
	}
	list, ok := aud.([]any)
	if !ok {
		list = []any{aud}
	}
	return slices.ContainsFunc(list, func(one any) bool {
		text, ok := one.(string)
		return ok && slices.ContainsFunc(r.Audiences, func(want string) bool {
			return normalizeAudience(want) == normalizeAudience(text)
		})
	})
}

func normalizeAudience(s string) string {
	for _, scheme := range []string{"http://", "https://"} {
		s = strings.TrimPrefix(s, scheme)
	}
	return strings.TrimSuffix(s, "/")
}

// spaceDelimited makes lists of the claims that istiod has Envoy read so: scope, permission, and what a rule names.
func splitSpaceDelimitedClaims(claims map[string]any, rules []Rule) map[string]any {
	names := []string{"scope", "permission"}
	if rule, ok := RuleForIssuer(rules, claims["iss"]); ok {
		names = append(names, rule.SpaceDelimitedClaims...)
	}
	out := map[string]any{}
	for name, value := range claims {
		if text, ok := value.(string); ok && slices.Contains(names, name) {
			list := []any{}
			for _, one := range strings.Fields(text) {
				list = append(list, one)
			}
			value = list
		}
		out[name] = value
	}
	return out
}

// Admit does the JWT filter's part for a request whose token is its claims: it says why the request is refused, "" if it goes on, and leaves in the query
// what policies see of the claims.
func ApplyFilter(q *query.Query, set *manifest.Set, rules []Rule) string {
	switch {
	case q.Claims == nil:
		return MissingTokenReason(q, rules)
	case !VerifiesTokens(set, rules):
		q.Claims = nil
		return ""
	}
	claims, status, reason := Authenticate(&Token{Claims: q.Claims}, rules, time.Now())
	if status == 0 {
		q.Claims = claims
	}
	return reason
}
