package rbac

import (
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// What a policy may ask about, it is told: a request that has everything fills every field of the query. A field that is new in authz.Request has to be
// filled here, or named with the reason why a waypoint never has it.
func TestQueryFillsAllRequestFields(t *testing.T) {
	never := []string{
		"PeerUnknown", // tunnels take mutual TLS
		"OtherPaths",  // the endpoint gets the path that policy has seen
	}
	x := filtertest.New("GET", "/a")
	x.Conn.TLS, x.Conn.PeerURISAN, x.Conn.RequestedServerName = true, filtertest.Principal, "shop.example"
	x.IgnorePathParameters = true
	x.Claimed = netip.MustParseAddr("192.0.2.1")
	q := newRequestQuery(x)
	request := reflect.ValueOf(&q.request).Elem()
	for i := range request.NumField() {
		name := request.Type().Field(i).Name
		if v := request.Field(i); v.IsZero() != slices.Contains(never, name) {
			t.Errorf("%s is %v", name, v)
		}
	}
	q.release()
	if left := filtertest.DirtyFields(q); len(left) > 0 {
		t.Errorf("the next request finds %v", left)
	}
}
