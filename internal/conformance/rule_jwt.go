package conformance

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// This file compares a chain's JWT filter with the RequestAuthentications.

// An expectedJWT is the JWT filter that istiod should generate. The rules are keyed
// by the names of the filter's providers, whose own keys are placeholders.
type expectedJWT struct {
	config *jwtv3.JwtAuthentication // nil if there is no rule
	rules  map[string]*securityv1beta1.JWTRule
}

func expectJWT(set *manifest.Set, t *manifest.Target) (*expectedJWT, error) {
	// Each rule gets its index as its key set, so that no key is fetched.
	var rules []*securityv1beta1.JWTRule
	var objects []istio.RequestAuthentication
	for _, a := range set.AuthenticationsFor(t) {
		object := a.RequestAuthentication
		object.Spec = proto.CloneOf(object.Spec)
		for i, rule := range object.Spec.GetJwtRules() {
			rule.Jwks = strconv.Itoa(len(rules))
			rule.JwksUri = ""
			rules = append(rules, a.Spec.GetJwtRules()[i])
		}
		objects = append(objects, object)
	}
	target := t.Target
	target.Unvalidated = true
	authentication, err := istio.Authenticate(objects, target)
	if err != nil {
		return nil, err
	}
	e := &expectedJWT{config: authentication.Config, rules: map[string]*securityv1beta1.JWTRule{}}
	for name, provider := range e.config.GetProviders() {
		index, _ := strconv.Atoi(provider.GetLocalJwks().GetInlineString()) // set above
		e.rules[name] = rules[index]
	}
	return e, nil
}

// loadedJWT returns the JWT filter of the chain, which is empty if there is none. It
// records a doubt and returns false if that filter cannot be compared.
func (s *settingsCheck) loadedJWT() (*jwtv3.JwtAuthentication, bool) {
	config := &jwtv3.JwtAuthentication{}
	found := false
	for i := range s.chain.Filters {
		f := &s.chain.Filters[i]
		isJWT := f.Role() == manifest.RoleJWT
		if !isJWT && !strings.Contains(f.Name, string(manifest.RoleJWT)) {
			continue
		}
		if found || !isJWT || f.Disabled {
			s.doubt("an EnvoyFilter has added or changed the JWT filter %q", f.Name)
			return nil, false
		}
		found = true
		if err := f.Decode(config); err != nil {
			s.doubt("cannot read the filter %q: %v", f.Name, err)
			return nil, false
		}
	}
	return config, true
}

func (s *settingsCheck) checkJWT() {
	got, ok := s.loadedJWT()
	if !ok {
		return
	}
	want, err := expectJWT(s.set, s.target)
	if err != nil {
		s.doubt("%v", err)
		return
	}
	pairs, extra, missing := pairProviders(got, want)
	for _, name := range extra {
		s.reportExtraIssuer(got.GetProviders()[name].GetIssuer(), want)
	}
	for _, name := range missing {
		s.differJWT("the waypoint lacks a JWT rule for the issuer %q", want.rules[name].GetIssuer())
	}
	for _, name := range slices.Sorted(maps.Keys(pairs)) {
		provider, expected := got.GetProviders()[name], pairs[name]
		rule := want.rules[expected]
		switch difference := providerDifference(provider, want, expected); {
		case difference != "":
			s.differJWT("the waypoint has other %s for the issuer %q than its RequestAuthentication", difference, provider.GetIssuer())
		case rule.GetJwks() != "" && inlineKeys(provider) == redacted:
			s.doubt("the dump hides the keys of the issuer %q and their number, which a newer gowaypoint shows for a valid key set",
				provider.GetIssuer())
		case hasHiddenKeys(provider, rule):
			s.hiddenKeys = append(s.hiddenKeys, newHiddenKeySet(rule))
		case !hasInlineKeys(provider, rule):
			s.note("the keys of the issuer %q are fetched, and were not compared", provider.GetIssuer())
		}
	}
	if len(extra)+len(missing) > 0 || want.config == nil {
		return
	}
	sameName := func(name string) string { return name }
	expectedName := func(name string) string { return pairs[name] }
	if !proto.Equal(requirements(got, expectedName), requirements(want.config, sameName)) {
		s.differJWT("the waypoint does not require or verify tokens for the same requests as the RequestAuthentications")
	}
}

