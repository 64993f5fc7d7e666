package recheck_test

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestSnapshotCacheSharesOnlyEqualSnapshots(t *testing.T) {
	save := func(edit func(*filter.Exchange)) *recheck.Snapshots {
		x := &filter.Exchange{Request: &message.Head{Method: "CONNECT", Authority: "10.96.0.1:80"}}
		var s recheck.Snapshots
		s.Save(x)
		edit(x)
		s.Save(x)
		return &s
	}
	unchanged := func(*filter.Exchange) {}
	for name, edit := range map[string]func(*filter.Exchange){
		"authority": func(x *filter.Exchange) { x.Request.Authority = "10.96.0.2:80" },
		"header":    func(x *filter.Exchange) { x.Request.Fields.Append("baggage", "a=b") },
		"state":     func(x *filter.Exchange) { x.State.Set("key", "value", filter.NotShared) },
		"metadata":  func(x *filter.Exchange) { x.Metadata.SetString("namespace", "key", "value") },
	} {
		var cache recheck.ConnectCache
		first := cache.Intern(1, save(unchanged))
		if cache.Intern(1, save(unchanged)) != first {
			t.Error("equal snapshots are not shared")
		}
		if cache.Intern(1, save(edit)) == first {
			t.Errorf("snapshots with a different %s are shared", name)
		}
	}
}
