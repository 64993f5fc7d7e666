package conformance

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	hcmSettings = `"normalizePath": true`
	opaMesh     = "---\nextensionProviders: [{name: opa, envoyExtAuthzGrpc: {service: opa.example, port: 9000}}]\n"
	loginRule   = `{issuer: login, audiences: [shop, cart], jwks: '{"keys":[{"kid":"a"},{"kid":"b"}]}'}`
)

func authentication(name, spec string) string {
	return strings.Replace(rulePolicy(name, spec), kindPolicy, kindAuthentication, 1)
}

func envoyFilter(value string) string {
	return fmt.Sprintf(`---
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: patch}
spec: {%s, configPatches: [{applyTo: NETWORK_FILTER, patch: {operation: MERGE, value: {typed_config: {%s}}}}]}
`, onGateway, value)
}

// withHCM returns the replacement that adds settings to each connection manager.
func withHCM(settings string) []string { return []string{hcmSettings, hcmSettings + ", " + settings} }

// swapFilters returns an edit that swaps the HTTP filter with index i and the next.
func swapFilters(i int) func(string) string {
	return func(dump string) string {
		list := regexp.MustCompile(`(?s)"httpFilters": \[(.*)\],\n  "@type"`).FindStringSubmatch(dump)[1]
		filters := strings.Split(list, ",\n")
		filters[i], filters[i+1] = filters[i+1], filters[i]
		return strings.Replace(dump, list, strings.Join(filters, ",\n"), 1)
	}
}

