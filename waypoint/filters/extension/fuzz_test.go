package extension

import (
	"net/url"
	"testing"
)

// FuzzURL verifies that middleware gets the same URL as from net/http.
func FuzzURL(f *testing.F) {
	for _, path := range []string{"/a/b?c=d", "/?", "/a??", "//a", "/%2f#", "*", "/%"} {
		f.Add(path)
	}
	f.Fuzz(func(t *testing.T, path string) {
		var c call
		err := c.parseURL(path)
		want, wantErr := url.ParseRequestURI(path)
		if (err == nil) != (wantErr == nil) {
			t.Fatalf("parseURL(%q) = %v, want %v", path, err, wantErr)
		}
		if err == nil && (c.parsedURL.String() != want.String() || c.parsedURL.Path != want.Path) {
			t.Errorf("parseURL(%q) gives %#v, want %#v", path, c.parsedURL, *want)
		}
	})
}
