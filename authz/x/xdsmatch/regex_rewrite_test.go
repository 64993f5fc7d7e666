package xdsmatch

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
)

func TestRegexRewriteOfPrefix(t *testing.T) {
	for _, c := range []struct{ pattern, substitution, path, prefix, replacement string }{
		{`^/app(/?)(.*)`, `/\2`, "/app/a?b", "/app/", "/"},
		{`^/v1\.0(/?)(.*)`, `/\2`, "/v1.0", "/v1.0", "/"},
		{`^/app/?(.*)$`, `/\1`, "/appadmin", "/app", "/"},
		{`^/app/?(.*)$`, `/\1`, "/other", "", ""},
		{`/app(/|$)(.*)`, `/v2/\2`, "/app//a", "/app/", "/v2/"},
		{`/app(?:/|$)(.*)`, `/\1`, "/appadmin", "", ""},
		{`^/app/(.+)`, `/\1`, "/app/a", "/app/", "/"},
		{`^/app(/.*)?$`, `\1`, "/app/a", "/app", ""},
		{`^/app(/.*)$`, `\1`, "/appadmin", "", ""},
		{`^/app(.*)`, `\1`, "/appadmin", "/app", "/"},
		{`^(.*)$`, `/v2\1`, "/a", "", "/v2"},
		{`^/app`, `/`, "/appadmin", "/app", "/"},
		// These do more than replace a prefix.
		{`/app`, `/`, "/app/app", "", ""},
		{`^/app$`, `/`, "/appadmin", "", ""},
		{`/.*`, `/all`, "/a", "", ""},
		{`^/app(.*)`, `/all`, "/appadmin", "", ""},
		{`^/app(/?)(.*)`, `/x\1`, "/appadmin", "", ""},
		{`^/app/(.*)`, `/\1/index.html`, "/app/a", "", ""},
		{`^/item-(\d+)$`, `/items/\1`, "/item-7", "", ""},
	} {
		want := authz.PrefixRewrite{Prefix: c.prefix, Replacement: c.replacement}
		if got := ParseRegexRewrite(c.pattern, c.substitution).Rewrite(c.path); got != want {
			t.Errorf("%#q to %#q changes %q by %+v, want %+v", c.pattern, c.substitution, c.path, got, want)
		}
	}
}

func TestRegexRewriteFindsHiddenDots(t *testing.T) {
	const tenant, static = `^/t/[^/]+/(.*)`, `/static/\1`
	for _, c := range []struct {
		pattern, substitution, path string
		want                        bool
	}{
		{tenant, static, "/t/a/..%2Fadmin", true},
		{tenant, static, "/t/a/%2e%2e%2fadmin", true},
		{tenant, static, "/t/a/%252e%252e%252fadmin", true},
		{tenant, static, "/t/a/..;/admin", true},
		{tenant, static, `/t/a/..\admin`, true},
		{tenant, `static/\1`, "/t/a/..%2Fadmin", true},
		// Without an anchor, the literal can be anywhere.
		{`/app(/|$)(.*)`, `/static/\2`, "/v1/app/..%2Fadmin", true},
		// The expression forms the segment.
		{`^/t/[a-z]+(.*)`, static, "/t/a../admin", true},
		{`^/files/(.*)\.json$`, `/data/\1/index`, "/files/...json", true},
		{`^/(\w*)-(\w*)-(\w*)/(.*)`, `/hosts/\1.\2.\3/\4`, "/--/admin", true},

		{tenant, static, "/t/a/logo.png", false},
		{tenant, static, "/t/a/b%2Fc.png", false},
		{tenant, static, "/t/a/v1..v2", false},
		{tenant, static, "/t/a/b?next=/../c", false},
		{tenant, static, "/other/..%2Fadmin", false}, // not rewritten
		{`/.*`, `/all`, "/a/..%2Fadmin", false},
		{tenant, `/static/../shared/\1`, "/t/a/logo.png", false},
		{tenant, `/static/\2`, "/t/a/..%2Fadmin", false}, // Envoy skips an invalid substitution
	} {
		want := authz.PrefixRewrite{Climbs: c.want}
		if got := ParseRegexRewrite(c.pattern, c.substitution).Rewrite(c.path); got != want {
			t.Errorf("%#q to %#q changes %q by %+v, want %+v", c.pattern, c.substitution, c.path, got, want)
		}
	}
}

func TestConvertSubstitutionToGoSyntax(t *testing.T) {
	for _, c := range []struct {
		text   string
		groups int
		want   string // empty if malformed
	}{
		{`\0`, 0, "${0}"}, {`\9x`, 9, "${9}x"}, {`\10`, 10, "${1}0"}, {`a\\`, 0, `a\`}, {`\\1`, 1, `\1`},
		{`$1`, 1, "$$1"},
		{`\2`, 1, ""}, {`a\`, 1, ""}, {`\/`, 9, ""}, {`\:`, 10, ""},
	} {
		if got, ok := ConvertSubstitution(c.text, c.groups); got != c.want || ok != (c.want != "") {
			t.Errorf("%s with %d groups: %q, %t, want %q", c.text, c.groups, got, ok, c.want)
		}
	}
}
