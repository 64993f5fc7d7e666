package jwtauthn

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtverify"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
)

func TestShortSecretIsLoggedOnce(t *testing.T) {
	for _, c := range []struct {
		alg             string
		bytes, warnings int
	}{{"HS256", 31, 1}, {"HS256", 32, 0}, {"", 31, 1}, {"HS512", 63, 1}, {"HS512", 64, 0}} {
		var log bytes.Buffer
		f := newJWTFilterFixture(nil)
		f.ConfigCompiler = NewHTTPCompiler(deps.Deps{
			Stats: f.stats,
			Log:   slog.New(slog.NewTextHandler(&log, nil)),
		})
		jwks := fmt.Sprintf(`{"keys":[{"kty":"oct","alg":%q,"k":%q}]}`, c.alg, base64URL(make([]byte, c.bytes)))
		for range 2 {
			f.buildFilter(t, fmt.Sprintf(`{"issuer":"me","local_jwks":{"inline_string":%q}}`, jwks), "")
		}
		if got := strings.Count(log.String(), "short HMAC secret"); got != c.warnings {
			t.Errorf("%q with %d bytes: got %d warnings, want %d", c.alg, c.bytes, got, c.warnings)
		}
	}
}

// TestSeparatorAfterPrefixIsSkipped verifies that a rule's prefix need not
// include the characters between it and the token.
func TestSeparatorAfterPrefixIsSkipped(t *testing.T) {
	w := newJWTFilterFixture(nil)
	f := w.buildFilter(t, w.providerJSON(t, `,"from_headers":[{"name":"x-auth","value_prefix":"Bearer"}]`), "")
	token := w.Sign(t, "RS256", `{"iss":"me"}`)
	for separator, want := range map[string]string{
		"": "", " ": "", "   ": "", ": ": "", "=": "", " x.": "401 " + jwtverify.StatusBadFormat.String(),
	} {
		if got := runFilter(f, filtertest.New("GET", "/", "x-auth: Bearer"+separator+token)); got != want {
			t.Errorf("separator %q: got %q, want %q", separator, got, want)
		}
	}
}
