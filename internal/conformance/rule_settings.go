package conformance

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	httpextauthzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	networkextauthzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/ext_authz/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// A settingsCheck compares the settings of a filter chain that its rules depend on
// with the input. Each setting is equal, different, in doubt or named in a note.
type settingsCheck struct {
	set    *manifest.Set
	target *manifest.Target
	chain  *manifest.FilterChain

	differences, doubts []string
	notes               []string // what is outside the proof
	hiddenKeys          []hiddenKeySet
}

// compareSettings adds to r the comparison of the settings of chain. expected holds
// the translation of the policies that is closest to loaded.
func (c *ruleChecker) compareSettings(
	r *RuleResult, t *manifest.Target, chain *manifest.FilterChain, expected *istio.Rules, loaded *loadedRules,
) {
	s := &settingsCheck{set: c.set, target: t, chain: chain}
	s.checkOrder()
	s.checkOtherFilters()
	if r.Status == RulesProved { // otherwise the providers need not correspond
		s.checkProviders(expected, loaded)
	}
	if chain.IsHTTP {
		s.checkJWT()
	}
	if chain.IsHTTP && loaded.testsPath {
		s.checkNormalization()
	}
	if chain.IsHTTP && loaded.testsRemoteIP {
		s.checkClientAddress()
	}
	r.Notes = s.notes
	r.hiddenKeys = s.hiddenKeys
	switch {
	case differs(*r):
		r.Reason = strings.Join(slices.Concat([]string{r.Reason}, s.differences), "; ")
	case s.differences != nil:
		*r = RuleResult{Status: RulesDiffer, Reason: strings.Join(s.differences, "; "), Notes: s.notes}
	case s.doubts != nil:
		r.suspect(strings.Join(s.doubts, "; "))
	}
}

// envoyFilterWith returns an EnvoyFilter of the input that applies to the chain and
// has one of the given texts, or nil if there is none.
func (s *settingsCheck) envoyFilterWith(texts ...string) *manifest.Unknown {
	for _, u := range s.set.UnknownsAt(manifest.BeforePolicies, s.target, istio.ByWaypoint) {
		if u.Kind == "EnvoyFilter" && slices.ContainsFunc(texts, u.Mentions) {
			return u
		}
	}
	return nil
}

// differ records a difference. It is only a doubt if an EnvoyFilter with one of the
// keywords may have caused it on purpose.
func (s *settingsCheck) differ(difference string, keywords ...string) {
	if u := s.envoyFilterWith(keywords...); u != nil {
		s.doubt("%s, which %s may intend", difference, u.Object)
		return
	}
	s.differences = append(s.differences, difference)
}

// differUnlessPatched is like differ for a setting that users commonly change with
// an EnvoyFilter, so that the difference is certain only if they could be read.
func (s *settingsCheck) differUnlessPatched(difference string, keywords ...string) {
	if s.set.IsAnyUnreadable("EnvoyFilter") {
		s.doubt("%s, and the EnvoyFilters that may intend this cannot be listed", difference)
		return
	}
	s.differ(difference, keywords...)
}

// hasAll reports whether the input is known to have all objects of a kind in the
// waypoint's namespace. A cluster can show that, but files cannot.
func (s *settingsCheck) hasAll(kind string) bool {
	return s.set.IsComplete(kind, s.target.Gateway.Namespace)
}

func (s *settingsCheck) doubt(format string, args ...any) {
	s.doubts = append(s.doubts, fmt.Sprintf(format, args...))
}

func (s *settingsCheck) note(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(s.notes, text) {
		s.notes = append(s.notes, text)
	}
}

