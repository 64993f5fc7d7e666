package jwtauthn

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
)

// A jwtFilterFixture compiles filters that share fetched keys and the token
// cache.
type jwtFilterFixture struct {
	filter.ConfigCompiler[filter.HTTPFilter]
	testissuer.Issuer
	stats *metrics.Stats
}

func newJWTFilterFixture(clusters *cluster.Manager) *jwtFilterFixture {
	s := metrics.NewStats()
	return &jwtFilterFixture{
		NewHTTPCompiler(deps.Deps{Stats: s, Clusters: clusters}), testissuer.Shared(), s,
	}
}

// providerJSON returns the JSON of a provider for the issuer "me", with an
// inline RS256 key and the additional fields.
func (f *jwtFilterFixture) providerJSON(t testing.TB, fields string) string {
	t.Helper()
	keys, err := json.Marshal(f.JWKS(t, "RS256"))
	testutil.NoError(t, err)
	return `{"issuer":"me","payload_in_metadata":"payload","local_jwks":{"inline_string":` + string(keys) +
		`}` + fields + `}`
}

// buildFilter compiles a JWT filter with one provider, named "p", whose JSON is
// the argument provider. The argument fields holds additional JSON fields of
// the filter. If they include no rules, every request needs a token from that
// provider.
func (f *jwtFilterFixture) buildFilter(t testing.TB, provider, fields string) filter.HTTPFilter {
	t.Helper()
	if !strings.Contains(fields, `"rules"`) {
		fields += `,"rules":[{"match":{"prefix":"/"},"requires":{"provider_name":"p"}}]`
	}
	return MustCompile(t, f.ConfigCompiler, "jwt",
		ParseJSON(t, &jwtv3.JwtAuthentication{}, `{"providers":{"p":`+provider+`}`+fields+`}`))
}

// runFilter runs f on x. It returns "" if the request passes, and otherwise the
// status and body of the local reply.
func runFilter(f filter.HTTPFilter, x *filter.Exchange) string {
	if f.Request(x) == filter.Continue {
		return ""
	}
	r := x.TakeReply()
	return fmt.Sprint(r.Status, " ", r.Body)
}

func bearerHeader(token string) string { return "authorization: Bearer " + token }

func unixTimeAfter(d time.Duration) string { return fmt.Sprint(time.Now().Add(d).Unix()) }

var base64URL = base64.RawURLEncoding.EncodeToString
