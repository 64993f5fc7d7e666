package rbac

import (
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// A prefixRemover is a route that rewrites a prefix to "/".
type prefixRemover string

func (p prefixRemover) PrefixRewrite(string) authz.PrefixRewrite {
	return authz.PrefixRewrite{Prefix: string(p), Replacement: "/"}
}

// TestEveryAuthzRequestFieldIsPopulated verifies that a request with all
// attributes fills every field of authz.Request, so that policies can match on
// each one. A new field must be filled too, or be listed here with the reason
// that a waypoint never sets it.
func TestEveryAuthzRequestFieldIsPopulated(t *testing.T) {
	never := []string{
		"PeerUnknown",     // tunnels always use mutual TLS
		"ClaimsUnknown",   // the JWT filter has run
		"PodDestination",  // a waypoint has no policies for pods
		"authentications", // only for policies from files
	}
	x := filtertest.New("GET", "/a")
	x.Conn.TLS = true
	x.Conn.PeerURISAN = filtertest.Principal
	x.Conn.ServerName = "shop.example"
	x.IgnorePathParameters = true
	x.KeepEscapedSlashes = true
	x.Record.DownstreamDirectRemote = x.Conn.RemoteAddr
	x.Record.DownstreamRemote = netip.MustParseAddrPort("192.0.2.1:0")
	x.ForwardedClient = x.Record.DownstreamRemote.Addr()
	x.Callbacks = &filtertest.FakeCallbacks{MatchedRoute: prefixRemover("/a")}
	a := newHTTPRequestAttributes(x)
	request := reflect.ValueOf(&a.authzRequest).Elem()
	for i := range request.NumField() {
		name := request.Type().Field(i).Name
		if v := request.Field(i); v.IsZero() != slices.Contains(never, name) {
			t.Errorf("field %s = %v, want zero = %v", name, v, slices.Contains(never, name))
		}
	}
	a.release()
	if left := filtertest.FindUnclearedStructFields(a); len(left) > 0 {
		t.Errorf("fields not cleared for the next request = %v, want none", left)
	}
}