func (s *settingsCheck) checkNormalization() {
	mode := s.set.PathNormalization()
	want, err := s.set.PathOptions()
	switch {
	case err != nil:
		s.doubt("%v", err)
	case s.set.MeshConfig == nil && s.chain.PathOptions == pathnorm.None:
		s.doubt("the waypoint does not normalize paths, and the input has no MeshConfig that says so")
	case s.set.MeshConfig == nil && s.chain.PathOptions != want:
		s.note("the waypoint's path normalization is not the default, and the input has no MeshConfig to compare it with")
	case s.chain.PathOptions != want:
		if s.set.MeshConfig.GetDefaultConfig().GetConnectionSettings() != nil {
			mode += " as changed by connectionSettings"
		}
		s.differUnlessPatched("the waypoint does not use the mesh's path normalization, "+mode,
			"normalize_path", "normalizePath", "merge_slashes", "mergeSlashes", "escaped_slashes", "EscapedSlashes")
	}
}

func (s *settingsCheck) checkClientAddress() {
	got := s.chain.ClientAddress
	// Only an EnvoyFilter gives a waypoint these settings, and files may leave it out.
	hopsFilter := s.envoyFilterWith("xff_num_trusted_hops", "xffNumTrustedHops")
	mayLackFilter := hopsFilter == nil && !s.hasAll("EnvoyFilter") && !s.set.IsAnyUnreadable("EnvoyFilter")
	differ := func(difference string, keywords ...string) {
		if mayLackFilter && s.envoyFilterWith(keywords...) == nil {
			s.doubt("%s; if an EnvoyFilter intends this, add it with -f", difference)
			return
		}
		s.differUnlessPatched(difference, keywords...)
	}
	if got.UseRemoteAddress {
		differ("the waypoint has use_remote_address, which changes the remote IP",
			"use_remote_address", "useRemoteAddress")
	}
	if got.HasDetectors {
		differ("the waypoint takes the remote IP from an extension", "original_ip_detection", "originalIpDetection")
	}
	if got.TrustedHops == 0 {
		if hopsFilter != nil && !got.HasDetectors && !s.intendsHops(0) {
			s.doubt("the waypoint has no trusted hops in X-Forwarded-For, although %s sets them", hopsFilter.Object)
		}
		return
	}
	if !s.intendsHops(got.TrustedHops) {
		differ(fmt.Sprintf("the waypoint's number of trusted hops in X-Forwarded-For is %d, which no EnvoyFilter of the input sets",
			got.TrustedHops))
	}
}

// intendsHops reports whether an EnvoyFilter sets the number of trusted hops to n.
func (s *settingsCheck) intendsHops(n int) bool {
	var settings []string
	for _, name := range []string{"xff_num_trusted_hops", "xffNumTrustedHops"} {
		setting := fmt.Sprintf("%q:%d", name, n)
		settings = append(settings, setting+",", setting+"}")
	}
	return s.envoyFilterWith(settings...) != nil
}

// A phase is the position that istiod gives a filter in its chain.
type phase int

const (
	phaseNone phase = iota // the position does not matter
	phaseCustom
	phaseJWT
	phaseRules
	phaseForward
)

// extAuthzConfig has the methods that the HTTP and the network filter share.
type extAuthzConfig interface {
	proto.Message
	GetFailureModeAllow() bool
	GetFilterEnabledMetadata() *matcherv3.MetadataMatcher
}

func decodeExtAuthz(f *manifest.EnvoyFilterConfig) (extAuthzConfig, error) {
	var config extAuthzConfig = &httpextauthzv3.ExtAuthz{}
	if strings.Contains(f.TypeName, ".network.") {
		config = &networkextauthzv3.ExtAuthz{}
	}
	return config, f.Decode(config)
}

// servesCustomRules reports whether f is an ext_authz filter that istiod generated,
// as opposed to one that an EnvoyFilter added.
func servesCustomRules(f *manifest.EnvoyFilterConfig) bool {
	return f.Role() == manifest.RoleExtAuthz && strings.HasPrefix(customPrefixOf(f), customRulePrefix)
}

