package pathnorm

import (
	"fmt"
	"strings"
	"testing"
)

// TestNormalize verifies Normalize against results that were observed on a
// stock Envoy build with configuration from istiod.
func TestNormalize(t *testing.T) {
	for _, c := range []struct {
		mode     Options
		in, want string
	}{
		{Base, "/a", "/a"},
		{Base, "/", "/"},
		{Base, "/a/./b", "/a/b"},
		{Base, "/a/../b", "/b"},
		{Base, "/a/..", "/"},
		{Base, "/a/b/..", "/a/"},
		{Base, "/..", "/"},
		{Base, "/../../a", "/a"},
		{Base, "/a/.", "/a/"},
		{Base, "/%2e%2E/a", "/a"},
		{Base, "/a%2e", "/a."},
		{Base, "/.hidden", "/.hidden"},
		{Base, "/...", "/..."},
		{Base, "/..a", "/..a"},
		{Base, `/a\b`, "/a/b"},
		{Base, `\a`, "/a"},
		{Base, "/%61%7e%2D", "/a~-"},
		{Base, "/%2fadmin", "/%2fadmin"},
		{Base, "/%5cadmin", "/%5cadmin"},
		{Base, "/x/..%2fadmin", "/x/..%2fadmin"},
		{Base, "/%2561dmin", "/%2561dmin"},
		{Base, "//admin", "//admin"},
		{Base, "/x//../admin", "/x/admin"},
		{Base, "/.//admin", "//admin"},
		{Base, "/%zz%", "/%zz%"},
		{Base, "/a|b", "/a%7Cb"},
		// Characters decoded after a stray "%" must not turn it into an escape.
		{Base, "/%%34e", "/%254e"},
		{Base, "/%4%31", "/%2541"},
		{Base, "/%%4%39%32e", "/%%25492e"},
		{Base, "/%%49%32e", "/%I2e"},
		{Base, "/b%2", "/b%2"},
		{Base, "/%/../bc%41", "/bcA"},
		{Base, "/%/..%41", "/%/..A"},
		// A dot segment with parameters is still a dot segment.
		{Base, "/a/..;/b", "/b"},
		{Base, "/a/..;x=1/b", "/b"},
		{Base, "/.;a", "/"},
		{Base, "/a/b/..;x?q", "/a/?q"},
		{Base, "/..;/..;/b", "/b"},
		{Base, `/a/..;\b`, "/"},
		{Base, "/a/..;%2fb/c", "/c"},
		{Base, "/a/%2e%2E;y/b", "/a/..;y/b"},
		{Base, "/a/..%3bx", "/a/..%3bx"},
		{Base, "/a/...;x/;a/b;", "/a/...;x/;a/b;"},
		{None, "/a/..;/b", "/a/..;/b"},
		{DecodeAndMergeSlashes, "/a/..;%2fb/c", "/b/c"},
		{DecodeAndMergeSlashes, "/a/%2e%2e;/b", "/a/..;/b"},
		{Base, "/a?b/../c#%61", "/a?b/../c#%61"},
		{Base, "*", "*"},
		{MergeSlashes, "//a///b?c//d", "/a/b?c//d"},
		{MergeSlashes, "/a//../b", "/a/b"},
		{MergeSlashes, "///", "//"}, // odd, but the same as in Envoy
		{DecodeAndMergeSlashes, "/%2f", "//"},
		{DecodeAndMergeSlashes, "/a%2F%2fb%5Cc", "/a/b/c"},
		{DecodeAndMergeSlashes, "/x/..%2fadmin", "/admin"},
		{None, "/a/../b//c", "/a/../b//c"},
	} {
		got, _, ok := Normalize(c.in, c.mode)
		if !ok || got != c.want {
			t.Errorf("Normalize(%q, %+v) = %q, %v, want %q", c.in, c.mode, got, ok, c.want)
		}
	}
	for _, in := range []string{"/a%00", "/a\x00"} {
		if _, _, ok := Normalize(in, Base); ok {
			t.Errorf("Normalize(%q) succeeded, want it rejected", in)
		}
	}
}

func TestOnlyUnreservedBytesAreDecoded(t *testing.T) {
	for c := 1; c < 256; c++ {
		in := fmt.Sprintf("/x%%%02Xy", c)
		want := in
		if pathByteClasses[c] == byteClassPercentDecode || pathByteClasses[c] == byteClassDot {
			want = "/x" + string(rune(c)) + "y"
		}
		if got, _, ok := Normalize(in, Base); !ok || got != want {
			t.Errorf("Normalize(%q) = %q, %v, want %q", in, got, ok, want)
		}
	}
}

// FuzzNormalizeTwice verifies that, in every mode, a successfully normalized
// path starts with a slash and does not change when it is normalized again.
//
// Paths that still contain "%" or ";" are exempt from the second check. As in
// Envoy, a path is decoded only once, so "/%2e%2e;x" becomes "/..;x".
func FuzzNormalizeTwice(f *testing.F) {
	for _, s := range []string{
		"/a/../b", "/%2e/%2e", `\\..\`, "/a%00", "/..%2f", "/%%32%65", "/%2e%2e;x", "/a/%2e%2e///b/.", "/a/..%5cb?/../",
	} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, in string) {
		for _, mode := range []Options{Base, MergeSlashes, DecodeAndMergeSlashes} {
			got, _, ok := Normalize(in, mode)
			if ok && in != "" && in != "*" && got[0] != '/' && in[0] != '?' {
				t.Errorf("Normalize(%q) = %q, want a path that starts with a slash", in, got)
			}
			if !ok || strings.ContainsAny(got, "%;") {
				continue
			}
			if again, _, ok := Normalize(got, mode); !ok || again != got {
				t.Errorf("%+v: %q normalizes to %q and then to %q (ok = %v), want no second change",
					mode, in, got, again, ok)
			}
		}
	})
}

func TestNormalizedPathDoesNotAllocate(t *testing.T) {
	if n := testing.AllocsPerRun(100, func() {
		if p, _, _ := Normalize("/api/v1/things?id=1", DecodeAndMergeSlashes); p == "" {
			t.Fatal("Normalize() returned an empty path, want it unchanged")
		}
	}); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}

// TestStripParameters verifies the behavior observed on Envoy 1.40, in which an
// escaped slash or semicolon is not a delimiter.
func TestStripParameters(t *testing.T) {
	for path, want := range map[string]string{
		"/a/b": "/a/b", "/hello;x=1": "/hello", "/a;1/b;2": "/a/b", "/a;x=/b": "/a/b", "/a/b/;x": "/a/b/",
		"/a/;x/b": "/a//b", "/;x/a": "//a",
		"/a;x%2fy/b": "/a/b", "/a%3bx/b": "/a%3bx/b", "/;a;b/a;;/b": "//a/b", ";": "", "": "",
		"/a;": "/a", "/a;/": "/a/",
	} {
		if got := StripParameters(path); got != want {
			t.Errorf("StripParameters(%q) = %q, want %q", path, got, want)
		}
	}
}
