package cli

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// repoRoot is the relative path from this package to the root of the
// repository.
const repoRoot = "../../"

var (
	linkPattern    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	headingPattern = regexp.MustCompile(`(?m)^#+ (.*)$`)
	nonSlugChars   = regexp.MustCompile(`[^\p{L}\p{N}_\- ]`)
)

// manualPages returns the paths of all Markdown files under docs, at any depth.
func manualPages(t *testing.T) (pages []string) {
	t.Helper()
	err := filepath.WalkDir(repoRoot+"docs", func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".md") {
			pages = append(pages, path)
		}
		return err
	})
	if err != nil || len(pages) == 0 {
		t.Fatalf("found %d pages, error %v", len(pages), err)
	}
	return pages
}

// listMarkdownDocFiles returns the paths of the Markdown files under docs and
// in the repository root, and of the other pages that the manual links to.
func listMarkdownDocFiles(t *testing.T) []string {
	t.Helper()
	top, err := filepath.Glob(repoRoot + "*.md")
	testutil.NoError(t, err)
	return slices.Concat(manualPages(t), top, []string{
		repoRoot + "charts/waypoint/README.md",
		repoRoot + "e2e/parity/differences.md",
		repoRoot + "e2e/gatewayapi/reports/gateway-api.md",
		repoRoot + "e2e/gatewayapi/reports/istio.md",
	})
}

// hasAnchor reports whether GitHub generates anchor for a heading of the page.
func hasAnchor(page, anchor string) bool {
	return slices.ContainsFunc(headingPattern.FindAllStringSubmatch(page, -1), func(h []string) bool {
		return strings.ReplaceAll(nonSlugChars.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-") == anchor
	})
}

// TestDocLinksResolve verifies that every relative link and anchor in the
// documentation resolves.
func TestDocLinksResolve(t *testing.T) {
	for _, page := range listMarkdownDocFiles(t) {
		for _, m := range linkPattern.FindAllStringSubmatch(testutil.ReadFile(t, page), -1) {
			if strings.Contains(m[1], "://") || strings.HasPrefix(m[1], "mailto:") {
				continue
			}
			file, anchor, _ := strings.Cut(m[1], "#")
			target := page
			if file != "" {
				target = filepath.Join(filepath.Dir(page), file)
			}
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s links to %s, which does not exist", page, m[1])
				continue
			}
			if anchor != "" && strings.HasSuffix(target, ".md") && !hasAnchor(testutil.ReadFile(t, target), anchor) {
				t.Errorf("%s links to %s, which has no such heading", page, m[1])
			}
		}
	}
}

// TestDocIndexLinksEveryPage verifies that docs/README.md links to every page
// under docs.
func TestDocIndexLinksEveryPage(t *testing.T) {
	index := testutil.ReadFile(t, repoRoot+"docs/README.md")
	for _, page := range manualPages(t) {
		name := strings.TrimPrefix(filepath.ToSlash(page), repoRoot+"docs/")
		if name != "README.md" && !strings.Contains(index, "]("+name+")") {
			t.Errorf("docs/README.md does not link to %s", name)
		}
	}
}