func (s *settingsCheck) differJWT(format string, args ...any) {
	s.differ(fmt.Sprintf(format, args...), string(manifest.RoleJWT))
}

// reportExtraIssuer reports a provider that no rule of the input accounts for. Files
// that have no JWT rule for the target do not show that it should have none.
func (s *settingsCheck) reportExtraIssuer(issuer string, want *expectedJWT) {
	switch {
	case s.set.IsAnyUnreadable("RequestAuthentication"):
		s.doubt("the waypoint trusts the issuer %q, and some RequestAuthentications cannot be listed", issuer)
	case len(want.rules) == 0 && !s.hasAll(kindAuthentication):
		s.doubt("the waypoint trusts the issuer %q, and the input has no RequestAuthentication for it; add them with -f", issuer)
	default:
		s.differJWT("the waypoint has a JWT rule for the issuer %q that no RequestAuthentication has", issuer)
	}
}

// pairProviders maps the names of the providers in got to those in want. The names
// need not agree, because istiod numbers the rules of one issuer by their age. It
// also returns the names that only got has, and those that only want has.
func pairProviders(got *jwtv3.JwtAuthentication, want *expectedJWT) (pairs map[string]string, extra, missing []string) {
	pairs = map[string]string{}
	extra = slices.Sorted(maps.Keys(got.GetProviders()))
	missing = slices.Sorted(maps.Keys(want.rules))
	sameIssuer := func(p *jwtv3.JwtProvider, name string) bool { return p.GetIssuer() == want.rules[name].GetIssuer() }
	sameSettings := func(p *jwtv3.JwtProvider, name string) bool {
		return sameIssuer(p, name) && providerDifference(p, want, name) == ""
	}
	// A rule whose keys are fetched fits any keys, so it must not be paired first.
	sameKeys := func(p *jwtv3.JwtProvider, name string) bool {
		hasKeys := hasInlineKeys(p, want.rules[name]) || hasHiddenKeys(p, want.rules[name])
		return hasKeys && sameSettings(p, name)
	}
	for _, fits := range []func(*jwtv3.JwtProvider, string) bool{sameKeys, sameSettings, sameIssuer} {
		var unpaired []string
		for _, name := range extra {
			provider := got.GetProviders()[name]
			i := slices.IndexFunc(missing, func(expected string) bool { return fits(provider, expected) })
			if i < 0 {
				unpaired = append(unpaired, name)
				continue
			}
			pairs[name] = missing[i]
			missing = slices.Delete(missing, i, i+1)
		}
		extra = unpaired
	}
	return pairs, extra, missing
}

// providerDifference names what distinguishes got from the provider with the given
// name in want, or returns "" if there is no known difference.
func providerDifference(got *jwtv3.JwtProvider, want *expectedJWT, name string) string {
	rule := want.rules[name]
	loaded := comparableProvider(got)
	expected := comparableProvider(want.config.GetProviders()[name])
	remote := got.GetRemoteJwks()
	switch {
	case !slices.Equal(loaded.GetAudiences(), expected.GetAudiences()):
		return "audiences"
	case remote != nil && !sameURL(remote.GetHttpUri().GetUri(), rule.GetJwksUri()):
		return "keys"
	case hasInlineKeys(got, rule) && !sameKeySet(inlineKeys(got), rule.GetJwks()):
		return "keys"
	case hasHiddenKeys(got, rule) && inlineKeys(got) != dumpedKeys(rule):
		return "keys (" + strings.TrimPrefix(inlineKeys(got), redacted+" ") + " in all)"
	case !proto.Equal(loaded, expected):
		return "settings (" + differingFields(loaded, expected) + ")"
	}
	return ""
}

// redacted is what a dump has in place of a credential.
const redacted = "[redacted]"

