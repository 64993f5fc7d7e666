package authz

import (
	"regexp"
	"strings"
	"testing"
)

func TestTemplate(t *testing.T) {
	for _, c := range []struct {
		template string
		yes, no  []string
	}{
		{"/", []string{"/"}, []string{"", "/a"}},
		{"/a/b", []string{"/a/b"}, []string{"/a", "/a/b/", "/a/bc"}},
		{"/a/", []string{"/a/"}, []string{"/a", "/a/b"}},
		{"/*", []string{"/a", "/%20", "/a.b~c", "/a=b", "/a*"}, []string{"/", "/a/b", "/a|b", "/é", "/a b"}},
		{"/a/*/c", []string{"/a/b/c"}, []string{"/a//c", "/a/b/b/c", "/a/b/cd"}},
		{"/a/**", []string{"/a/", "/a/b", "/a/b//c/", "/a/b=c"}, []string{"/a", "/ab", "/a/b|c"}},
		{"/**/z", []string{"//z", "/a/z", "/a/b/z"}, []string{"/z", "/a/zz"}},
		{"/*/x/**/z", []string{"/a/x//z", "/a/x/b/c/z"}, []string{"/a/b/x/c/z", "/a/x/z"}},
		{"/*.html", []string{"/a.html", "/a.html.html"}, []string{"/.html", "/a/b.html"}},
		{"/**.html", []string{"/.html", "/a/b.html"}, []string{"/a.htm"}},
		{"/a=b/c*d", []string{"/a=b/c*d"}, []string{"/a=b/cxd"}},
		{"/{azAZ_09}", []string{"/x"}, []string{"/"}}, // boundary characters of a variable name
		{"/{a}/{b=*}/{c=x/**}", []string{"/1/2/x/3/4"}, []string{"/1/2/y/3"}},
		// Most variables and longest name allowed.
		{"/{a}/{b}/{c}/{d}/{abcdefghijklmnop}", []string{"/1/2/3/4/5"}, []string{"/1/2/3/4"}},
		{"/{Z=*/b/*}/c", []string{"/1/b/2/c"}, []string{"/1/b/c", "/1/x/2/c"}},
		{"/{a}.html", []string{"/a.html"}, []string{"/a", "/.html"}},
		{"/{a=b}c", []string{"/bc"}, []string{"/b", "/b/c"}},
		{"/a/*", []string{"/a/b"}, []string{"b", "/b/b"}},
		{"/a/**", []string{"/a/b"}, []string{"/a/|", "/a/b|", "/a/|b"}},
	} {
		tmpl, err := ParseTemplate(c.template)
		if err != nil {
			t.Error(err)
			continue
		}
		for _, path := range c.yes {
			if !tmpl.Match(path) {
				t.Errorf("%s does not match %q", c.template, path)
			}
		}
		for _, path := range c.no {
			if tmpl.Match(path) {
				t.Errorf("pattern %s: Match(%q) = true, want false", c.template, path)
			}
		}
	}
}

func TestTemplateErrors(t *testing.T) {
	for _, text := range []string{
		"", "a", "/a//b", "/***", "/**/*", "/**/**", "/**/{a}", "/{a", "/{}", "/{1a}", "/{_a}", "/{a-b}", "/{a:b}",
		"/{a/b}", "/{a[b}", "/{a`b}", "/{a=}", "/{a=*/}", "/{a=*b}",
		"/{a}/{a}", "/{abcdefghijklmnopq}", "/{a}/{b}/{c}/{d}/{e}/{f}", "/*a/b", "/a b", "/é", "/a?b", "/{a}{b}",
	} {
		if tmpl, err := ParseTemplate(text); err == nil {
			t.Errorf("ParseTemplate(%q) = %+v, want an error", text, tmpl)
		}
	}
}

func TestTemplateErrorMessages(t *testing.T) {
	const name = ": must start with a letter and have at most 16 letters, digits or underscores"
	for text, want := range map[string]string{
		"a":                        "must start with /",
		"/a//b":                    `"/" is not allowed in a literal`,
		"/a bc":                    `" " is not allowed in a literal`,
		"/*a?b":                    `"?" is not allowed in a literal`,
		"/{a=b|c}":                 `"|" is not allowed in a literal`,
		"/***":                     `literal text in a path template must not start with *`,
		"/*a/b":                    `only literal text may follow "a"`,
		"/**/*":                    "** must be the last wildcard",
		"/{a":                      `missing closing }`,
		"/{}":                      `invalid variable name ""` + name,
		"/{a@}":                    `invalid variable name "a@"` + name,
		"/{a{}":                    `invalid variable name "a{"` + name,
		"/{abcdefghijklmnopq}":     `invalid variable name "abcdefghijklmnopq"` + name,
		"/{a=}":                    `variable "a": incomplete pattern ""`,
		"/{a=*/}":                  `variable "a": incomplete pattern "*/"`,
		"/{a=*b}":                  `variable "a": a wildcard must be a whole segment`,
		"/{a}/{a}":                 `duplicate variable "a"`,
		"/{a}/{b}/{c}/{d}/{e}/{f}": `has more than 5 variables`,
	} {
		want = `path template "` + text + `": ` + want
		if _, err := ParseTemplate(text); err == nil || err.Error() != want {
			t.Errorf("ParseTemplate() error = %v, want %s", err, want)
		}
	}
}

// TestWildcardMatchesOnlyRFC3986PathBytes verifies that a wildcard matches
// exactly the bytes that RFC 3986 defines as pchar.
func TestWildcardMatchesOnlyRFC3986PathBytes(t *testing.T) {
	const pchar = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._~%!$&'()*+,;=:@"
	star := mustTemplate(t, "/*").Template
	for c := range 256 {
		path := string([]byte{'/', byte(c)})
		if got := star.Match(path); got != strings.Contains(pchar, path[1:]) {
			t.Errorf("Match(%q) = %v, want %v", path, got, !got)
		}
	}
}

// FuzzTemplate compares Template.Match with the regular expressions that
// Envoy's documentation specifies for the wildcards.
func FuzzTemplate(f *testing.F) {
	for _, text := range []string{
		"/", "/a/*/c", "/a/**", "/**/z", "/*/x/**/z.html", "/*.html", "/**.html", "/*/*/", "/a/",
	} {
		for _, path := range []string{
			"/", "/a/b/c", "/a/", "//z", "/q/x//z.html", "/a.html", "/a/b/", "/a=b", "/a/.html",
		} {
			f.Add(text, path)
		}
	}
	const class = `a-zA-Z0-9\-._~%!$&'()*+,;:@=`
	// Elsewhere "*" is a literal.
	wildcards := strings.NewReplacer(`/\*\*`, "/["+class+"/]*", `/\*`, "/["+class+"]+")
	f.Fuzz(func(t *testing.T, text, path string) {
		tmpl, err := ParseTemplate(text)
		if err != nil || strings.Contains(text, "{") {
			return
		}
		want := regexp.MustCompile(`\A` + wildcards.Replace(regexp.QuoteMeta(text)) + `\z`).MatchString(path)
		if got := tmpl.Match(path); got != want {
			t.Errorf("%q on %q: %v, want %v", text, path, got, want)
		}
	})
}
