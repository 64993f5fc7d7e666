package xdsmatch

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
)

func TestPrefixRegex(t *testing.T) {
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
		if got := ParsePrefixRegex(c.pattern, c.substitution).Rewrite(c.path); got != want {
			t.Errorf("%#q to %#q changes %q by %+v, want %+v", c.pattern, c.substitution, c.path, got, want)
		}
	}
}
