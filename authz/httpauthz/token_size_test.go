package httpauthz_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestTokenSizeIsLimitedInEachLocation(t *testing.T) {
	withData := func(size int) string { return signed(t, `{"iss": "a", "data": "`+strings.Repeat("x", size)+`"}`) }
	const tooLarge = "Jwt is larger than 128 KiB"
	chain := allowAllWith(t, inlineRule(t, "a", ", fromHeaders: [{name: x-token}], fromParams: [token], fromCookies: [token]"))
	for location, put := range map[string]func(*http.Request, string){
		"header":    func(r *http.Request, token string) { r.Header.Set("X-Token", token) },
		"parameter": func(r *http.Request, token string) { *r = *requestWithToken("/?token="+token, "") },
		"cookie":    func(r *http.Request, token string) { r.Header.Set("Cookie", "token="+token) },
	} {
		r := requestWithToken("/", "")
		put(r, withData(95<<10)) // 127 KiB in base64
		if w, served := serveWith(httpauthz.Options{}, chain, r); served == nil {
			t.Errorf("%s below the limit: got status %d (%s), want the request served", location, w.Code, w.Body)
		}

		var log testutil.Buffer
		put(r, withData(96<<10))
		w, _ := serveWith(httpauthz.Options{Log: log.Logger()}, chain, r)
		if w.Code != http.StatusUnauthorized || w.Body.String() != tooLarge+"\n" {
			t.Errorf("%s beyond the limit: got status %d (%s), want 401 (%s)", location, w.Code, w.Body, tooLarge)
		}
		if log.Count(tooLarge) != 1 {
			t.Errorf("%s: the log does not name the limit:\n%s", location, &log)
		}
	}
}
