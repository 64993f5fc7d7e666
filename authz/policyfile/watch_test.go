package policyfile_test

import (
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestWatchSkipsPartiallyWrittenFile verifies that the watcher does not load a
// half-written policy file, because it waits until two consecutive polls see
// the same contents. In the test, the first half of the file is valid by itself
// but lacks the DENY policy.
func TestWatchSkipsPartiallyWrittenFile(t *testing.T) {
	allow := func(paths string) string {
		return policyYAML("shop", "allow", `{`+cartTargetRefs+`, rules: [{to: [{operation: {paths: [`+paths+`]}}]}]}`)
	}
	deny := policyYAML("shop", "deny",
		`{`+cartTargetRefs+`, action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]}`)
	firstHalf := allow("/admin, /new")
	file := filepath.Join(t.TempDir(), "policies.yaml")
	testutil.WriteFile(t, file, allow("/admin")+deny)

	synctest.Test(t, func(t *testing.T) {
		reloads := make(chan error, 10)
		w, err := policyfile.Options{Log: discardLogger, Changed: func(err error) { reloads <- err }}.Watch(file)
		testutil.NoError(t, err)
		defer w.Close()
		// The watcher checks the file once in each step.
		for _, step := range []struct {
			name, contents string
			wantReloads    int
		}{
			{"truncated", "", 0},
			{"first half", firstHalf, 0},
			{"cut off within a policy", firstHalf + deny[:len(deny)-20], 0},
			{"first half again", firstHalf, 0},
			{"complete", firstHalf + deny, 0},
			{"stable", firstHalf + deny, 1},
			{"still stable", firstHalf + deny, 1},
		} {
			testutil.WriteFile(t, file, step.contents)
			time.Sleep(time.Second)
			synctest.Wait()
			if len(reloads) != step.wantReloads || w.Err() != nil {
				t.Fatalf("%s: %d reloads with error %v, want %d", step.name, len(reloads), w.Err(), step.wantReloads)
			}
			if w.Current().Decide(newGetRequest("/admin")).Allowed {
				t.Fatalf("%s: /admin is allowed, want it denied", step.name)
			}
			if got, want := w.Current().Decide(newGetRequest("/new")).Allowed, step.wantReloads > 0; got != want {
				t.Fatalf("%s: /new allowed = %v, want %v", step.name, got, want)
			}
		}
	})
}
