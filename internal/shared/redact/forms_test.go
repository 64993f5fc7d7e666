package redact

import (
	"strings"
	"testing"
)

func TestPathsHideCredentialForms(t *testing.T) {
	for path, want := range map[string]string{
		"/a/Bearer%20s3cret/b":                     "/a/Bearer%20(redacted)/b",
		"/a/bearer s3cret":                         "/a/bearer (redacted)",
		"/a/h%3DBEARER+s3cret%2Fmore":              "/a/h%3DBEARER+(redacted)%2F(redacted)",
		"/a/Bearer%2520s3cret":                     "/a/Bearer%2520(redacted)",
		"/a/Bearer%20ab+cd":                        "/a/Bearer%20(redacted)",
		"/a/Bearer+s3cret":                         "/a/Bearer+(redacted)",
		"/a/Authorization:%20Bearer%20s3cret":      "/a/Authorization:%20Bearer%20(redacted)",
		"/a/try%20Bearer%20mF9B5f41JqM7x%20now":    "/a/try%20Bearer%20(redacted)",
		"/get/https:/ghp4C7e42F292c6912E@git/x":    "/get/https:/(redacted)@git/x",
		"/a/Basic%20dXNlcjpwYXNz":                  "/a/Basic%20(redacted)",
		"/get/https://ann:s3cret@db/x":             "/get/https://(redacted)@db/x",
		"/get/https:/ann:s3@cret@db/x":             "/get/https:/(redacted)@db/x",
		"/get/https://ann:s3%2Fcret@db":            "/get/https://(redacted)%2F(redacted)@db",
		"/get/https%3A%2F%2Fann%3As3cret%40db%2Fx": "/get/https%3A%2F%2F(redacted)%40db%2Fx",
	} {
		maskCredentials := func(s string) string { return MaskCredentials(s) }
		for _, mask := range []func(string) string{Path, MaskPath, maskCredentials} {
			if got := mask(path); got != want || mask(got) != want {
				t.Errorf("%s becomes %s and then %s, want %s", path, got, mask(got), want)
			}
		}
	}
}

func TestOrdinaryPathsHaveNoCredentialForms(t *testing.T) {
	for _, path := range []string{
		"/s?q=ring+bearer+pillow", "/s?q=bearer+bonds", "/s?q=bearer%20bonds%20history", "/s?q=flag-bearer%202024",
		"/Ring%20Bearer%20Pillow.jpg", "/drive/root:/logo@2x.png:/content",
		"/plans/Basic%20Plan", "/pallbearer%20jobs", "/bearer/7", "/v2/app:1@sha256:00", "/users/mailto:ann@example.com",
		"/get/https://example.com/@ann", "/get/https%3A%2F%2Fexample.com%2F%40ann", "/go?to=https://example.com&by=ann@example.com",
	} {
		if got := MaskCredentials(path); got != path {
			t.Errorf("MaskCredentials(%q) = %q, want it unchanged", path, got)
		}
	}
}

func TestMaskValue(t *testing.T) {
	jwt := JWTPrefix + strings.Repeat("a", 10) + ".b.c"
	for value, want := range map[string]string{
		"Bearer s3/cret==":       "Bearer (redacted)/(redacted)",
		"Basic dXNlcjpwYXNz":     "Basic (redacted)",
		"postgres://ann:pw@db/x": "postgres://(redacted)@db/x",
		jwt + ":80":              "(redacted):80",
		"Bearer *":               "Bearer *",
		"Standard Bearer Lead":   "Standard Bearer Lead",
		`is "bearer abc"`:        `is "bearer (redacted)"`,
		"basic plan":             "basic plan",
	} {
		if got := MaskValue(value); got != want {
			t.Errorf("MaskValue(%q) = %q, want %q", value, got, want)
		}
	}
	if got := Host("ann:pw@" + jwt); got != Placeholder {
		t.Errorf("Host() = %q, want %q", got, Placeholder)
	}
}

func BenchmarkMaskHostAndID(b *testing.B) {
	b.ReportAllocs()
	for b.Loop() {
		Host("cart.shop.svc.cluster.local:8080")
		MaskValue("6192518f-83b0-9c47-a1c3-0e5d2b7f4a90")
	}
}