func TestJWTSettings(t *testing.T) {
	rules := func(list string) string { return authentication("login", onCart+", jwtRules: ["+list+"]") }
	edited := func(old, replacement string) string { return rules(strings.Replace(loginRule, old, replacement, 1)) }
	login := rules(loginRule)
	const fetchedRule = `{issuer: login, audiences: [shop, cart], jwksUri: "https://login.example/keys"}`
	const localKeys = `"localJwks":{"inlineString":"{\"keys\":[{\"kid\":\"fetched\"}]}"}`
	fetched := rules(fetchedRule)
	const loginKeys = `"{\"keys\":[{\"kid\":\"a\"},{\"kid\":\"b\"}]}"`
	hiding := func(count string) []string { return []string{loginKeys, `"` + redacted + count + `"`} }
	withSecret := edited(`{"kid":"a"},{"kid":"b"}`, `{"kty":"oct","k":"c2VjcmV0"}`)
	withRepeatedSecret := edited(`{"kid":"a"},{"kid":"b"}`, `{"kty":"oct","k":"c2VjcmV0"},{"kid":"b","kty":"oct","k":"c2VjcmV0"}`)
	withMixedKeys := edited(`{"kid":"a"}`, `{"kty":"oct","k":"c2VjcmV0"}`)
	runRuleTests(t, []ruleTest{
		{name: "same", intended: login, loaded: login, want: proved()},
		{name: "same on 1.24", intended: login, loaded: login, release: "1.24", want: proved()},
		{name: "order of audiences", intended: login, loaded: edited("shop, cart", "cart, shop"), want: proved()},
		{name: "order of keys", intended: login, loaded: edited(`"a"},{"kid":"b"`, `"b"}, {"kid":"a"`), want: proved()},
		{name: "removed issuer", intended: login, loaded: rules(loginRule + ", {issuer: test, jwks: '{}'}"), want: different(`issuer "test"`)},
		{name: "missing filter", intended: login, want: different(`lacks a JWT rule for the issuer "login"`)},
		{name: "stale audience", intended: login, loaded: edited("cart", "test"), want: different("other audiences")},
		{name: "stale key", intended: login, loaded: edited(`"b"`, `"c"`), want: different("other keys")},
		{
			name: "hidden secret", intended: withSecret, loaded: login, replace: hiding(" 1 key"),
			want: unchecked(`the dump hides the secret of the issuer "login"; to test it`),
		},
		{name: "secret that was not revoked", intended: withSecret, loaded: login, replace: hiding(" 2 keys"), want: different("other keys (2 keys in all)")},
		{name: "repeated secret", intended: withRepeatedSecret, loaded: login, replace: hiding(" 2 keys"), want: different("other keys")},
		{name: "dump without the number", intended: withSecret, loaded: login, replace: hiding(""), want: unchecked("and their number")},
		{name: "secret beside a public key", intended: withMixedKeys, loaded: login, replace: hiding(" 2 keys"), want: unchecked("other keys than HMAC")},
		{name: "hidden key that should be public", intended: login, loaded: login, replace: hiding(" 2 keys"), want: different("other keys")},
		{name: "stale location", intended: login, loaded: edited("{", "{fromParams: [t], "), want: different("from_params")},
		{name: "token no longer optional", intended: edited("{", "{presence: REQUIRED, "), loaded: login, want: different("require")},
		{name: "exempt path", intended: login, loaded: login, replace: []string{`"prefix":"/"`, `"prefix":"/api"`}, want: different("require")},
		{name: "keys that istiod fetched", intended: fetched, loaded: fetched, want: proved().noting("keys of the issuer")},
		{
			name: "keys that the proxy fetches", intended: fetched, loaded: fetched,
			replace: []string{localKeys, `"remoteJwks":{"httpUri":{"uri":"https://login.example/keys"}}`},
			want:    proved().noting("keys of the issuer"),
		},
		{
			name: "hidden query of jwksUri", intended: strings.Replace(fetched, "/keys", "/keys?a=1", 1), loaded: fetched,
			replace: []string{localKeys, `"remoteJwks":{"httpUri":{"uri":"https://login.example/keys?[redacted]"}}`},
			want:    proved().noting("keys of the issuer"),
		},
		{
			name: "stale query of jwksUri", intended: strings.Replace(fetched, "/keys", "/keys?a=1", 1), loaded: fetched,
			replace: []string{localKeys, `"remoteJwks":{"httpUri":{"uri":"https://login.example/keys?a=2"}}`},
			want:    different("other keys"),
		},
		{
			name: "stale jwksUri", intended: fetched, loaded: fetched,
			replace: []string{localKeys, `"remoteJwks":{"httpUri":{"uri":"https://test.example/keys"}}`},
			want:    different("other keys"),
		},
		{
			name: "one issuer in another order", intended: rules(fetchedRule + ", " + loginRule), loaded: rules(loginRule + ", " + fetchedRule),
			want: proved().noting("keys of the issuer"),
		},
		{name: "input without RequestAuthentications", loaded: login, want: unchecked("add them with -f")},
		{
			name: "input with those of another namespace", loaded: login, want: unchecked("add them with -f"),
			intended: strings.Replace(login, "name: login", "name: login, namespace: blog", 1),
		},
		{
			name: "filter of an EnvoyFilter", intended: login + envoyFilter("http_filters: [{name: jwt_authn}]"), loaded: edited("cart", "test"),
			want: unchecked("EnvoyFilter shop/patch"),
		},
		{
			name: "second filter", intended: login, loaded: login, want: unchecked("JWT filter"),
			replace: []string{`"httpFilters": [`, `"httpFilters": [{"name": "jwt", "typedConfig": {"@type": "x/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication"}},`},
		},
		{
			name: "filter of another type", replace: []string{`"httpFilters": [`, `"httpFilters": [{"name": "envoy.filters.http.jwt_authn"}`},
			want: unchecked("JWT filter"),
		},
		{name: "malformed keys", intended: edited(`"keys":[`, "a"), loaded: edited(`"keys":[`, "b"), want: different("other keys")},
		{
			name: "disabled", intended: login, loaded: login, replace: []string{`"httpFilters": [{`, `"httpFilters": [{"disabled": true, `},
			want: unchecked("JWT filter"),
		},
	})
}

