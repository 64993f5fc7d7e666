// This test needs the real limits on CPU time, which do not allow for the race
// detector's overhead. It runs nothing concurrently.

//go:build !race

package lua

import (
	"bytes"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// TestDemandingScriptsPass runs legitimate scripts that come close to what real
// ones need of each limit. Each runs twice, and keeps its global variables.
func TestDemandingScriptsPass(t *testing.T) {
	for name, source := range map[string]string{
		"100,000 records in one request": `local t = {} for i = 1, 1e5 do t[i] = {id = i, name = "user" .. i} end`,
		"a cache of 30,000 tokens":       `for i = 1, 3e4 do cache["token" .. i] = ("x"):rep(50) .. i end`,
		"200 nested callbacks":           `local function f(n) if n > 0 then ("x"):gsub(".", function() f(n - 1) end) end end f(200)`,
		"2,000 statistics":               `for i = 1, 2000 do h:stats():counter("requests.tenant" .. i):inc() end`,
		"a script of 700 KB":             string(bytes.Repeat([]byte("cache.key = 'a line of a library'\n"), 20_000)),
	} {
		f, _ := buildWithDefaultBudget(t, `cache, calls = {}, 0 function envoy_on_request(h) `+source+`
			calls = calls + 1
			h:respond({[":status"] = tostring(200 + calls)}, "")
		end`)
		for _, want := range []int{201, 202} {
			if got := replyStatus(f, filtertest.New("GET", "/")); got != want {
				t.Errorf("%s: got the reply %d, want %d", name, got, want)
			}
		}
	}
}
