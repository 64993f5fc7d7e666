package pathnorm

import (
	"strings"
	"testing"
)

func TestPlainPathNeedsNoWork(t *testing.T) {
	if path, ok := PlainPath("/pkg.Cart/GetItem?a=%20"); !ok || path != "/pkg.Cart/GetItem" {
		t.Errorf("PlainPath() = %q, %v, want the path without its query", path, ok)
	}
	for c := range 256 {
		for _, form := range []string{"_", "/_", "/a_b", "/_/a", "/a/._", "/a/.._/b", "/a/_;x/b", "/a?b_c"} {
			target := strings.Replace(form, "_", string([]byte{byte(c)}), 1)
			normalized, _, ok := Normalize(target, Base)
			want, _, _ := strings.Cut(target, "?")
			needsWork := !ok || normalized != target || strings.Contains(target, "#")
			if path, isPlain := PlainPath(target); isPlain && (needsWork || path != want) {
				t.Errorf("PlainPath(%q) = %q, but it normalizes to %q", target, path, normalized)
			}
		}
	}
}