func TestProviderSettings(t *testing.T) {
	custom := rulePolicy("ask", onCart+", action: CUSTOM, provider: {name: opa}, rules: [{}]")
	intended := custom + opaMesh
	edited := func(old, replacement string) string { return strings.Replace(intended, old, replacement, 1) }
	dryRun := edited("name: ask", `name: ask, annotations: {istio.io/dry-run: "true"}`)
	const tcp = "---\n{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {ports: [{name: tcp, port: 1}]}}\n"
	onTCP := tcp + strings.Replace(intended, "name: cart", "name: db", 1)
	withHeader := edited("Grpc: {", "Http: {includeAdditionalHeadersInCheck: {x-caller: hunter2}, ")
	hideHeader := []string{"hunter2", redacted}
	rerouting := edited("9000", "9000, clearRouteCache: true")
	clearRoute := []string{`"grpcService"`, `"clearRouteCache":true,"grpcService"`}
	runRuleTests(t, []ruleTest{
		{name: "clearRouteCache on 1.32", intended: rerouting, loaded: rerouting, want: proved()},
		{name: "clearRouteCache on 1.33", intended: rerouting, loaded: rerouting, replace: clearRoute, want: proved()},
		{name: "stale clearRouteCache", intended: intended, loaded: intended, replace: clearRoute, want: different("clear_route_cache")},
		{name: "hidden header", intended: withHeader, loaded: withHeader, replace: hideHeader, want: proved().noting("were not compared")},
		{name: "stale header", intended: withHeader, loaded: withHeader, replace: []string{"hunter2", "old"}, want: different("http_service")},
		{
			name: "hidden header with another name", intended: withHeader, loaded: strings.Replace(withHeader, "x-caller", "x-old", 1),
			replace: hideHeader, want: different("http_service"),
		},
		{name: "same", intended: intended, loaded: intended, want: proved()},
		{name: "same on 1.27", intended: intended, loaded: intended, release: "1.27", want: proved()},
		{name: "dry run", intended: dryRun, loaded: dryRun, want: proved()},
		{name: "dry run on 1.27", intended: dryRun, loaded: dryRun, release: "1.27", want: proved()},
		{name: "address", intended: intended, loaded: edited("9000", "9001"), want: different("outbound|9001||opa.example")},
		{name: "protocol", intended: intended, loaded: edited("Grpc", "Http"), want: different("(HTTP) instead of")},
		{name: "failOpen", intended: intended, loaded: edited("9000", "9000, failOpen: true"), want: different("failOpen: true")},
		{name: "other setting", intended: intended, loaded: edited("9000", "9000, statusOnError: '200'"), want: different("status_on_error")},
		{
			name: "never called", intended: intended, loaded: intended, replace: []string{`"prefix":"istio-ext-authz-opa"`, `"prefix":"other"`},
			want: different("does not call").noting("comes from an EnvoyFilter"),
		},
		{name: "undefined provider", intended: edited("opa,", "other,"), loaded: edited("opa,", "other,"), want: proved()},
		{name: "no MeshConfig", intended: custom, loaded: intended, want: proved().noting("no MeshConfig")},
		{name: "TCP", intended: onTCP, loaded: onTCP, want: proved(), more: []portWant{proved().at("Service/shop/db:1")}},
		{
			name: "address on TCP", intended: onTCP, loaded: strings.Replace(onTCP, "9000", "9001", 1),
			want: proved(), more: []portWant{different("9001").at("Service/shop/db:1")},
		},
	})
}

