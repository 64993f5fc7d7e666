// Package jwtsim predicts a waypoint's JWT filter for a single token whose
// signature is taken on trust. Without keys, the filter itself cannot run, so
// this package chooses the rule that accepts the token. Package jwtrule does
// everything that follows from that rule, as it does for the proxy.
//
// The API of this package may change in any release.
package jwtsim

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A Token holds the claims of a JWT that the user provided. Its signature has
// not been verified.
type Token struct {
	Claims       map[string]any
	IsEncodedJWT bool  // given as a JWT, not as JSON claims
	DecodeErr    error // set if the JWT cannot be decoded
}

// ReadToken parses text, which is either JSON claims, an encoded JWT, or the
// name of a file that contains one of these.
func ReadToken(text string) (*Token, error) {
	text = strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(text), "\ufeff"))
	// The token may have been copied with its header name or with quotes.
	bare := strings.Trim(text[len(bearerPrefixPattern.FindString(text)):], `"' `)
	if bearerPrefixPattern.MatchString(text) || looksLikeToken(bare) {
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
		return &Token{Claims: claims, IsEncodedJWT: true, DecodeErr: err}, nil
	}
	data, err := os.ReadFile(text)
	if err != nil {
		return nil, fmt.Errorf("--jwt: expected JSON claims, a JWT or a readable file: %w", err)
	}
	if data, err = manifest.DecodeText(data); err != nil {
		return nil, fmt.Errorf("--jwt: %s: %w", text, err)
	}
	content := strings.TrimSpace(string(data))
	plain := strings.Trim(content[len(bearerPrefixPattern.FindString(content)):], `"' `)
	if !strings.HasPrefix(plain, "{") && !looksLikeToken(plain) {
		return nil, fmt.Errorf("--jwt: %s does not contain JSON claims or a JWT", text)
	}
	return ReadToken(content)
}

// bearerPrefixPattern matches the "Authorization: Bearer " prefix that users
// often copy together with a token.
var bearerPrefixPattern = regexp.MustCompile(`(?i)^["']?(?:authorization:\s*)?bearer\s+`)

// looksLikeToken reports whether s has the form of an encoded JWT, with three
// dot-separated parts. A file name is unlikely to have that form.
func looksLikeToken(s string) bool {
	return strings.Count(s, ".") == 2 && strings.HasPrefix(s, "eyJ") && !strings.ContainsAny(s, "/\\ ")
}

