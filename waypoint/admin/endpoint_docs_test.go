package admin

import (
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestEndpointsAreDocumented checks that the reference page lists exactly the
// endpoints of the admin port, each with the right method.
func TestEndpointsAreDocumented(t *testing.T) {
	text, err := os.ReadFile("../../docs/reference/admin-endpoints.md")
	testutil.NoError(t, err)
	var got []string
	for _, m := range regexp.MustCompile("(?m)^\\| `((?:GET|POST) /[^`]*)` \\|").FindAllSubmatch(text, -1) {
		got = append(got, string(m[1]))
	}
	want := []string{"GET /"}
	for _, p := range newTestEnv(t).adminServer.adminEndpoints() {
		if p.mutatesState {
			want = append(want, "POST "+p.path)
		} else {
			want = append(want, "GET "+p.path)
		}
	}
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("the page lists\n%q\nwant\n%q", got, want)
	}
}