// customPrefixOf returns how the names of the rules start for which the ext_authz
// filter f calls its provider.
func customPrefixOf(f *manifest.EnvoyFilterConfig) string {
	config, err := decodeExtAuthz(f)
	if err != nil {
		return customRulePrefix // compareProvider reports the error
	}
	return config.GetFilterEnabledMetadata().GetValue().GetStringMatch().GetPrefix()
}

func phaseOf(f *manifest.EnvoyFilterConfig) phase {
	enforced, _ := ruleSets(f)
	switch {
	case hasCustomRules(enforced), f.SelectsForProvider(), servesCustomRules(f):
		return phaseCustom
	case f.Role() == manifest.RoleJWT:
		return phaseJWT
	case len(enforced.GetPolicies()) > 0:
		return phaseRules
	case strings.HasSuffix(f.TypeName, ".router.v3.Router"), strings.HasSuffix(f.TypeName, ".tcp_proxy.v3.TcpProxy"):
		return phaseForward
	}
	return phaseNone
}

// checkOrder checks that each filter runs after those whose results it uses.
func (s *settingsCheck) checkOrder() {
	var previous *manifest.EnvoyFilterConfig
	previousPhase := phaseNone
	for i := range s.chain.Filters {
		f := &s.chain.Filters[i]
		current := phaseOf(f)
		if current == phaseNone {
			continue
		}
		if current < previousPhase {
			s.differ(fmt.Sprintf("the waypoint's filters are in the wrong order: %q runs before %q", previous.Name, f.Name),
				string(manifest.RoleRBAC), string(manifest.RoleExtAuthz), string(manifest.RoleJWT))
			return
		}
		previous = f
		previousPhase = current
	}
	// An ext_authz filter acts on the result of the RBAC filter before it.
	hasResult := false
	for i := range s.chain.Filters {
		f := &s.chain.Filters[i]
		hasResult = hasResult || f.SelectsForProvider()
		if !servesCustomRules(f) {
			continue
		}
		if !hasResult {
			s.differ(fmt.Sprintf("the waypoint's filters are in the wrong order: %q runs before its CUSTOM rules", f.Name),
				string(manifest.RoleExtAuthz))
			return
		}
		hasResult = false
	}
}

// checkOtherFilters names the HTTP filters that can change a request before the
// rules see it, or that make decisions of their own.
func (s *settingsCheck) checkOtherFilters() {
	var earlier []string
	isHTTPFilter := false
	for i := range s.chain.Filters {
		f := &s.chain.Filters[i]
		switch {
		case strings.HasSuffix(f.TypeName, ".HttpConnectionManager"):
			isHTTPFilter = true
		case f.Role() == manifest.RoleExtAuthz && !servesCustomRules(f):
			s.note("the filter %q comes from an EnvoyFilter, and may deny or change requests", f.Name)
		case f.Role() == manifest.RoleRBAC:
			for _, name := range earlier {
				s.note("the filter %q runs before the rules, and may change requests", name)
			}
		case f.Role() == manifest.RoleNone && isHTTPFilter && !strings.Contains(f.TypeName, "peer_metadata"):
			earlier = append(earlier, f.Name)
		}
	}
}

// checkProviders compares the ext_authz filters with the providers of the CUSTOM
// rules in expected. Both are sorted by the provider's name.
func (s *settingsCheck) checkProviders(expected *istio.Rules, loaded *loadedRules) {
	var filters []*manifest.EnvoyFilterConfig
	for i := range s.chain.Filters {
		if f := &s.chain.Filters[i]; servesCustomRules(f) && !f.Disabled {
			filters = append(filters, f)
		}
	}
	for _, custom := range expected.Custom {
		if custom.Bad != "" {
			continue
		}
		if len(filters) == 0 {
			s.differ("the waypoint does not call the provider "+custom.Provider, string(manifest.RoleExtAuthz))
			return
		}
		var want extAuthzConfig = custom.HTTP
		if !s.chain.IsHTTP {
			want = custom.Network
		}
		// The prefix of the rules depends on the release, which the rules do not reveal.
		want = proto.CloneOf(want)
		prefix := customRulePrefix + "-" + custom.Provider
		if hasUnnamedProvider(loaded.chain) || customPrefixOf(filters[0]) == customRulePrefix {
			prefix = customRulePrefix
		}
		matcher := want.GetFilterEnabledMetadata().GetValue().GetStringMatch()
		matcher.MatchPattern = &matcherv3.StringMatcher_Prefix{Prefix: prefix}
		s.compareProvider(custom.Provider, want, filters[0])
		filters = filters[1:]
	}
}

