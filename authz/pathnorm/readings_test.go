package pathnorm

import (
	"net/url"
	"slices"
	"strings"
	"testing"
)

func TestReadings(t *testing.T) {
	// A reading that climbs is followed by "!", one that drops parameters by "P", and one
	// that decodes slashes by "S".
	for path, want := range map[string]string{
		"/":                 "",
		"*":                 "",
		"/pkg.Cart/Get/":    "",
		"/a%20b/100%25":     "/a%20b/100%",
		"/.well-known/a..b": "",
		"//a":               "/a",
		"/a%2Fb%20c":        "/a/b%20cS",
		"/a;x/b":            "/a/bP /a",
		"/a%2Fb;x":          "/a/b;xS /a%2FbP /a/bPS",
		"/a%3Bx":            "/a",
		"/a%5Cb":            "/a/b",
		"/a/.%2Fb":          "/a/./bS /a/bS",
		"/a/..%2Fb":         "/a/../bS /b!S",
		"/a/%2F..%2Fb":      "/a/../bS /b!S /a/b!S",
		"/a/%252e%252e":     "/a/.. /!",
		"/a%3Fb":            "/a",
	} {
		all, ok := Readings(path)
		var got []string
		for _, r := range all {
			got = append(got, r.Path+markIf(r.Climbs, "!")+markIf(r.DropsParameters, "P")+markIf(r.DecodesSlashes, "S"))
		}
		if !ok || !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("Readings(%q) = %q, %t; want %q, true", path, got, ok, want)
		}
	}
}

func markIf(condition bool, mark string) string {
	if condition {
		return mark
	}
	return ""
}

func TestHostReadings(t *testing.T) {
	for host, want := range map[string]string{
		"a": "", "a:80": "a", "a.": "a", "a.:80": "a. a a:80", "[::1]": "", "[::1]:80": "[::1]",
	} {
		if got := slices.Collect(HostReadings(host)); !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("HostReadings(%q) = %q, want %q", host, got, want)
		}
	}
}

const mostAmbiguous = "/a;b//c%2F..%5C%2e%2E%3Bd/.%252f/%252e%252e/../e"

func TestLimitsOfReadings(t *testing.T) {
	imageURL := "https://example.com/a b/../c%20d;v=1/" + strings.Repeat("é/", 450) + `e\f.png?signature=a/b#top`
	shortURL := strings.Replace(imageURL, "é/", "", 250)
	for _, c := range []struct {
		name, path string
		want       bool
	}{
		{"an encoded URL", "/img/" + url.QueryEscape(imageURL), true},
		{"an encoded URL with a session", "/img;jsessionid=1/" + url.QueryEscape(shortURL), true},
		{"an S3 key", "/bucket/logs//a;b/100%25/" + strings.Repeat("a%2Bb%2Fc%3D/", 320), true},
		{"the longest ambiguous path", "//" + strings.Repeat("a", MaxAmbiguousBytes-2), true},
		{"a longer one", "//" + strings.Repeat("a", MaxAmbiguousBytes-1), false},
		{"four readings of 8 KiB", "/" + strings.Repeat("a", 8<<10-12) + "//b;c%2Fd", true},
		{"four longer ones", "/" + strings.Repeat("a", 9<<10) + "//b;c%2Fd", false},
		{"a long path without readings", "/" + strings.Repeat("a%20%C3%A9/", 5000), true},
		{"too many readings", mostAmbiguous, false},
	} {
		if all, ok := Readings(c.path); ok != c.want {
			t.Errorf("%s of %d bytes: %d readings and ok = %t, want %t", c.name, len(c.path), len(all), ok, c.want)
		}
	}
}

func TestLongPathIsRejectedBeforeReadingsAreBuilt(t *testing.T) {
	path := strings.Repeat(mostAmbiguous, 1000)
	if n := testing.AllocsPerRun(1, func() { Readings(path) }); n > 0 {
		t.Errorf("Readings allocates %v times, want never", n)
	}
}

func FuzzReadings(f *testing.F) {
	for _, path := range []string{mostAmbiguous, "/a/b", "/A/", "/a.", "/a%20", "//", "/..", "/%3F", "/\xff", "/%%32f", `/a\b`} {
		f.Add(path)
	}
	f.Fuzz(func(t *testing.T, path string) {
		all, ok := Readings(path)
		if len(all) > MaxReadings {
			t.Errorf("%q has %d readings, want at most %d", path, len(all), MaxReadings)
		}
		for _, r := range all {
			if r.Path == path || len(r.Path) > len(path) || !strings.HasPrefix(r.Path, "/") {
				t.Errorf("%q has the reading %q, want another path that is no longer", path, r.Path)
			}
			if r.Climbs && hasDotSegment(r.Path) {
				t.Errorf("the reading %q of %q still has a dot segment", r.Path, path)
			}
		}
		forms := slices.Collect(Trimmed(Comparable(path)))
		isSimple := ok && len(all) == 0 && forms[0] == path
		isPlain := isSimple && slices.Equal(forms, []string{strings.ToLower(path)})
		if s := SpellingOf(path); (s == Plain && !isPlain) || (s == Simple && !isSimple) {
			t.Errorf("%q has the spelling %d, but the readings %v and the forms %q", path, s, all, forms)
		}
	})
}
