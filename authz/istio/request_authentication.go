package istio

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// A RequestAuthentication is an Istio object of that kind. API versions v1 and
// v1beta1 have the same spec.
type RequestAuthentication struct {
	Namespace, Name string
	Spec            *securityv1beta1.RequestAuthentication
}

// JWKSFetch specifies which component fetches the keys at a jwksUri. Either
// istiod fetches them and includes them in the configuration, or Envoy fetches
// them from a cluster.
type JWKSFetch uint8

// These are the JWKS fetch modes. Each comment lists the corresponding values
// of istiod's PILOT_JWT_ENABLE_REMOTE_JWKS.
const (
	FetchByIstiod JWKSFetch = iota // "false" or "istiod"
	// FetchHybrid corresponds to "hybrid" or "true". Envoy fetches the keys if
	// the host is a mesh service, and istiod fetches them otherwise.
	FetchHybrid
	FetchByEnvoy // "envoy"
)

// Authentication is the JWT filter configuration generated from the
// RequestAuthentication objects of a target. The filter rejects a request with
// status 401 if it has an invalid token, or if it lacks the token for a rule
// whose presence is REQUIRED. A token for another audience gets 403. Any other
// request without a token is accepted.
type Authentication struct {
	// Config is the configuration of the JWT filter, or nil if no tokens are
	// checked.
	Config *jwtv3.JwtAuthentication
	// Rules holds the rule behind each provider of Config, by the provider's name.
	Rules map[string]JWTRule
	// Skipped and Notes are in the order of the input objects.
	Skipped []Skipped
	Notes   []Note
}

// A JWTRule is the rule of a [RequestAuthentication] that a provider is built from.
type JWTRule struct {
	// Name says where the rule is, as in "shop/login jwtRules[0]".
	Name string
	Spec *securityv1beta1.JWTRule
}

// HTTPFilter returns the JWT filter for an HTTP filter chain, or nil if no
// tokens are checked. A TCP filter chain never has a JWT filter.
func (a *Authentication) HTTPFilter() *hcmv3.HttpFilter {
	if a.Config == nil {
		return nil
	}
	return httpFilter(jwtFilterName, a.Config)
}

