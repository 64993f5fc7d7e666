package jwtauthn

import (
	"maps"
	"reflect"
	"slices"
	"strconv"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// FuzzAlteredToken edits a valid token, and verifies that the filter accepts no
// claims other than those that were signed, even with the original in its cache.
// The input is an edit and not a token, because each process has its own keys.
func FuzzAlteredToken(f *testing.F) {
	fixture := newJWTFilterFixture(nil)
	algs := slices.Sorted(maps.Keys(fixture.Issuer))
	keys := strconv.Quote(fixture.JWKS(f, algs...))
	jwtFilter := fixture.buildFilter(f,
		`{"issuer":"me","payload_in_metadata":"payload","local_jwks":{"inline_string":`+keys+`}}`, "")
	want := map[string]any{"iss": "me", "sub": "ann"}
	var tokens []string
	for i, alg := range algs {
		tokens = append(tokens, fixture.Sign(f, alg, `{"iss":"me","sub":"ann"}`))
		f.Add(uint8(i), uint16(0), uint16(0), "")
		f.Add(uint8(i), uint16(67), uint16(1), "v") // "ann" becomes "aon"
		f.Add(uint8(i), uint16(999), uint16(0), "==")
	}
	f.Fuzz(func(t *testing.T, alg uint8, offset, deleted uint16, inserted string) {
		original := tokens[int(alg)%len(tokens)]
		if reply := runFilter(jwtFilter, filtertest.New("GET", "/", bearerHeader(original))); reply != "" {
			t.Fatalf("the original token was rejected: %s", reply)
		}
		start := min(int(offset), len(original))
		end := min(start+int(deleted), len(original))
		altered := original[:start] + inserted + original[end:]
		x := filtertest.New("GET", "/", bearerHeader(altered))
		if runFilter(jwtFilter, x) != "" {
			return
		}
		if got := x.Metadata.Get(metadataNamespace, "payload").AsInterface(); !reflect.DeepEqual(got, want) {
			t.Errorf("token %q was accepted with the claims %v, want %v", altered, got, want)
		}
	})
}