func TestConnectionManagerSettings(t *testing.T) {
	paths := rulePolicy("admin", onCart+`, action: DENY, rules: [{to: [{operation: {notPaths: ["/a/*"]}}]}]`)
	remote := rulePolicy("office", onCart+", rules: [{from: [{source: {remoteIpBlocks: [192.0.2.0/24]}}]}]")
	notRemote := strings.Replace(remote, "remoteIp", "notRemoteIp", 1)
	audit := strings.Replace(paths, "DENY", "AUDIT", 1)
	template := strings.Replace(paths, "/a/*", "/a/{*}", 1)
	condition := rulePolicy("admin", onCart+`, action: DENY, rules: [{when: [{key: "request.headers[:path]", values: [/a]}]}]`)
	custom := rulePolicy("ask", onCart+", action: CUSTOM, provider: {name: opa}, rules: [{}]")
	const merging = "---\npathNormalization: {normalization: MERGE_SLASHES}\n"
	const mergingProxies = "---\ntrustDomain: cluster.local\ndefaultConfig: {connectionSettings: {httpMergeSlashes: true}}\n"
	const defaults = "---\ntrustDomain: cluster.local\n"
	mergeSlashes := withHCM(`"mergeSlashes": true`)
	oneHop := withHCM(`"xffNumTrustedHops": 1`)
	runRuleTests(t, []ruleTest{
		{name: "same normalization", intended: paths + merging, loaded: paths, replace: mergeSlashes, want: proved()},
		{name: "missing normalization", intended: paths + merging, loaded: paths, want: different("MERGE_SLASHES")},
		{name: "leftover normalization", intended: paths + defaults, loaded: paths, replace: mergeSlashes, want: different("BASE")},
		{name: "connectionSettings", intended: paths + mergingProxies, loaded: paths, replace: mergeSlashes, want: proved()},
		{name: "missing connectionSettings", intended: paths + mergingProxies, loaded: paths, want: different("path normalization")},
		{
			name: "connectionSettings override the normalization", loaded: paths, want: proved(),
			intended: paths + merging + "defaultConfig: {connectionSettings: {httpMergeSlashes: false}}\n",
		},
		{name: "no rule tests the path", intended: remote + merging, loaded: remote, want: proved()},
		{name: "no MeshConfig", intended: paths, loaded: paths, replace: mergeSlashes, want: proved().noting("no MeshConfig")},
		{name: "no normalization", intended: paths, loaded: paths, replace: []string{hcmSettings + ",", ""}, want: unchecked("does not normalize")},
		{
			name: "normalization of an EnvoyFilter", intended: paths + defaults + envoyFilter("merge_slashes: true"), loaded: paths,
			replace: mergeSlashes, want: unchecked("EnvoyFilter shop/patch"),
		},
		{name: "trusted hops", intended: remote, loaded: remote, replace: oneHop, want: unchecked("add it with -f")},
		{name: "intended hops", intended: remote + envoyFilter("xff_num_trusted_hops: 1"), loaded: remote, replace: oneHop, want: proved()},
		{
			name: "stale hops", intended: remote + envoyFilter("xff_num_trusted_hops: 12"), loaded: remote, replace: oneHop,
			want: different("trusted hops"),
		},
		{name: "missing hops", intended: remote + envoyFilter("xff_num_trusted_hops: 1"), loaded: remote, want: unchecked("trusted hops")},
		{
			name: "detection of the remote IP", intended: remote, loaded: remote,
			replace: withHCM(`"originalIpDetectionExtensions": [{"name": "header"}]`), want: unchecked("from an extension"),
		},
		{name: "only AUDIT tests the path", intended: audit + merging, loaded: audit, want: proved()},
		{name: "path template", intended: template + merging, loaded: template, want: different("MERGE_SLASHES")},
		{name: "condition on the path", intended: condition + merging, loaded: condition, want: different("MERGE_SLASHES")},
		{name: "provider gets the path", intended: custom + merging + opaMesh[4:], loaded: custom + opaMesh, want: different("MERGE_SLASHES")},
		{name: "provider gets the remote IP", intended: custom + opaMesh, loaded: custom + opaMesh, replace: oneHop, want: unchecked("trusted hops")},
		{name: "negated remote IP", intended: notRemote, loaded: notRemote, replace: oneHop, want: unchecked("trusted hops")},
		{name: "no rule tests the remote IP", intended: paths, loaded: paths, replace: oneHop, want: proved()},
		{
			name: "use_remote_address", intended: remote, loaded: remote, replace: withHCM(`"useRemoteAddress": true`),
			want: unchecked("use_remote_address"),
		},
	})
}

// TestClusterShowsAbsence verifies that a leftover setting, which files only put in
// doubt, is a difference if the input is known to be complete.
func TestClusterShowsAbsence(t *testing.T) {
	remote := ruleMesh + rulePolicy("office", onCart+", rules: [{from: [{source: {remoteIpBlocks: [192.0.2.0/24]}}]}]")
	with := func(setting string) string {
		return strings.NewReplacer(withHCM(setting)...).Replace(listenersOf(remote, ""))
	}
	set := testutil.Must(manifest.Read([]manifest.SourceFile{{Name: "cluster.yaml", Data: []byte(remote)}}, manifest.Options{
		Namespace: "shop",
		Coverage:  manifest.Coverage{Complete: []manifest.Extent{{Kind: "EnvoyFilter"}, {Kind: kindAuthentication}}},
	}))
	for reason, listeners := range map[string]string{
		"trusted hops":       with(`"xffNumTrustedHops": 1`),
		"use_remote_address": with(`"useRemoteAddress": true`),
		`issuer "login"`:     listenersOf(remote+authentication("login", onCart+", jwtRules: ["+loginRule+"]"), ""),
	} {
		dumps := []DumpSource{replicaWith(listeners, gowaypointUserAgent)}
		got := testutil.Must(CheckRules(t.Context(), set, RuleOptions{Options: Options{Gateway: "shop/waypoint"}}, dumps))
		want := different(reason)
		want.check(t, &got[0])
	}
}

