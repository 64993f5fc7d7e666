package generated

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
	httprbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	netrbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/oracle"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// allows evaluates RBAC rules with the interpreter that package differential
// checks against Envoy. authz.Request only carries the attributes.
func allows(rules *rbacv3.RBAC, f *flow, isHTTP bool, claims map[string]any) bool {
	r := &authz.Request{HTTP: isHTTP, Destination: f.to}
	if isHTTP {
		r.Method = f.Method
		r.Authority = f.Host
		r.Path = f.Path
		r.SetHeaders(f.Header)
	}
	var err error
	if f.identity != "" {
		r.Peer = &authz.Peer{URISANs: []string{"spiffe://" + f.identity}}
		err = r.SetIdentity("spiffe://" + f.identity)
	}
	if claims != nil && err == nil {
		err = r.SetClaims(claims)
	}
	if err != nil {
		panic(err)
	}
	chain := &pair.ChainPolicies{Filters: []pair.RBACFilter{{Rules: rules}}, IsNetworkFilter: !isHTTP}
	return oracle.Decide(chain, r, 0).Allowed
}

func allowsConnection(filter proto.Message, f *flow) bool {
	config, ok := filter.(*netrbacv3.RBAC)
	return !ok || allows(config.GetRules(), f, false, nil)
}

// runFilters applies the HTTP filters to f, and returns the status with which
// one of them ends the request, or 0.
func (e *envoy) runFilters(manager *hcmv3.HttpConnectionManager, f *flow) int {
	var claims map[string]any
	for _, filter := range manager.GetHttpFilters() {
		switch config := e.config(filter.GetTypedConfig()).(type) {
		case *jwtv3.JwtAuthentication:
			// The fixture jwt-claims checks on Envoy that this includes the
			// providers that are never tried.
			for _, p := range config.GetProviders() {
				for _, out := range p.GetClaimToHeaders() {
					f.Header.Del(out.GetHeaderName())
				}
			}
			v := verifier{config: config, flow: f}
			if v.check(config.GetRules()[0].GetRequires()) != valid {
				return http.StatusUnauthorized
			}
			claims = v.claims
		case *httprbacv3.RBAC:
			if !allows(config.GetRules(), f, true, claims) {
				return http.StatusForbidden
			}
		}
		if strings.HasSuffix(filter.GetName(), ".plugin") { // see pluginCode
			if f.Path == "/b" {
				return http.StatusForbidden
			}
			f.Header.Set("x-role", "admin")
		}
	}
	return 0
}

// A verifier follows Envoy's jwt_authn/verifier.cc. Generated tokens are in
// headers, and have valid signatures.
type verifier struct {
	config *jwtv3.JwtAuthentication
	flow   *flow
	claims map[string]any
}

type tokenStatus int

const (
	missing tokenStatus = iota
	unknownIssuer
	invalid
	valid
)

func (v *verifier) check(r *jwtv3.JwtRequirement) tokenStatus {
	if r.GetProviderName() != "" {
		return v.checkProvider(v.config.GetProviders()[r.GetProviderName()])
	}
	for _, child := range r.GetRequiresAll().GetRequirements() {
		if status := v.check(child); status != valid {
			return status
		}
	}
	if r.GetRequiresAny() == nil {
		return valid
	}
	best, allowMissing := missing, false
	for _, child := range r.GetRequiresAny().GetRequirements() {
		if child.GetAllowMissing() != nil {
			allowMissing = true
		} else if best = max(best, v.check(child)); best == valid {
			break
		}
	}
	if allowMissing && best == missing {
		return valid
	}
	return best
}

func (v *verifier) checkProvider(p *jwtv3.JwtProvider) tokenStatus {
	header := v.flow.Header
	name := "authorization"
	for _, h := range p.GetFromHeaders() {
		name = h.GetName()
	}
	if header.Get(name) == "" {
		return missing
	}
	var claims map[string]any
	payload := testutil.Must(base64.RawURLEncoding.DecodeString(strings.Split(header.Get(name), ".")[1]))
	switch {
	case json.Unmarshal(payload, &claims) != nil:
		return invalid
	case claims["iss"] != p.GetIssuer():
		return unknownIssuer
	case len(p.GetAudiences()) > 0 && !slices.Contains(p.GetAudiences(), claims["aud"].(string)):
		return invalid
	}
	v.claims = claims
	for _, out := range p.GetClaimToHeaders() {
		header.Set(out.GetHeaderName(), fmt.Sprint(claims[out.GetClaimName()]))
	}
	if !p.GetForward() {
		header.Del(name)
	}
	return valid
}