func (s *settingsCheck) compareProvider(name string, want extAuthzConfig, f *manifest.EnvoyFilterConfig) {
	got, err := decodeExtAuthz(f)
	differ := func(format string, args ...any) {
		s.differ(fmt.Sprintf(format, args...), string(manifest.RoleExtAuthz))
	}
	// Only gowaypoint hides the credentials, so those in Envoy's dump are compared.
	isRedacted := err == nil && strings.Contains(prototext.Format(got), redacted)
	if isRedacted {
		admin.Redact(want)
	}
	// Only Istio 1.33 and later pass on a provider's clearRouteCache.
	if http, ok := got.(*httpextauthzv3.ExtAuthz); ok && s.clearsRouteCache(name) {
		http.ClearRouteCache = false
	}
	switch {
	case err != nil:
		s.doubt("cannot read the filter %q: %v", f.Name, err)
	case !proto.Equal(got.GetFilterEnabledMetadata(), want.GetFilterEnabledMetadata()):
		differ("the waypoint does not call the provider %s for its CUSTOM rules", name)
	case s.set.MeshConfig == nil:
		s.note("the input has no MeshConfig to compare the settings of the provider %s with", name)
	case providerAddress(got) != providerAddress(want):
		differ("the waypoint calls the provider %s at %s instead of %s", name, providerAddress(got), providerAddress(want))
	case got.GetFailureModeAllow() != want.GetFailureModeAllow():
		differ("the provider %s has failOpen: %t in the waypoint, but not in the MeshConfig", name, got.GetFailureModeAllow())
	case !proto.Equal(got, want):
		differ("the waypoint's settings for the provider %s differ from the MeshConfig in %s", name, differingFields(got, want))
	case isRedacted:
		s.note("the credentials for the provider %s are hidden, and were not compared", name)
	}
}

// clearsRouteCache reports whether the MeshConfig sets clearRouteCache for the named provider.
func (s *settingsCheck) clearsRouteCache(name string) bool {
	for _, p := range s.set.MeshConfig.GetExtensionProviders() {
		if p.GetName() == name {
			return p.GetEnvoyExtAuthzHttp().GetClearRouteCache() || p.GetEnvoyExtAuthzGrpc().GetClearRouteCache()
		}
	}
	return false
}

// providerAddress returns the cluster and the protocol with which config calls its
// provider.
func providerAddress(config extAuthzConfig) string {
	if network, ok := config.(*networkextauthzv3.ExtAuthz); ok {
		return network.GetGrpcService().GetEnvoyGrpc().GetClusterName() + " (gRPC)"
	}
	http, _ := config.(*httpextauthzv3.ExtAuthz)
	if service := http.GetHttpService(); service != nil {
		return service.GetServerUri().GetCluster() + " (HTTP)"
	}
	return cmp.Or(http.GetGrpcService().GetEnvoyGrpc().GetClusterName(), "an unknown address") + " (gRPC)"
}

// differingFields names the fields in which a and b, two messages of one type,
// differ. It leaves out the values, which can be credentials.
func differingFields(a, b proto.Message) string {
	var names []string
	fields := a.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		if !a.ProtoReflect().Get(field).Equal(b.ProtoReflect().Get(field)) {
			names = append(names, string(field.Name()))
		}
	}
	return strings.Join(names, ", ")
}
