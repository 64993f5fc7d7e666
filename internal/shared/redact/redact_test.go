package redact

import (
	"strings"
	"testing"
)

func TestPath(t *testing.T) {
	for _, c := range []struct{ path, want, masked string }{
		{"/cart/7", "/cart/7", "/cart/7"},
		{"/cart?key=a/b;c", "/cart", "/cart?(redacted)"},
		{"/cart#key", "/cart", "/cart#(redacted)"},
		{"/cart;id=a;b/7;c?d", "/cart/7", "/cart;(redacted)/7;(redacted)?(redacted)"},
		{"/cart%3Bid=a/7%3bb", "/cart/7", "/cart;(redacted)/7;(redacted)"},
	} {
		if got := Path(c.path); got != c.want {
			t.Errorf("Path(%q) = %q, want %q", c.path, got, c.want)
		}
		if got := MaskPath(c.path); got != c.masked {
			t.Errorf("MaskPath(%q) = %q, want %q", c.path, got, c.masked)
		}
	}
	for expr, want := range map[string]string{`/a(/.*)?`: `/a(/.*)?`, `/a\?key=b`: `/a\?(redacted)`} {
		if got := MaskPathRegex(expr); got != want {
			t.Errorf("MaskPathRegex(%q) = %q, want %q", expr, got, want)
		}
	}
}

func TestMessage(t *testing.T) {
	const token = "eyJhbGciOiJSUzI1NiJ9.c2VjcmV0.c2lnbmF0dXJl"
	for _, c := range []struct{ name, value, text, want string }{
		{"x-anything", token, "bad key " + token + " for cart", "bad key (redacted) for cart"},
		{"x-anything", token, `bad key "` + token[:20] + `..."`, `bad key "(redacted)"`},
		{"x-anything", "password1", "user_password1x, password1", "(redacted), (redacted)"},
		{"x-pin", "1234", "pin 1234, not 12345", "pin (redacted), not 12345"},
		{"x-key", "alice:SECRET6", "bad key SECRET6", "bad key (redacted)"},
		{"x-forwarded-host", "cart:8080", "dial 10.0.0.1:8080", "dial 10.0.0.1:8080"},
		{"x-attempt", "1", "script:1: failed", "script:1: failed"},
		{"cookie", "a=b; session=abcdef", "no session abcdef", "no session (redacted)"},
		{":path", "/cart;id=abcd/items?code=efgh&ijkl==", "/cart/items: code abcd efgh ijkl",
			"/cart/items: code (redacted) (redacted) (redacted)"},
		{":path", "/?a=x%2Fy+z%2Fw1", "x%2Fy+z%2Fw1 x/y+z/w1 z/w1", "(redacted) (redacted) (redacted)"},
		{":path", "/?a=x%2Fy%z+w%2F12", "x/y%z w/12", "(redacted) (redacted)"},
		{"x-envoy-original-path", "/cart?code=efgh", "/cart efgh", "/cart (redacted)"},
		{"host", "cart.shop", "cart.shop is down", "cart.shop is down"},
		{"x-anything", "abcd redacted", "abcd", "(redacted)"},
		{"x-anything", token, strings.Repeat(" ", 590) + token, strings.Repeat(" ", 590) + "…"},
	} {
		m := NewMessage(c.text)
		m.RemoveHeader(c.name, c.value)
		if got := m.String(); got != c.want {
			t.Errorf("%q without %s: %s = %q, want %q", c.text, c.name, c.value, got, c.want)
		}
	}
}
