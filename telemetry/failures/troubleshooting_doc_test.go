package failures

import (
	"regexp"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestTroubleshootingGuideExplainsEachCause verifies that the guide has exactly
// one section for each cause, with the title that the proxy shows.
func TestTroubleshootingGuideExplainsEachCause(t *testing.T) {
	text := testutil.ReadFile(t, "../../docs/guides/troubleshooting.md")
	section := regexp.MustCompile("\n### `(\\w+)`: ([^\n]*)\n\n[^#\n]")
	var explained []string
	for _, m := range section.FindAllStringSubmatch(text, -1) {
		name, title := m[1], m[2]
		explained = append(explained, name)
		var cause Cause
		if err := cause.UnmarshalText([]byte(name)); err != nil {
			t.Error(err)
		} else if title != cause.Title() {
			t.Errorf("title of %s = %q, want the proxy's %q", name, title, cause.Title())
		}
	}
	slices.Sort(explained)
	if all := slices.Sorted(slices.Values(causeNames[:])); !slices.Equal(explained, all) {
		t.Errorf("the guide explains the causes\n%v\nwant\n%v", explained, all)
	}
}