// Authenticate translates the RequestAuthentication objects that apply to the
// target t. They attach to targets in the same way as authorization policies.
// Pass the objects in creation order, which determines the order of rules that
// have the same issuer.
//
// Each error names the object and the field. Multiple errors are combined with
// [errors.Join].
func Authenticate(objects []RequestAuthentication, t Target) (*Authentication, error) {
	t = t.withDefaults()
	out := &Authentication{}
	var errs []error
	var found []*RequestAuthentication
	for i := range objects {
		a := &objects[i]
		if problems := a.attachmentErrors(&t); len(problems) > 0 {
			errs = append(errs, problems...)
			continue
		}
		if reason := t.skipReason("RequestAuthentication", a.Namespace, a.Spec); reason != "" {
			out.Skipped = append(out.Skipped, Skipped{a.Namespace, a.Name, reason})
			continue
		}
		errs = append(errs, a.ruleErrors(&t)...)
		found = append(found, a)
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	if t.TCP {
		for _, o := range found {
			out.Skipped = append(out.Skipped, Skipped{o.Namespace, o.Name, "JWT authentication does not apply to TCP ports"})
		}
		return out, nil
	}
	return out, out.buildConfig(t.jwtRulesSortedByIssuer(found), &t)
}

func (a *RequestAuthentication) wrapError(err error) error {
	return fmt.Errorf("RequestAuthentication %s/%s: %w", a.Namespace, a.Name, err)
}

func (a *RequestAuthentication) attachmentErrors(t *Target) []error {
	if _, err := proto.Marshal(a.Spec); err != nil {
		return []error{a.wrapError(errors.New("contains invalid UTF-8"))}
	}
	pv := policyValidator{version: t.Version, wrapError: a.wrapError}
	pv.checkFieldsOutsideRules(a.Spec)
	if !t.Unvalidated {
		pv.checkAttachment(a.Spec)
	}
	return pv.errs
}

func (a *RequestAuthentication) ruleErrors(t *Target) []error {
	pv := policyValidator{version: t.Version, wrapError: a.wrapError}
	pv.checkFields(a.Spec)
	for i, r := range a.Spec.GetJwtRules() {
		pv.checkJWTRule(fmt.Sprintf("jwtRules[%d]", i), r, t.Unvalidated)
	}
	return pv.errs
}

// A sourcedJWTRule is a JWT rule together with the object that contains it and
// its field path in that object.
type sourcedJWTRule struct {
	*securityv1beta1.JWTRule
	parentResource *RequestAuthentication
	fieldPath      string
}

// jwtRulesSortedByIssuer returns the JWT rules of the given
// RequestAuthentications, sorted by issuer. Rules with the same issuer are in
// the order in which istiod finds them: the waypoint's namespace, the root
// namespace, then the namespaces of the services.
func (t *Target) jwtRulesSortedByIssuer(objects []*RequestAuthentication) []sourcedJWTRule {
	namespaces := []string{t.Gateway.Namespace, t.RootNamespace}
	for _, o := range t.Objects {
		namespaces = append(namespaces, o.Namespace)
	}
	slices.SortStableFunc(objects, func(a, b *RequestAuthentication) int {
		return cmp.Compare(slices.Index(namespaces, a.Namespace), slices.Index(namespaces, b.Namespace))
	})
	var out []sourcedJWTRule
	for _, o := range objects {
		for i, r := range o.Spec.GetJwtRules() {
			if r != nil {
				out = append(out, sourcedJWTRule{r, o, fmt.Sprintf("jwtRules[%d]", i)})
			}
		}
	}
	// The sort is not stable, so the order of rules with the same issuer
	// depends on the algorithm. istiod uses the same algorithm.
	slices.SortFunc(out, func(a, b sourcedJWTRule) int { return cmp.Compare(a.GetIssuer(), b.GetIssuer()) })
	return out
}

// buildConfig translates the JWT rules to the configuration of Envoy's
// jwt_authn filter and stores it in a.Config. Each rule becomes one JWT
// provider.
//
// By default, the filter accepts a request that has no token, or a token that
// is valid for at least one provider. Two providers can therefore read the same
// header without rejecting each other's tokens. If any rule makes its token
// mandatory, the request must instead satisfy every rule.
func (a *Authentication) buildConfig(rules []sourcedJWTRule, t *Target) error {
	if len(rules) == 0 {
		return nil
	}
	config := &jwtv3.JwtAuthentication{Providers: map[string]*jwtv3.JwtProvider{}, BypassCorsPreflight: true}
	a.Rules = map[string]JWTRule{}
	var anyOf, each []*jwtv3.JwtRequirement
	required := false
	for i, r := range rules {
		p, err := a.buildProvider(r, t)
		if err != nil {
			return r.parentResource.wrapError(fmt.Errorf("%s.%w", r.fieldPath, err))
		}
		name := "origins-" + strconv.Itoa(i)
		config.Providers[name] = p
		a.Rules[name] = JWTRule{r.parentResource.Namespace + "/" + r.parentResource.Name + " " + r.fieldPath, r.JWTRule}
		valid := &jwtv3.JwtRequirement{RequiresType: &jwtv3.JwtRequirement_ProviderName{ProviderName: name}}
		if r.GetPresence() == securityv1beta1.JWTRule_REQUIRED {
			required = true
			each = append(each, valid)
			continue
		}
		missing := &jwtv3.JwtRequirement{
			RequiresType: &jwtv3.JwtRequirement_AllowMissing{AllowMissing: &emptypb.Empty{}},
		}
		anyOf = append(anyOf, valid)
		each = append(each, anyOfJWTRequirement(proto.CloneOf(valid), missing))
	}
	requires := each[0]
	if len(rules) > 1 {
		all := &jwtv3.JwtRequirement{
			RequiresType: &jwtv3.JwtRequirement_RequiresAll{
				RequiresAll: &jwtv3.JwtRequirementAndList{Requirements: each},
			},
		}
		requires = all
		if !required {
			requires = anyOfJWTRequirement(append(anyOf, all)...)
		}
	}
	config.Rules = []*jwtv3.RequirementRule{{
		Match:           &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Prefix{Prefix: "/"}},
		RequirementType: &jwtv3.RequirementRule_Requires{Requires: requires},
	}}
	a.Config = config
	return nil
}

func anyOfJWTRequirement(list ...*jwtv3.JwtRequirement) *jwtv3.JwtRequirement {
	return &jwtv3.JwtRequirement{
		RequiresType: &jwtv3.JwtRequirement_RequiresAny{RequiresAny: &jwtv3.JwtRequirementOrList{Requirements: list}},
	}
}