// sameURL reports whether a URL in a dump is want, as far as the dump shows it.
func sameURL(dumped, want string) bool {
	return dumped == want || (want != redact.URL(want) && dumped == redact.URL(want)+"?"+redacted)
}

// comparableProvider returns a copy of p without its keys and the settings that
// change no decision, and with its sets sorted.
func comparableProvider(p *jwtv3.JwtProvider) *jwtv3.JwtProvider {
	p = proto.CloneOf(p)
	p.JwksSourceSpecifier = nil
	p.ClearRouteCache = false
	p.JwtCacheConfig = nil
	slices.Sort(p.GetAudiences())
	slices.Sort(p.GetNormalizePayloadInMetadata().GetSpaceDelimitedClaims())
	return p
}

func inlineKeys(p *jwtv3.JwtProvider) string {
	return p.GetLocalJwks().GetInlineString() + string(p.GetLocalJwks().GetInlineBytes())
}

// hasInlineKeys reports whether both the dump and the rule show the keys of p.
func hasInlineKeys(p *jwtv3.JwtProvider, rule *securityv1beta1.JWTRule) bool {
	return rule.GetJwks() != "" && p.GetRemoteJwks() == nil && !strings.HasPrefix(inlineKeys(p), redacted)
}

// hasHiddenKeys reports whether the rule has keys, and the dump shows only how many p has.
func hasHiddenKeys(p *jwtv3.JwtProvider, rule *securityv1beta1.JWTRule) bool {
	return rule.GetJwks() != "" && strings.HasPrefix(inlineKeys(p), redacted+" ")
}

// dumpedKeys returns the inline keys of rule as gowaypoint's dump would show them.
func dumpedKeys(rule *securityv1beta1.JWTRule) string {
	source := &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: rule.GetJwks()}}
	provider := &jwtv3.JwtProvider{JwksSourceSpecifier: &jwtv3.JwtProvider_LocalJwks{LocalJwks: source}}
	admin.Redact(provider)
	return inlineKeys(provider)
}

// sameKeySet reports whether two JSON Web Key Sets have the same keys, whatever
// their order and layout.
func sameKeySet(a, b string) bool { return a == b || slices.Equal(sortedKeys(a), sortedKeys(b)) }

// sortedKeys returns the keys in jwks as canonical JSON, or jwks itself if it is
// malformed.
func sortedKeys(jwks string) (keys []string) {
	var set struct{ Keys []map[string]any }
	if json.Unmarshal([]byte(jwks), &set) != nil {
		return []string{jwks}
	}
	for _, key := range set.Keys {
		text, _ := json.Marshal(key) // decoded JSON always encodes
		keys = append(keys, string(text))
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// requirements returns config without its providers, and with each requirement
// replaced by a canonical description that uses the names from rename.
func requirements(config *jwtv3.JwtAuthentication, rename func(string) string) *jwtv3.JwtAuthentication {
	config = proto.CloneOf(config)
	config.Providers = nil
	for _, rule := range config.GetRules() {
		if requires := rule.GetRequires(); requires != nil {
			description := describeRequirement(requires, rename)
			rule.RequirementType = &jwtv3.RequirementRule_RequirementName{RequirementName: description}
		}
	}
	return config
}

func describeRequirement(r *jwtv3.JwtRequirement, rename func(string) string) string {
	describeAll := func(list []*jwtv3.JwtRequirement) string {
		var parts []string
		for _, part := range list {
			parts = append(parts, describeRequirement(part, rename))
		}
		slices.Sort(parts)
		return "(" + strings.Join(parts, ", ") + ")"
	}
	switch requirement := r.GetRequiresType().(type) {
	case *jwtv3.JwtRequirement_ProviderName:
		return rename(requirement.ProviderName)
	case *jwtv3.JwtRequirement_RequiresAny:
		return "any" + describeAll(requirement.RequiresAny.GetRequirements())
	case *jwtv3.JwtRequirement_RequiresAll:
		return "all" + describeAll(requirement.RequiresAll.GetRequirements())
	default:
		return fmt.Sprintf("%T", requirement)
	}
}