// selectRoute returns the first matching route of the virtual host for f.
func selectRoute(config *routev3.RouteConfiguration, f *flow) *routev3.Route {
	for _, domain := range []string{f.Host, "*"} {
		for _, host := range config.GetVirtualHosts() {
			if !slices.Contains(host.GetDomains(), domain) {
				continue
			}
			for _, r := range host.GetRoutes() {
				if matchesRoute(r.GetMatch(), f) {
					return r
				}
			}
			return nil
		}
	}
	return nil
}

func matchesRoute(m *routev3.RouteMatch, f *flow) bool {
	path, query, _ := strings.Cut(f.Path, "?")
	fold := func(s string) string {
		if m.GetCaseSensitive() != nil && !m.GetCaseSensitive().GetValue() {
			return strings.ToLower(s)
		}
		return s
	}
	var ok bool
	switch p := m.GetPathSpecifier().(type) {
	case *routev3.RouteMatch_Path:
		ok = fold(path) == fold(p.Path)
	case *routev3.RouteMatch_Prefix:
		ok = strings.HasPrefix(fold(f.Path), fold(p.Prefix))
	case *routev3.RouteMatch_PathSeparatedPrefix:
		ok = strings.HasPrefix(path+"/", p.PathSeparatedPrefix+"/")
	case *routev3.RouteMatch_SafeRegex:
		ok = regexp.MustCompile("^(?:" + p.SafeRegex.GetRegex() + ")$").MatchString(path)
	}
	for _, h := range m.GetHeaders() {
		value := f.Header.Get(h.GetName())
		if h.GetName() == ":method" {
			value = f.Method
		}
		if (value == "" && !h.GetTreatMissingHeaderAsEmpty()) ||
			matchesString(h.GetStringMatch(), value) == h.GetInvertMatch() {
			return false
		}
	}
	for _, p := range m.GetQueryParameters() {
		value, found := strings.CutPrefix(query, p.GetName()+"=")
		ok = ok && found && matchesString(p.GetStringMatch(), value)
	}
	return ok
}

func matchesString(m *matcherv3.StringMatcher, s string) bool {
	if m.GetPrefix() != "" {
		return strings.HasPrefix(s, m.GetPrefix())
	}
	return s == m.GetExact()
}

// rewrite applies the changes of the route r to f.
func rewrite(r *routev3.Route, f *flow) {
	action, match := r.GetRoute(), r.GetMatch()
	path, query, hasQuery := strings.Cut(f.Path, "?")
	if prefix := action.GetPrefixRewrite(); prefix != "" {
		matched := len(match.GetPrefix() + match.GetPathSeparatedPrefix())
		if matched == 0 {
			matched = len(path)
		}
		path = prefix + path[matched:]
	}
	if re := action.GetRegexRewrite(); re != nil {
		substitution := regexp.MustCompile(`\\(\d)`).ReplaceAllString(re.GetSubstitution(), "$${$1}")
		path = regexp.MustCompile(re.GetPattern().GetRegex()).ReplaceAllString(path, substitution)
	}
	f.Path = path
	if hasQuery {
		f.Path += "?" + query
	}
	if host := action.GetHostRewriteLiteral(); host != "" {
		f.Host = host
	}
	f.Header = f.Header.Clone()
	for _, name := range r.GetRequestHeadersToRemove() {
		f.Header.Del(name)
	}
	for _, h := range r.GetRequestHeadersToAdd() {
		if h.GetAppendAction() != corev3.HeaderValueOption_APPEND_IF_EXISTS_OR_ADD {
			f.Header.Del(h.GetHeader().GetKey())
		}
		f.Header.Add(h.GetHeader().GetKey(), h.GetHeader().GetValue())
	}
}
