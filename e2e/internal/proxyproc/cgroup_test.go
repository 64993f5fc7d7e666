package proxyproc

import (
	"path/filepath"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestWorkingSetExcludesInactiveFilePages(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"usage": "1000\n", "memory.stat": "cache 500\ninactive_file 100\nactive_file 50\ntotal_inactive_file 300\n",
	} {
		testutil.WriteFile(t, filepath.Join(dir, name), text)
	}
	for key, want := range map[string]int64{"inactive_file": 900, "total_inactive_file": 700, "missing": 0} {
		c := Cgroup{dir: dir, usageFile: "usage", inactiveKey: key}
		if got, err := c.WorkingSet(); got != want || (err != nil) != (want == 0) {
			t.Errorf("WorkingSet with the key %s = %d, %v; want %d", key, got, err, want)
		}
	}
}
