//go:build source

package config

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
)

// TestEveryCompiledXDSSettingIsReadAtRuntime verifies that the proxy actually
// uses each xDS setting that it compiles.
//
// For each supported xDS field, the file fields.txt names the Go struct field
// that stores the setting. Some code outside package config must read that Go
// field, and assignments do not count. If the entry has the form "a + b", b
// must also be used outside its own package.
func TestEveryCompiledXDSSettingIsReadAtRuntime(t *testing.T) {
	si := getPackageIndex(t)
	read := func(where string, hook bool) bool {
		pkg, field, _ := strings.Cut(where, ".")
		for path, used := range si.symbolsUsedByEachPackage {
			if path == modulePath+"waypoint/config" || (hook && path == modulePath+"waypoint/"+pkg) {
				continue
			}
			if used[modulePath+"waypoint/"+pkg+"."+field] {
				return true
			}
		}
		return false
	}
	unread := map[string][]string{}
	for path, r := range xdsfields.Load().Rules {
		needs, _, _ := strings.Cut(r.Reason, ": ")
		for i, id := range strings.Split(needs, " + ") {
			if r.SupportLevel == xdsfields.Supported && strings.Count(id, ".") == 2 && !read(id, i > 0) {
				unread[id] = append(unread[id], path)
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(unread)) {
		slices.Sort(unread[id])
		t.Errorf("%s is never read, so %v have no effect", id, unread[id])
	}
}
