package lint

import (
	"regexp"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// The linter drops the findings of an unknown rule, as it does those of a disabled
// one.
func TestEveryIDIsInCatalog(t *testing.T) {
	var got []string
	source := testutil.ReadFile(t, "../../../../internal/shared/findingid/findingid.go")
	for _, match := range regexp.MustCompile(`= "(.*)"`).FindAllStringSubmatch(source, -1) {
		got = append(got, match[1])
	}
	want := []string{findingid.SPIFFEPrefix, findingid.AddressAsPrincipal} // reported as principal-form
	for _, r := range AllRuleDefinitions() {
		want = append(want, r.ID)
	}
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("package findingid has %q, want the catalog's %q", got, want)
	}
}
