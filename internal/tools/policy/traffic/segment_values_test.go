package traffic_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// TestRareValuesBecomeWildcards logs each of some paths once. NAME stands for a different
// word in each.
func TestRareValuesBecomeWildcards(t *testing.T) {
	const keepsPaths = ""
	for _, c := range []struct {
		paths string
		count int
		want  string
	}{
		{"/users/NAME%40example.com/profile", 60, "/users/{*}/profile"},
		{"/users/NAME%40example.com", 1, "/users/{*}"},
		{"/users/NAME@mail.example.pl", 2, "/users/{*}"},
		{"/odata/Users('NAME@example.com')", 1, "/odata/{*}"},
		{"/users/NAME%40m%C3%BCnchen.de /users/NAME@21.cn /users/NAME-@example.org", 1, "/users/{*}"},
		{"/api/users;email=NAME@example.com", 1, "/api/users;*"},
		{"/users/NAME.miller", 60, "/users/{*}"},
		{"/wiki/NAME /wiki/NAME_Hall /wiki/Lake_NAME", 60, "/wiki/{*}"},
		{"/img/red-NAME.jpg", 60, "/img/{*}"},
		{"/odata/Users('NAME')", 60, "/odata/{*}"},
		{"/blog/how-to-NAME", 60, "/blog/{*}"},
		{"/users/NAME/profile", 60, "/users/{*}/profile"},
		{"/blog/how-to-NAME", 10, keepsPaths},
		{"/admin/NAME", 60, keepsPaths},
		{"/admin/NAME.html", 60, keepsPaths},
		{"/admin/NAME /admin/wp-NAME /admin/NAME.txt", 60, keepsPaths},
		{"/NAME/config", 200, keepsPaths},
		{"/img/NAME@2x.png /img/NAME@large.png /npm/NAME@1.0.0-beta.1 /npm/NAME@4.17.min.js", 1, keepsPaths},
	} {
		var log strings.Builder
		var want []string
		for i := range c.count {
			name := fmt.Sprintf("n%c%c", 'g'+i/20, 'g'+i%20)
			for path := range strings.FieldsSeq(strings.ReplaceAll(c.paths, "NAME", name)) {
				log.WriteString(strings.Replace(istioLogLine, "/cart/1?x=1", path, 1) + "\n")
				want = append(want, path)
			}
		}
		if c.want != keepsPaths {
			want = []string{c.want}
		}

		var pg traffic.PolicyGenerator
		entries, _ := readLog(t, traffic.LogReaderOptions{}, log.String())
		for i := range entries {
			pg.Add(&entries[i])
		}
		var got []string
		for _, op := range pg.Policies()[0].Rules[0].Operations {
			got = append(got, op.Paths...)
		}
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) {
			t.Errorf("%d times %s: got the paths %q, want %q", c.count, c.paths, got, want)
		}
	}
}
