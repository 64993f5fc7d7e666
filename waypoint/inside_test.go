package waypoint

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Whoever imports a package of the proxy learns from its comment that the next release may have another one.
func TestPackagesSayThatTheyAreInside(t *testing.T) {
	says := map[string]bool{} // by folder
	err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" || strings.HasSuffix(path, "_test.go") || strings.Contains(path, "testdata") {
			return err
		}
		text, err := os.ReadFile(path)
		dir := filepath.Dir(path)
		says[dir] = says[dir] || strings.Contains(string(text), "docs/reference/compatibility.md.\npackage ")
		return err
	})
	if err != nil || len(says) < 30 {
		t.Fatalf("%d packages, error %v", len(says), err)
	}
	for dir, does := range says {
		if !does {
			t.Errorf("the comment of package waypoint/%s does not point to docs/reference/compatibility.md", dir)
		}
	}
}
