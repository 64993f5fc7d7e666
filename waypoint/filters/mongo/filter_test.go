package mongo_test

import (
	"testing"

	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/mongo"

	mongov3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/mongo_proxy/v3"
)

func TestAllowsConnectionAndReportsIgnoredFields(t *testing.T) {
	f := MustCompile(t, mongo.NewNetworkFilterCompiler(), "envoy.filters.network.mongo_proxy",
		ParseJSON(t, &mongov3.MongoProxy{}, `{"stat_prefix":"x","emit_dynamic_metadata":true}`))
	if d := f.Connect(New("GET", "/").Conn); d != nil {
		t.Errorf("Connect() = %+v, want no denial", d)
	}
	if n := Warnings(f); len(n) != 2 || n[1] != "emit_dynamic_metadata: not supported" {
		t.Errorf("warnings = %q, want two, the second about emit_dynamic_metadata", n)
	}
}
