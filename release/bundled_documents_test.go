package main

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestAbsolutizeLinks verifies that the links in an archive's README work,
// although their targets are not in the archive.
func TestAbsolutizeLinks(t *testing.T) {
	got := string(absolutizeLinks([]byte("[a](docs/a.md#b) [c](https://example.org/c.md) [d](#d) [e](LICENSE)"),
		"1.2.3"))
	const at = "https://github.com/gowaypoint/gowaypoint/blob/v1.2.3/"
	if got != "[a]("+at+"docs/a.md#b) [c](https://example.org/c.md) [d](#d) [e]("+at+"LICENSE)" {
		t.Errorf("absolutizeLinks() = %q, want only the two relative links prefixed with %v", got, at)
	}
	got = string(absolutizeLinks([]byte("![a](docs/a.png)"), "1.2.3"))
	if want := "![a](https://github.com/gowaypoint/gowaypoint/raw/v1.2.3/docs/a.png)"; got != want {
		t.Errorf("absolutizeLinks() = %s, want %s", got, want)
	}
	page, err := os.ReadFile("../README.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile(`\]\(([^)]+)\)`).FindAllSubmatch(absolutizeLinks(page, "1.2.3"), -1) {
		if target := string(m[1]); !strings.HasPrefix(target, "https://") && !strings.HasPrefix(target, "#") {
			t.Errorf("the relative link to %s does not work in an archive", target)
		}
	}
}

func TestDetectLicense(t *testing.T) {
	apache, err := os.ReadFile("../LICENSE")
	if err != nil {
		t.Fatal(err)
	}
	if got := detectLicense([]bundledFile{{data: apache},
		{data: []byte("This product has parts of others.")}}); got != "Apache-2.0" {
		t.Errorf(`detectLicense() = %q, want "Apache-2.0"`, got)
	}
	if got := detectLicense([]bundledFile{{data: []byte("All rights reserved.")}}); got != "" {
		t.Errorf(`detectLicense() = %q, want ""`, got)
	}
}
