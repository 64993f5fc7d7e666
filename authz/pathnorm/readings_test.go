package pathnorm

import (
	"runtime"
	"slices"
	"strings"
	"testing"
)

func TestReadings(t *testing.T) {
	// An exclamation mark follows a reading that climbs.
	for path, want := range map[string]string{
		"/":                 "",
		"*":                 "",
		"/pkg.Cart/Get/":    "",
		"/a%20b/100%25":     "/a%20b/100%",
		"/.well-known/a..b": "",
		"//a":               "/a",
		"/a%2Fb%20c":        "/a/b%20c",
		"/a;x/b":            "/a/b /a",
		"/a%5Cb":            "/a/b",
		"/a/.%2Fb":          "/a/./b /a/b",
		"/a/..%2Fb":         "/a/../b /b!",
		"/a/%2F..%2Fb":      "/a/../b /b! /a/b!",
		"/a/%252e%252e":     "/a/.. /!",
		"/a%3Fb":            "/a",
	} {
		var got []string
		for _, r := range Readings(path) {
			got = append(got, r.Path+map[bool]string{true: "!"}[r.Climbs])
		}
		if !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("Readings(%q) = %q, want %q", path, got, want)
		}
	}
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

func TestCostOfReadingsIsLinear(t *testing.T) {
	allocated := func(repeats int) uint64 {
		path := strings.Repeat(mostAmbiguous, repeats)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		Readings(path)
		runtime.ReadMemStats(&after)
		return after.TotalAlloc - before.TotalAlloc
	}
	if short, long := allocated(100), allocated(2000); long > 30*short {
		t.Errorf("a path of 20 times the length allocates %d bytes instead of %d, want about 20 times as many", long, short)
	}
}

func FuzzReadings(f *testing.F) {
	for _, path := range []string{mostAmbiguous, "/a/b", "/A/", "/a.", "/a%20", "//", "/..", "/%3F", "/\xff", "/%%32f", `/a\b`} {
		f.Add(path)
	}
	f.Fuzz(func(t *testing.T, path string) {
		all := Readings(path)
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
		isSimple := len(all) == 0 && forms[0] == path
		isPlain := isSimple && slices.Equal(forms, []string{strings.ToLower(path)})
		if s := SpellingOf(path); (s == Plain && !isPlain) || (s == Simple && !isSimple) {
			t.Errorf("%q has the spelling %d, but the readings %v and the forms %q", path, s, all, forms)
		}
	})
}
