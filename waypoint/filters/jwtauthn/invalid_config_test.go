package jwtauthn

import (
	"strings"
	"testing"

	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
)

// TestInvalidConfigErrorNamesField verifies that invalid or unsupported
// configuration produces no filter, so that no request passes unchecked, and
// that the error names the field.
func TestInvalidConfigErrorNamesField(t *testing.T) {
	w := newJWTFilterFixture(nil)
	good := w.providerJSON(t, "")
	const uses = `,"rules":[{"match":{"prefix":"/"},"requires":{"provider_name":"p"}}]`
	for config, want := range map[string]string{
		`{"providers":{"p":` + w.providerJSON(t, `,"subjects":{"safe_regex":{"regex":"("}}`) + `}` + uses +
			`}`: `providers["p"].subjects: `,
		`{"providers":{"p":{"issuer":"me","local_jwks":{"filename":"/keys"}}}` + uses +
			`}`: `providers["p"].local_jwks: must be inline`,
		`{"providers":{"p":{"issuer":"me","remote_jwks":{"http_uri":{"uri":"keys","cluster":"c","timeout":"1s"}}}}` +
			uses + `}`: `providers["p"].remote_jwks.http_uri.uri: `,
		`{"providers":{"p":` + good +
			`},"rules":[{"match":{"prefix":"/"},"requires":{"provider_name":"q"}}]}`: `rules[0].requires: provider "q"`,
		`{"providers":{"p":` + good +
			`},"rules":[{"match":{"prefix":"/"},"requirement_name":"r"}]}`: `rules[0].requirement_name: "r"`,
		`{"providers":{"p":` + good +
			`},"rules":[{"match":{"safe_regex":{"regex":"("}},"requires":{"provider_name":"p"}}]}`: `rules[0].match.`,
		`{"providers":{"p":` + good +
			`},"requirement_map":{"r":{"requires_all":{"requirements":[{"provider_name":"p"},{"provider_name":"q"}]}}}}`: `requirement_map["r"]: requirements[1]: provider "q"`,
		`{"providers":{"p":` + good +
			`},"requirement_map":{"r":{"requires_any":{"requirements":[{"provider_name":"p"},{"provider_name":"q"}]}}}}`: `requirement_map["r"]: requirements[1]: provider "q"`,
		`{"providers":{"p":` + good +
			`},"filter_state_rules":{"name":"s","requires":{"r":{"provider_name":"q"}}}}`: `filter_state_rules.requires["r"]: provider "q"`,
		`{"providers":{"p":` + good +
			`},"rules":[{"match":{"prefix":"/"},"requires":{"extract_only_without_validation":{}}}]}`: `extract_only_without_validation: `,
		`{"providers":{"p":{}}}`: "JwksSourceSpecifier",
	} {
		f, err := w.New("jwt", ParseJSON(t, &jwtv3.JwtAuthentication{}, config))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("compiling %s = %v, %v; want %q", config, f, err, want)
		}
	}
	if _, err := w.NewPerRouteConfig(&jwtv3.JwtAuthentication{}); err == nil {
		t.Error("NewPerRouteConfig() with a filter config succeeded, want an error")
	}
}
