package conformance

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"hash"
	"net/http"
	"slices"
	"strings"
	"time"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// gowaypoint's dump hides a key set with which its reader could sign tokens, and shows only
// the number of keys. If that is the intended one, the port is still not checked until the
// proxy accepts a token for each intended key. The proxy can then have no other.

// A hiddenKeySet is the intended inline key set of a JWT rule, whose keys the dump hides.
type hiddenKeySet struct {
	issuer, audience, jwks string
	location               jwtrule.Location // the first in which the rule looks for a token
}

func newHiddenKeySet(rule *securityv1beta1.JWTRule) hiddenKeySet {
	var headers []jwtrule.Location
	for _, h := range rule.GetFromHeaders() {
		headers = append(headers, jwtrule.Location{Name: h.GetName(), Prefix: h.GetPrefix()})
	}
	s := hiddenKeySet{
		issuer:   rule.GetIssuer(),
		jwks:     rule.GetJwks(),
		location: jwtrule.Locations(headers, rule.GetFromParams(), rule.GetFromCookies())[0],
	}
	if audiences := rule.GetAudiences(); len(audiences) > 0 {
		s.audience = audiences[0]
	}
	return s
}

// doubtHiddenKeys turns r into a result that was not checked, if nothing but hidden keys
// stands against its proof. Otherwise, no token can settle it.
func (r *RuleResult) doubtHiddenKeys() {
	if r.Status != RulesProved || r.hiddenKeys == nil {
		r.hiddenKeys = nil
		return
	}
	reason := fmt.Sprintf("the dump hides the secret of the issuer %q", r.hiddenKeys[0].issuer)
	if slices.ContainsFunc(r.hiddenKeys, func(s hiddenKeySet) bool { return s.secrets() == nil }) {
		r.doubt(reason + ", whose key set also has other keys than HMAC secrets")
		r.hiddenKeys = nil
		return
	}
	r.doubt(reason + "; to test it with a signed token, permit a request to a Service with a policy, as with --path")
}

// A secretKey is a symmetric JSON Web Key.
type secretKey struct {
	Type      string `json:"kty"`
	ID        string `json:"kid"`
	Algorithm string `json:"alg"`
	Secret    string `json:"k"`
}

// secrets returns the keys of s, or nil unless they are all symmetric.
func (s hiddenKeySet) secrets() []secretKey {
	var set struct{ Keys []secretKey }
	err := json.Unmarshal([]byte(s.jwks), &set)
	if err != nil || slices.ContainsFunc(set.Keys, func(k secretKey) bool { return k.Type != "oct" }) {
		return nil
	}
	return set.Keys
}

// tokenLifetime leaves room for clocks that differ.
const tokenLifetime = 5 * time.Minute

// sign returns a token for s without further claims. go-jose would reject a short secret,
// which a proxy accepts.
func (s hiddenKeySet) sign(key secretKey, secret []byte) string {
	algorithm := cmp.Or(key.Algorithm, "HS256")
	header := map[string]any{"alg": algorithm, "typ": "JWT"}
	if key.ID != "" {
		header["kid"] = key.ID
	}
	claims := map[string]any{"iss": s.issuer, "sub": "conformance.invalid", "exp": time.Now().Add(tokenLifetime).Unix()}
	if s.audience != "" {
		claims["aud"] = s.audience
	}
	signed := jwtrule.EncodePayload(header) + "." + jwtrule.EncodePayload(claims)

	var newHash func() hash.Hash
	switch algorithm {
	case "HS384":
		newHash = sha512.New384
	case "HS512":
		newHash = sha512.New
	default:
		newHash = sha256.New
	}
	mac := hmac.New(newHash, secret)
	mac.Write([]byte(signed))
	return signed + "." + base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
}

// withToken returns r with token in the location of s.
func (s hiddenKeySet) withToken(r Request, token string) Request {
	q := &r.Query
	q.Headers = nil
	switch s.location.Kind {
	case jwtrule.Header:
		q.Headers = []query.Header{{Name: s.location.Name, Value: s.location.Prefix + token}}
	case jwtrule.Cookie:
		q.Headers = []query.Header{{Name: "cookie", Value: s.location.Name + "=" + token}}
	case jwtrule.Param:
		path, _, _ := strings.Cut(q.Path, "?")
		q.Path = path + "?" + s.location.Name + "=" + token
	}
	return r
}

// A ReplicaRunner sends the requests of a plan to the replica with the given name in
// [RuleResult.Replicas]. It returns an error if it cannot reach that replica.
type ReplicaRunner func(ctx context.Context, replica string, p *TestRequestPlan) ([]Result, error)

// VerifyHiddenKeys proves the ports in rules that lack only the comparison of hidden keys,
// if each of their replicas accepts the intended ones. It repeats a request that already has
// a result in sent, so it sends nothing that the user has not permitted.
func VerifyHiddenKeys(ctx context.Context, rules []RuleResult, sent []Result, run ReplicaRunner) {
	for i := range rules {
		r := &rules[i]
		isTemplate := func(s Result) bool {
			isForPort := s.Service == r.Service && s.ServiceAddr.Port() == r.Port
			isPlain := s.Query.Method == http.MethodGet && s.Feature == "" && !s.harmsIfAllowed
			return isForPort && isPlain && s.HTTPStatus != 0 && s.HTTPStatus != http.StatusBadRequest
		}
		k := slices.IndexFunc(sent, isTemplate)
		if r.hiddenKeys == nil || k < 0 {
			continue
		}

		template := sent[k].Request
		template.transport = transport{Protocol: protocolHTTP1}
		if err := r.verifyHiddenKeys(ctx, template, run); err != nil {
			r.Reason = err.Error()
			continue
		}
		r.Status = RulesProved
		r.Reason = ""
	}
}

func (r *RuleResult) verifyHiddenKeys(ctx context.Context, template Request, run ReplicaRunner) error {
	for _, set := range r.hiddenKeys {
		for _, key := range set.secrets() {
			// Only a rejection of the wrong secret shows that the request reaches the JWT filter.
			secret, _ := jwtrule.DecodeSegment(key.Secret) // No proxy accepts a token for an invalid key.
			plan := &TestRequestPlan{Requests: []Request{
				set.withToken(template, set.sign(key, slices.Concat(secret, []byte("wrong")))),
				set.withToken(template, set.sign(key, secret)),
			}}
			for _, replica := range r.Replicas {
				results, err := run(ctx, replica, plan)
				if err != nil {
					return fmt.Errorf("the dump hides the secret of the issuer %q, and no token could be sent: %w", set.issuer, err)
				}
				wrong, intended := &results[0], &results[1]
				isAccepted := intended.HTTPStatus != 0 && !intended.isTokenRejected() && !intended.isRateLimited
				if !isAccepted || !wrong.isTokenRejected() {
					return fmt.Errorf("%s does not show that it has the secret of the issuer %q: "+
						"a token that is signed with it got status %d, and a forged one %d",
						replica, set.issuer, intended.HTTPStatus, wrong.HTTPStatus)
				}
			}
		}
	}
	return nil
}

// isTokenRejected reports whether the proxy itself has responded with 401.
func (r *Result) isTokenRejected() bool {
	return r.HTTPStatus == http.StatusUnauthorized && !r.isFromUpstream
}
