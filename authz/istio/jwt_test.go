package istio

import (
	"fmt"
	"slices"
	"testing"

	"google.golang.org/protobuf/types/known/durationpb"
	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"
)

func TestNoJWTFilterOnTCPPorts(t *testing.T) {
	tokens := []RequestAuthentication{
		{Namespace: "default", Name: "tokens", Spec: &securityv1beta1.RequestAuthentication{
			TargetRefs: []*typev1beta1.PolicyTargetReference{{Kind: "Service", Name: "db"}},
			JwtRules: []*securityv1beta1.JWTRule{
				{Issuer: "https://issuer.example", JwksUri: "https://issuer.example/keys"},
			},
		}},
	}
	for _, tcp := range []bool{false, true} {
		a, err := Authenticate(tokens, Target{
			Objects: []Object{{Kind: "Service", Namespace: "default", Name: "db"}}, TCP: tcp,
		})
		if err != nil {
			t.Fatal(err)
		}
		if filter, skipped := a.HTTPFilter() != nil, len(a.Skipped) == 1; filter == tcp || skipped != tcp {
			t.Errorf("TCP %v: there is a filter: %v; skipped: %v", tcp, filter, a.Skipped)
		}
	}
}

// tokensOf reads a RequestAuthentication named tokens, of which the fields of the spec are given.
func parseRequestAuthentication(t *testing.T, namespace, fields string) RequestAuthentication {
	t.Helper()
	_, objects := parsePolicies(t, fmt.Sprintf(
		"{kind: RequestAuthentication, metadata: {namespace: %s, name: tokens}, spec: {%s}}", namespace, fields))
	return objects[0]
}

// A ztunnel sees no requests, and an object without rules asks for nothing.
func TestNoJWTFilterForZtunnelOrEmptyRules(t *testing.T) {
	for fields, target := range map[string]Target{
		`jwtRules: [{issuer: a, jwks: "{}"}]`: {Workload: &Workload{Namespace: "default", Mode: Ambient}},
		helloworldTargetRefs:                  helloworldTarget,
	} {
		a, err := Authenticate([]RequestAuthentication{parseRequestAuthentication(t, "default", fields)}, target)
		if err != nil || a.Config != nil {
			t.Errorf("%s: %+v, %v", fields, a, err)
		}
	}
}

// What the API server refuses of a rule. Target.Unvalidated takes it.
func TestInvalidJWTRulesAreRejected(t *testing.T) {
	const timeout = "timeout: must be a whole number of milliseconds, at least 1ms"
	for fields, want := range map[string]string{
		`timeout: 0.001s`:                     "",
		`timeout: 0s`:                         timeout,
		`timeout: 0.0015s`:                    timeout,
		`fromParams: [""]`:                    "fromParams: values must not be empty",
		`fromCookies: [""]`:                   "fromCookies: values must not be empty",
		`outputClaimToHeaders: [{header: a}]`: "outputClaimToHeaders[0]: header and claim must both be set",
		`outputClaimToHeaders: [{claim: a}]`:  "outputClaimToHeaders[0]: header and claim must both be set",
		`jwksUri: "http://a:b/"`:              `jwksUri: parse "http://a:b/": invalid port ":b" after host`,

		`jwksUri: "http://a:99999999999999999999/"`: `jwksUri: strconv.Atoi: parsing "99999999999999999999": value out of range`,
	} {
		objects := []RequestAuthentication{
			parseRequestAuthentication(t, "default",
				helloworldTargetRefs+`, jwtRules: [{issuer: a, jwks: "{}", `+fields+`}]`),
		}
		target := helloworldTarget
		if _, err := Authenticate(objects,
			target); errorWithoutPrefix(err, "RequestAuthentication default/tokens: jwtRules[0].") != want {
			t.Errorf("%s: %v, want %q", fields, err, want)
		}
		target.Unvalidated = true
		if _, err := Authenticate(objects, target); err != nil {
			t.Errorf("%s, unvalidated: %v", fields, err)
		}
	}
}

// Where it cannot be told what an object is for, that alone is said of it.
func TestInvalidRequestAuthenticationsAreRejected(t *testing.T) {
	valid := func() RequestAuthentication {
		return parseRequestAuthentication(t, "default", helloworldTargetRefs+`, jwtRules: [{issuer: a, jwks: "{}"}]`)
	}
	notText, noTime := valid(), valid()
	notText.Spec.JwtRules[0].Issuer = "\xff"
	noTime.Spec.JwtRules[0].Timeout = &durationpb.Duration{Seconds: 1, Nanos: -1e6}
	for want, o := range map[string]RequestAuthentication{
		"contains invalid UTF-8": notText,
		"jwtRules[0].timeout: must be a whole number of milliseconds, at least 1ms": noTime,
		"targetRefs: only one of selector, targetRef and targetRefs may be set": parseRequestAuthentication(t,
			"default", helloworldTargetRefs+`, selector: {}, jwtRules: [{}]`),
	} {
		if _, err := Authenticate([]RequestAuthentication{o},
			helloworldTarget); errorWithoutPrefix(err, "RequestAuthentication default/tokens: ") != want {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

// Rules of one issuer stand in the order in which istiod finds them: the waypoint's namespace, the root namespace, the service's.
func TestJWTRuleOrder(t *testing.T) {
	object := func(namespace, ref string) RequestAuthentication {
		return parseRequestAuthentication(t, namespace,
			ref+`, jwtRules: [{issuer: a, jwks: "{}", audiences: [`+namespace+`]}]`)
	}
	target := helloworldTarget
	target.Gateway = Object{Namespace: "infra", Name: "waypoint"}
	a, err := Authenticate([]RequestAuthentication{
		object("default", helloworldTargetRefs),
		object("istio-system",
			`targetRefs: [{group: gateway.networking.k8s.io, kind: GatewayClass, name: istio-waypoint}]`),
		object("infra", waypointTargetRefs),
	}, target)
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range []string{"infra", "istio-system", "default"} {
		if got := a.Config.GetProviders()[fmt.Sprint("origins-", i)].GetAudiences(); !slices.Equal(got,
			[]string{want}) {
			t.Errorf("provider %d is of %v, want %s", i, got, want)
		}
	}
}

// Since 1.28 istiod sorts the claims that are lists in one string, and takes more of them.
func TestSpaceDelimitedClaims(t *testing.T) {
	for v, want := range map[Version][]string{V127: {"scope", "permission"}, Newest: {"permission", "roles", "scope"}} {
		rule := sourcedJWTRule{JWTRule: &securityv1beta1.JWTRule{SpaceDelimitedClaims: []string{"scope", "roles"}}}
		if got := spaceDelimitedClaims(rule, v); !slices.Equal(got, want) {
			t.Errorf("%v: %v, want %v", v, got, want)
		}
	}
}
