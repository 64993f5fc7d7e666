package message

import (
	"net/http"
	"net/url"
	"strings"
	"testing"
)

// FuzzQueryAndCookies verifies that an application that uses net/http finds no
// value that a filter has not seen, and none after a filter has removed it.
func FuzzQueryAndCookies(f *testing.F) {
	f.Add("key=a&b=c&k%65y=%61", `b=c; key="a"`)
	f.Add("key=a&key=b%", "key=a;key=b")
	f.Add("&key&", " key =; ;")
	f.Fuzz(func(t *testing.T, query, cookies string) {
		// Unlike net/url, Envoy does not read "+" as a space.
		h := &Head{Path: "/?" + strings.ReplaceAll(query, "+", "%20")}
		h.Fields.Append("cookie", cookies)
		params, values := valuesInNetHTTP(h, "key")
		got, ambiguous, ok := h.QueryParam("key", PercentDecode)
		for _, want := range params {
			if !ok || (got != want && !ambiguous) {
				t.Errorf("parameter in %q = %q, %v, but net/url finds %q", h.Path, got, ok, want)
			}
		}
		got, ambiguous, _ = h.Cookie("key")
		for _, cookie := range values {
			// As in Envoy, spaces are trimmed, and a name without "=" is skipped.
			want := strings.TrimSpace(cookie.Value)
			if want != "" && strings.TrimSpace(got) != want && !ambiguous {
				t.Errorf("cookie in %q = %q, but net/http finds %q", cookies, got, want)
			}
		}
		h.DelQueryParam("key")
		h.DelCookie("key")
		if params, values = valuesInNetHTTP(h, "key"); len(params)+len(values) > 0 {
			t.Errorf("parameters %q and cookies %v remain of %q and %q", params, values, query, cookies)
		}
	})
}

func valuesInNetHTTP(h *Head, name string) ([]string, []*http.Cookie) {
	_, query, _ := strings.Cut(h.Path, "?")
	cookies, _ := h.Fields.Get("cookie")
	request := http.Request{URL: &url.URL{RawQuery: query}, Header: http.Header{"Cookie": {cookies}}}
	return request.URL.Query()[name], request.CookiesNamed(name)
}