func decodeToken(s string) (map[string]any, error) {
	if len(s) > jwtrule.MaxTokenBytes {
		return nil, fmt.Errorf("it is larger than %d KiB", jwtrule.MaxTokenBytes>>10)
	}
	parts := strings.Split(s, ".")
	for i, name := range []string{"header", "payload"} {
		raw, ok := jwtrule.DecodeSegment(parts[i])
		if !ok {
			return nil, fmt.Errorf("its %s is not valid base64url", name)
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

// DecodeJSONObject decodes text, which must consist of exactly one JSON object.
func DecodeJSONObject(text string) (map[string]any, error) {
	d := json.NewDecoder(bytes.NewReader([]byte(text)))
	var out map[string]any
	if d.Decode(&out) != nil {
		return nil, errors.New(`expected a JSON object, such as {"sub": "alice"}`)
	}
	if _, err := d.Token(); err != io.EOF || out == nil {
		return nil, errors.New("expected exactly one JSON object")
	}
	return out, nil
}

// Authenticate validates a request's only token as the waypoint's JWT filter
// would, except for the signature. If the token is accepted, it returns the
// claims as policies see them and status 0. Otherwise it returns the HTTP
// status and the reason with which the request is rejected before any policy is
// evaluated.
func Authenticate(t *Token, rules []JWTRuleSettings, now time.Time) (claims map[string]any, status int, reason string) {
	if t.DecodeErr != nil {
		return nil, 401, "the token cannot be decoded: " + t.DecodeErr.Error()
	}
	if status, reason = Rejection(t.Claims, rules, now); status != 0 {
		return nil, status, reason
	}
	return SplitClaims(t.Claims, rules), 0, ""
}

// Rejection returns the status and the reason of [Authenticate] for a token with
// the given claims.
func Rejection(claims map[string]any, rules []JWTRuleSettings, now time.Time) (status int, reason string) {
	parties := partiesOf(claims)
	if len(rules) > 0 {
		rule, known := RuleFor(rules, claims)
		if !known {
			return 401,
				fmt.Sprintf("no RequestAuthentication accepts the token's issuer %s; accepted issuers are %s",
					FormatClaim(claims["iss"]), formatIssuers(rules))
		}
		if !rule.accepts(parties) {
			return 403, fmt.Sprintf("the token's audience %s is not accepted by %s (accepted audiences: %s)",
				FormatClaim(claims["aud"]), rule.DisplayName, strings.Join(rule.Audiences, ", "))
		}
	}
	seconds := uint64(now.Unix())
	when, ok := claims["exp"].(float64)
	if ok && jwtrule.Expired(uint64(max(when, 0)), seconds, jwtrule.DefaultClockSkew) {
		return 401, "the token expired at " + unixTime(when).UTC().Format(time.RFC3339)
	}
	if when, ok := claims["nbf"].(float64); ok &&
		jwtrule.Premature(uint64(max(when, 0)), seconds, jwtrule.DefaultClockSkew) {
		return 401, "the token is not valid before " + unixTime(when).UTC().Format(time.RFC3339)
	}
	if r := UnmetRule(rules, parties); r != nil {
		return 401, fmt.Sprintf("%s requires %s, but the request's token is from issuer %s", r.DisplayName,
			r.describeToken(), FormatClaim(claims["iss"]))
	}
	return 0, ""
}

// MissingTokenReason returns the reason why q, a request without a token, is
// rejected with status 401. It returns "" if the request may proceed. The JWT
// filter always admits CORS preflight requests, which never carry a token.
func MissingTokenReason(q *query.Query, rules []JWTRuleSettings) string {
	if q.IsTCPConnection || IsCORSPreflight(q) {
		return ""
	}
	return RequiredTokenReason(rules)
}

// RequiredTokenReason is like [MissingTokenReason] for any request that the filter checks.
func RequiredTokenReason(rules []JWTRuleSettings) string {
	i := slices.IndexFunc(rules, func(r JWTRuleSettings) bool { return r.TokenRequired })
	if i < 0 {
		return ""
	}
	return fmt.Sprintf("the request has no token, but %s requires %s", rules[i].DisplayName, rules[i].describeToken())
}

// IsCORSPreflight reports whether q is a browser's CORS preflight request. The JWT
// filter passes such a request without reading its token.
func IsCORSPreflight(q *query.Query) bool { return jwtrule.IsPreflight(request{q}) }

func unixTime(s float64) time.Time { return time.Unix(int64(s), 0) }

// FormatClaim formats the claim value v for use in a message.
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

// A JWTRuleSettings holds the settings of a RequestAuthentication's JWT rule,
// other than its keys.
type JWTRuleSettings struct {
	DisplayName          string // names the rule in messages
	Issuer               string
	Audiences            []string
	SpaceDelimitedClaims []string
	ForwardsToken        bool
	TokenRequired        bool
	Output               jwtrule.Output
	tokenLocations       []jwtrule.Location
	missesToken          bool // the token is not in tokenLocations
}

func (r *JWTRuleSettings) accepts(p jwtrule.Parties) bool {
	return (r.Issuer == "" || r.Issuer == p.Issuer) && jwtrule.Audiences(r.Audiences).Accept(p.Audiences)
}

func partiesOf(claims map[string]any) jwtrule.Parties {
	return jwtrule.PartiesOf(claims["iss"], claims["aud"])
}

// describeToken describes the token that r requires, for use in a message.
func (r *JWTRuleSettings) describeToken() string {
	if r.Issuer == "" {
		return "a token"
	}
	return fmt.Sprintf("a token from issuer %q", r.Issuer)
}

// Restrict returns the rules for a token that only readers find. The other
// rules accept no token, but may still require one.
func Restrict(rules, readers []JWTRuleSettings) []JWTRuleSettings {
	out := slices.Clone(readers)
	for _, r := range rules {
		if r.TokenRequired && !slices.ContainsFunc(readers,
			func(o JWTRuleSettings) bool { return o.DisplayName == r.DisplayName }) {
			r.missesToken = true
			out = append(out, r)
		}
	}
	return out
}

// JWTRulesForTarget returns the JWT rules of the RequestAuthentications that
// apply to target.
func JWTRulesForTarget(set *manifest.Set, target *manifest.Target) []JWTRuleSettings {
	var out []JWTRuleSettings
	for _, a := range set.AuthenticationsFor(target) {
		for j, r := range a.Spec.GetJwtRules() {
			out = append(out, JWTRuleSettings{
				DisplayName:          fmt.Sprintf("RequestAuthentication %s/%s jwtRules[%d]", a.Namespace, a.Name, j),
				Issuer:               r.GetIssuer(),
				Audiences:            r.GetAudiences(),
				SpaceDelimitedClaims: r.GetSpaceDelimitedClaims(),
				ForwardsToken:        r.GetForwardOriginalToken(),
				Output:               outputOf(r),
				TokenRequired:        r.GetPresence() == securityv1beta1.JWTRule_REQUIRED,
				tokenLocations:       tokenLocationsOf(r),
			})
		}
	}
	return out
}

// VerifiesTokens reports whether a proxy should be assumed to verify JWTs. It
// returns true if the proxy has any JWT rules, or if set may lack the mesh's
// RequestAuthentications.
func VerifiesTokens(set *manifest.Set, rules []JWTRuleSettings) bool {
	return len(rules) > 0 || (len(set.Authentications) == 0 && !set.HasAllAuthentications)
}

// RuleFor returns the rule that handles a token with claims. It prefers one that
// accepts the token's audience, and then one that names its issuer over one
// without an issuer. It returns false if no rule accepts the issuer.
func RuleFor(rules []JWTRuleSettings, claims map[string]any) (JWTRuleSettings, bool) {
	p := partiesOf(claims)
	if rule := AcceptingRule(rules, p); rule != nil {
		return *rule, true
	}
	for _, r := range rules {
		if r.Issuer == p.Issuer || r.Issuer == "" {
			return r, true
		}
	}
	return JWTRuleSettings{}, false
}

// AcceptingRule is like [RuleFor], but returns nil unless the rule also accepts the
// token's audience.
func AcceptingRule(rules []JWTRuleSettings, p jwtrule.Parties) (rule *JWTRuleSettings) {
	for i := range rules {
		if r := &rules[i]; r.accepts(p) {
			if r.Issuer == p.Issuer {
				return r
			}
			rule = cmp.Or(rule, r)
		}
	}
	return rule
}

// UnmetRule returns a rule that requires another token than that of p, or nil.
func UnmetRule(rules []JWTRuleSettings, p jwtrule.Parties) *JWTRuleSettings {
	for i := range rules {
		if r := &rules[i]; r.TokenRequired && (r.missesToken || !r.accepts(p)) {
			return r
		}
	}
	return nil
}

// Key returns a string that is equal for rules that treat all tokens alike,
// apart from their signatures.
func (r *JWTRuleSettings) Key() string {
	output := []any{r.Output.PayloadHeader(), r.Output.ClaimHeaders()}
	return fmt.Sprintf("%q", []any{r.Issuer, r.Audiences, r.SpaceDelimitedClaims, r.tokenLocations, output}) +
		fmt.Sprint(r.TokenRequired, r.ForwardsToken)
}

func formatIssuers(rules []JWTRuleSettings) string {
	var out []string
	for _, r := range rules {
		out = append(out, fmt.Sprintf("%q", r.Issuer))
	}
	return strings.Join(out, ", ")
}

// SplitClaims returns a copy of claims as policies see them, with the
// space-delimited claims split into lists. istiod configures Envoy to split
// scope, permission, and the claims that the issuer's rule lists.
func SplitClaims(claims map[string]any, rules []JWTRuleSettings) map[string]any {
	rule, _ := RuleFor(rules, claims)
	out := map[string]any{}
	maps.Copy(out, claims)
	for _, name := range append(jwtrule.DefaultSpaceDelimitedClaims(), rule.SpaceDelimitedClaims...) {
		text, _ := claims[name].(string)
		var list []any
		for _, word := range jwtrule.Words(text) {
			list = append(list, word)
		}
		if list != nil {
			out[name] = list
		}
	}
	return out
}

// SimulateJWTFilter predicts how the proxy's JWT filter handles the request q.
// The field q.Claims holds the claims of the request's token, or nil if there
// is no token. Unless verifies is true, the proxy ignores tokens.
//
// If the filter rejects the request, SimulateJWTFilter returns the reason.
// Otherwise it returns "", and sets q.Claims to nil if the filter does not
// verify the token.
func SimulateJWTFilter(q *query.Query, rules []JWTRuleSettings, verifies bool) string {
	switch {
	case q.Claims == nil:
		return MissingTokenReason(q, rules)
	case !verifies || IsCORSPreflight(q):
		q.Claims = nil
		return ""
	}
	_, _, reason := Authenticate(&Token{Claims: q.Claims}, rules, time.Now())
	return reason
}
