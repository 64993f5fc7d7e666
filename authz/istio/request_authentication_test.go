package istio

import (
	"fmt"
	"slices"
	"testing"

	"google.golang.org/protobuf/types/known/durationpb"
	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestNoJWTFilterOnTCPPorts(t *testing.T) {
	tokens := []RequestAuthentication{
		{
			Namespace: "default",
			Name:      "tokens",
			Spec: &securityv1beta1.RequestAuthentication{
				TargetRefs: []*typev1beta1.PolicyTargetReference{{Kind: "Service", Name: "db"}},
				JwtRules: []*securityv1beta1.JWTRule{
					{Issuer: "https://issuer.example", JwksUri: "https://issuer.example/keys"},
				},
			},
		},
	}
	for _, tcp := range []bool{false, true} {
		a, err := Authenticate(tokens, Target{
			Objects: []Object{{Kind: "Service", Namespace: "default", Name: "db"}},
			TCP:     tcp,
		})
		testutil.NoError(t, err)
		if filter, skipped := a.HTTPFilter() != nil, len(a.Skipped) == 1; filter == tcp || skipped != tcp {
			t.Errorf("TCP %v: has a filter = %v, skipped = %v, want a filter only for HTTP", tcp, filter, a.Skipped)
		}
	}
}

// parseRequestAuthentication returns a RequestAuthentication named "tokens"
// whose spec has the given YAML fields.
func parseRequestAuthentication(t *testing.T, namespace, fields string) RequestAuthentication {
	t.Helper()
	_, objects := parsePolicies(t, fmt.Sprintf(
		"{kind: RequestAuthentication, metadata: {namespace: %s, name: tokens}, spec: {%s}}", namespace, fields))
	return objects[0]
}

// TestNoJWTFilterForZtunnelOrEmptyRules verifies that no JWT filter is
// generated for a ztunnel, which does not parse HTTP, or for an object without
// rules.
func TestNoJWTFilterForZtunnelOrEmptyRules(t *testing.T) {
	for fields, target := range map[string]Target{
		`jwtRules: [{issuer: a, jwks: "{}"}]`: {Workload: &Workload{Namespace: "default", Mode: Ambient}},
		helloworldTargetRefs:                  helloworldTarget,
	} {
		a, err := Authenticate([]RequestAuthentication{parseRequestAuthentication(t, "default", fields)}, target)
		if err != nil || a.Config != nil {
			t.Errorf("Authenticate(%s) = %+v, %v, want no filter config and no error", fields, a, err)
		}
	}
}

// TestInvalidJWTRulesAreRejected verifies that JWT rules that the API server
// rejects are errors, unless Target.Unvalidated is set.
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
		`jwksUri: "http://a:b/"`:              `jwksUri: must be a valid http or https URL`,

		`jwksUri: "http://a:99999999999999999999/"`: `jwksUri: strconv.Atoi: parsing "99999999999999999999": value out of range`,
	} {
		objects := []RequestAuthentication{
			parseRequestAuthentication(t, "default",
				helloworldTargetRefs+`, jwtRules: [{issuer: a, jwks: "{}", `+fields+`}]`),
		}
		target := helloworldTarget
		_, err := Authenticate(objects, target)
		if errorWithoutPrefix(err, "RequestAuthentication default/tokens: jwtRules[0].") != want {
			t.Errorf("Authenticate(%s) error = %v, want %q", fields, err, want)
		}
		target.Unvalidated = true
		if _, err := Authenticate(objects, target); err != nil {
			t.Errorf("Authenticate(%s) without validation failed: %v", fields, err)
		}
	}
}

// TestInvalidRequestAuthenticationsAreRejected verifies the errors for invalid
// RequestAuthentication objects. If an object's selector or targetRefs are
// invalid, only that error is reported.
func TestInvalidRequestAuthenticationsAreRejected(t *testing.T) {
	valid := func() RequestAuthentication {
		return parseRequestAuthentication(t, "default", helloworldTargetRefs+`, jwtRules: [{issuer: a, jwks: "{}"}]`)
	}
	notText, noTime := valid(), valid()
	notText.Spec.JwtRules[0].Issuer = "\xff"
	noTime.Spec.JwtRules[0].Timeout = &durationpb.Duration{Seconds: 1, Nanos: -1e6}
	for want, a := range map[string]RequestAuthentication{
		"contains invalid UTF-8": notText,
		"jwtRules[0].timeout: must be a whole number of milliseconds, at least 1ms": noTime,
		"targetRefs: only one of selector, targetRef and targetRefs may be set": parseRequestAuthentication(t,
			"default", helloworldTargetRefs+`, selector: {}, jwtRules: [{}]`),
	} {
		_, err := Authenticate([]RequestAuthentication{a}, helloworldTarget)
		if errorWithoutPrefix(err, "RequestAuthentication default/tokens: ") != want {
			t.Errorf("Authenticate() error = %v, want %q", err, want)
		}
	}
}

// TestJWTRuleOrder verifies that rules with the same issuer keep the order in
// which istiod finds them: the waypoint's namespace, the root namespace, then
// the service's namespace.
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
	testutil.NoError(t, err)
	for i, want := range []string{"infra", "istio-system", "default"} {
		got := a.Config.GetProviders()[fmt.Sprint("origins-", i)].GetAudiences()
		if !slices.Equal(got, []string{want}) {
			t.Errorf("provider %d is of %v, want %s", i, got, want)
		}
	}
}

// TestSpaceDelimitedClaims verifies that, since 1.28, the space-delimited
// claims are sorted and include those that the rule declares.
func TestSpaceDelimitedClaims(t *testing.T) {
	for v, want := range map[Version][]string{V127: {"scope", "permission"}, Newest: {"permission", "roles", "scope"}} {
		rule := sourcedJWTRule{JWTRule: &securityv1beta1.JWTRule{SpaceDelimitedClaims: []string{"scope", "roles"}}}
		if got := spaceDelimitedClaims(rule, v); !slices.Equal(got, want) {
			t.Errorf("spaceDelimitedClaims() in %v = %v, want %v", v, got, want)
		}
	}
}