func (a *Authentication) buildProvider(r sourcedJWTRule, t *Target) (*jwtv3.JwtProvider, error) {
	p := &jwtv3.JwtProvider{
		Issuer:               r.GetIssuer(),
		Audiences:            r.GetAudiences(),
		Forward:              r.GetForwardOriginalToken(),
		ForwardPayloadHeader: r.GetOutputPayloadToHeader(),
		PayloadInMetadata:    jwtPayloadKey,
		NormalizePayloadInMetadata: &jwtv3.JwtProvider_NormalizePayload{
			SpaceDelimitedClaims: spaceDelimitedClaims(r, t.Version),
		},
		ClearRouteCache: true, // waypoint routes may match on claims
		FromParams:      r.GetFromParams(),
		FromCookies:     r.GetFromCookies(),
	}
	for _, c := range r.GetOutputClaimToHeaders() {
		p.ClaimToHeaders = append(p.ClaimToHeaders,
			&jwtv3.JwtClaimToHeader{HeaderName: c.GetHeader(), ClaimName: c.GetClaim()})
	}
	for _, h := range r.GetFromHeaders() {
		p.FromHeaders = append(p.FromHeaders, &jwtv3.JwtHeader{Name: h.GetName(), ValuePrefix: h.GetPrefix()})
	}
	if remote := t.remoteJWKS(r.JWTRule); remote != nil {
		p.JwksSourceSpecifier = &jwtv3.JwtProvider_RemoteJwks{RemoteJwks: remote}
		return p, nil
	}
	keys, err := a.inlineJWKS(r, t)
	p.JwksSourceSpecifier = &jwtv3.JwtProvider_LocalJwks{
		LocalJwks: &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: keys}},
	}
	return p, err
}

// spaceDelimitedClaims returns the names of the claims whose value is a
// space-delimited list, such as an OAuth scope.
func spaceDelimitedClaims(r sourcedJWTRule, v Version) []string {
	if !v.supportsSpaceDelimitedClaims() {
		return []string{"scope", "permission"}
	}
	claims := append([]string{"permission", "scope"}, r.GetSpaceDelimitedClaims()...)
	slices.Sort(claims)
	return slices.Compact(claims)
}

// headerNameRegexp matches the header names that the API allows in
// outputClaimToHeaders.
var headerNameRegexp = lazyregexp.New(`^[-_A-Za-z0-9]+$`)

// checkJWTRule validates r as istiod's admission webhook does. If unvalidated
// is set, it checks only that the istiod version supports the fields that r
// uses.
func (pv *policyValidator) checkJWTRule(path string, r *securityv1beta1.JWTRule, unvalidated bool) {
	if len(r.GetSpaceDelimitedClaims()) > 0 && !pv.version.supportsSpaceDelimitedClaims() {
		pv.addError(path+".spaceDelimitedClaims",
			fmt.Errorf("not supported by istiod %s; requires 1.28 or later", pv.version))
	}
	switch presence := r.GetPresence(); {
	case presence == securityv1beta1.JWTRule_OPTIONAL:
	case presence != securityv1beta1.JWTRule_REQUIRED:
		pv.addError(path+".presence", fmt.Errorf("invalid value %s: must be OPTIONAL or REQUIRED", presence))
	case !pv.version.canRequireJWT():
		pv.addError(path+".presence", fmt.Errorf("not supported by istiod %s; requires 1.32 or later", pv.version))
	}
	if unvalidated {
		return
	}
	pv.checkFieldValues(path+".audiences", r.GetAudiences(), nil)
	if r.GetIssuer() == "" && r.GetJwksUri() == "" {
		pv.addError(path+".issuer", errors.New("issuer or jwksUri must be set"))
	}
	if r.GetJwksUri() != "" {
		_, _, err := parseJWKSURI(r.GetJwksUri())
		pv.addError(path+".jwksUri", err)
	}
	if keys := r.GetJwks(); keys != "" && json.Unmarshal([]byte(keys), &map[string]any{}) != nil {
		pv.addError(path+".jwks", errors.New("must be a JSON Web Key Set (a JSON object)"))
	}
	for i, h := range r.GetFromHeaders() {
		if h.GetName() == "" {
			pv.addError(fmt.Sprintf("%s.fromHeaders[%d].name", path, i), errors.New("empty"))
		}
	}
	pv.checkFieldValues(path+".fromParams", r.GetFromParams(), nil)
	pv.checkFieldValues(path+".fromCookies", r.GetFromCookies(), nil)
	for i, h := range r.GetOutputClaimToHeaders() {
		at := fmt.Sprintf("%s.outputClaimToHeaders[%d]", path, i)
		switch {
		case h.GetHeader() == "" || h.GetClaim() == "":
			pv.addError(at, errors.New("header and claim must both be set"))
		case !headerNameRegexp().MatchString(h.GetHeader()):
			pv.addError(at+".header", fmt.Errorf("invalid header name %q", h.GetHeader()))
		}
	}
	d := r.GetTimeout()
	if d != nil &&
		(d.CheckValid() != nil || d.AsDuration() < time.Millisecond || d.AsDuration()%time.Millisecond != 0) {
		pv.addError(path+".timeout", errors.New("must be a whole number of milliseconds, at least 1ms"))
	}
}