func TestFiltersAroundRules(t *testing.T) {
	// The filters are the CUSTOM rules, ext_authz, JWT, DENY and ALLOW.
	all := opaMesh + authentication("login", onCart+", jwtRules: ["+loginRule+"]") +
		rulePolicy("ask", onCart+", action: CUSTOM, provider: {name: opa}, rules: [{}]") +
		rulePolicy("put", onCart+", action: DENY, rules: [{to: [{operation: {methods: [PUT]}}]}]") +
		rulePolicy("users", onCart+`, rules: [{from: [{source: {requestPrincipals: ["*"]}}]}]`)
	first := func(filter string) []string { return []string{`"httpFilters": [`, `"httpFilters": [` + filter + ","} }
	tests := []ruleTest{
		{name: "istiod's order", want: proved()},
		{name: "provider before its rules", edit: swapFilters(0), want: different("order")},
		{name: "JWT before the provider", edit: swapFilters(1), want: different("order")},
		{name: "rules before JWT", edit: swapFilters(2), want: different("order")},
		{name: "ALLOW before DENY", edit: swapFilters(3), want: proved()},
		{
			name: "router first", replace: first(`{"name": "router", "typedConfig": {"@type": "x/envoy.extensions.filters.http.router.v3.Router"}}`),
			want: different("order").noting("router"),
		},
		{name: "plugin first", replace: first(`{"name": "plugin"}`), want: proved().noting(`"plugin" runs before the rules`)},
		{
			name: "setting of another filter", want: proved(),
			replace: withHCM(`"routeConfig": {"typedPerFilterConfig": {"envoy.filters.http.cors": {}}}`),
		},
		{name: "routes elsewhere", replace: withHCM(`"rds": {"routeConfigName": "r"}`), want: unchecked("its routes")},
	}
	for _, filter := range []string{"rbac", "ext_authz", "jwt_authn"} {
		tests = append(tests, ruleTest{
			name:    "route turns off " + filter,
			replace: withHCM(`"routeConfig": {"virtualHosts": [{"routes": [{"typedPerFilterConfig": {"envoy.filters.http.` + filter + `": {"disabled": true}}}]}]}`),
			want:    unchecked(filter),
		})
	}
	for i := range tests {
		tests[i].intended = all
		tests[i].loaded = all
	}
	runRuleTests(t, tests)
}

// TestUnreadableObjectsLeaveDoubt verifies that a setting is no difference if the
// objects that may intend it cannot be listed.
func TestUnreadableObjectsLeaveDoubt(t *testing.T) {
	remote := ruleMesh + rulePolicy("office", onCart+", rules: [{from: [{source: {remoteIpBlocks: [192.0.2.0/24]}}]}]")
	for kind, listeners := range map[string]string{
		"EnvoyFilter":      strings.NewReplacer(withHCM(`"xffNumTrustedHops": 1`)...).Replace(listenersOf(remote, "")),
		kindAuthentication: listenersOf(remote+authentication("login", onCart+", jwtRules: ["+loginRule+"]"), ""),
	} {
		set := testutil.Must(manifest.Read([]manifest.SourceFile{{Name: "cluster.yaml", Data: []byte(remote)}}, manifest.Options{
			Namespace: "shop",
			Coverage: manifest.Coverage{
				Complete:   []manifest.Extent{{}},
				Unreadable: []manifest.Extent{{Kind: kind, Namespace: "istio-system"}},
			},
		}))
		dumps := []DumpSource{replicaWith(listeners, gowaypointUserAgent)}
		got := testutil.Must(CheckRules(t.Context(), set, RuleOptions{Options: Options{Gateway: "shop/waypoint"}}, dumps))
		want := unchecked("cannot be listed")
		want.check(t, &got[0])
	}
}
