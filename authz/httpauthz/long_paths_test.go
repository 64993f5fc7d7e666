package httpauthz_test

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// A guardedServer is the middleware, behind [http.StripPrefix] if it has a prefix.
type guardedServer struct {
	options httpauthz.Options
	prefix  string
	source  httpauthz.Source
}

func (s guardedServer) serves(target string) (isServed bool) {
	u, err := url.ParseRequestURI(target)
	if err != nil {
		return false
	}
	r := &http.Request{Method: "GET", Host: "cart", URL: u, RequestURI: target}
	handler := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { isServed = true })
	s.options.Log = slog.New(slog.DiscardHandler)
	http.StripPrefix(s.prefix, s.options.Middleware(handler, s.source)).ServeHTTP(httptest.NewRecorder(), r)
	return isServed
}

// TestLongPathPassesOnlyIfAllVariantsDo sends each path twice: short enough for all of its
// variants to be listed, and with a part repeated until it exceeds the budget. No rule can
// tell how often that part is repeated.
func TestLongPathPassesOnlyIfAllVariantsDo(t *testing.T) {
	random := rand.New(rand.NewPCG(2, 2))
	values := strings.Fields(`/ /* /admin /admin/ /admin* /admin/* /app /app* /app/* /app/admin /app/admin/* /app/v1/*
		/app/~a/* /app/a%20* /app/@a/* *.php */admin /{*} /{*}/admin/{**} /app/{*} /app/{**} /app/{*}/{**} /app/{**}/x`)
	starts := strings.Fields(`/ /app /app/ /app/ /app/ /app/v1/ /app/admin /admin /Admin/ /app/~a/ /app/%7Ea/ /%61pp/`)
	pieces := strings.Fields(`/ / / a admin ADMIN v1 x .php . . /. .. ; ;x %2F %2f %5C \ %2e %252e %252F %3B %3F %23
		%20 %61 %2561 %25 %40a [ %5B | é // %2500`)
	fillers := []string{"z", "z", "z", "%7A", "/./", "//", "/%2e/", ";z"}
	normalizations := []pathnorm.Options{
		pathnorm.Base, pathnorm.MergeSlashes, pathnorm.DecodeAndMergeSlashes, {MergeSlashes: true},
	}
	randomText := func() (text string) {
		for range random.IntN(3) {
			text += pick(random, pieces...)
		}
		return text
	}

	denied := 0
	for range 50 {
		policy := fmt.Sprintf(`%s: {to: [{operation: {%s: [%q, %q]}}]}`, pick(random, "ALLOW", "DENY"),
			pick(random, "paths", "paths", "notPaths"), pick(random, values...), pick(random, values...))
		server := guardedServer{source: loadPolicies(t, policy)}
		for range 40 {
			server.prefix = pick(random, "", "", "/app", "/app/")
			server.options.Paths = pick(random, normalizations...)
			server.options.KeepEscapedSlashes = random.IntN(2) == 0
			before, filler, after := pick(random, starts...)+randomText(), pick(random, fillers...), randomText()
			short := before + strings.Repeat(filler, 4) + after
			if server.serves(short) {
				continue
			}
			denied++
			count := pick(random, 5000, 8100, 9000, 9000, 17_000) / len(filler)
			if server.serves(before + strings.Repeat(filler, count) + after) {
				t.Errorf("%s is denied, but passes with %d times %q\npolicy %s, prefix %q, options %+v",
					short, count, filler, policy, server.prefix, server.options)
			}
		}
	}
	if denied < 400 {
		t.Errorf("%d short paths are denied, want at least 400", denied)
	}
}

func TestOrdinaryLongPathsPass(t *testing.T) {
	coordinates := "/maps/v1/" + strings.Repeat("11.5%2C48.1;", 800) + "1.json"
	key := "/maps/v1//year%3D2027/" + strings.Repeat("%C3%A9t%C3%A9/", 400) + "part-0;1%2F2.json"
	for _, denied := range strings.Fields(`/metrics *.bak */admin /maps/v1/admin* /maps/{**}/admin /maps/{*}/{*}/admin/{**}`) {
		server := guardedServer{source: loadPolicies(t, fmt.Sprintf(`DENY: {to: [{operation: {paths: [%q]}}]}`, denied))}
		for _, target := range []string{coordinates, key} {
			if !server.serves(target) {
				t.Errorf("a DENY of %s stops %.40s", denied, target)
			}
		}
	}
}
