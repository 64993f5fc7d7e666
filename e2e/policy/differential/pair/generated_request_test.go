package pair_test

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
)

func listenerByName(t *testing.T, name string) *pair.EnvoyListener {
	t.Helper()
	i := slices.IndexFunc(pair.EnvoyListeners, func(l pair.EnvoyListener) bool { return l.Name == name })
	if i < 0 {
		t.Fatalf("unknown listener %s", name)
	}
	return &pair.EnvoyListeners[i]
}

// TestRemoteAddressIsDerivedFromXFF verifies the client address that is derived
// from x-forwarded-for under each listener's trust settings.
func TestRemoteAddressIsDerivedFromXFF(t *testing.T) {
	peer := netip.MustParseAddr("127.0.0.2")
	for _, c := range []struct {
		listener, forwarded, want string
	}{
		{"base", "", "127.0.0.2"},
		{"base", "10.0.0.1", "10.0.0.1"},
		{"base", "10.0.0.1, 10.0.0.2", "10.0.0.2"},
		{"base", "10.0.0.1, unknown", "127.0.0.2"},
		{"base", "10.0.0.1:80", "127.0.0.2"},
		{"hops", "10.0.0.1, 10.0.0.2", "10.0.0.1"},
		{"hops", "10.0.0.1", "127.0.0.2"},
		{"merge", "10.0.0.1", "127.0.0.2"},
		{"decode", "10.0.0.1, 10.0.0.2", "10.0.0.2"},
	} {
		r := &pair.Request{IsHTTP: true, Method: "GET", RequestTarget: "/"}
		if c.forwarded != "" {
			r.HeaderLines = []pair.HeaderLine{{Name: "X-Forwarded-For", Value: c.forwarded}}
		}
		view, ok := r.ToAuthzRequest(&pair.ConnSettings{
			Listener:    listenerByName(t, c.listener),
			Source:      peer,
			Destination: peer,
		}, 80)
		if got := view.RemoteIP.String(); !ok || got != c.want {
			t.Errorf("%s with XFF %q: RemoteIP = %s, want %s", c.listener, c.forwarded, got, c.want)
		}
	}
}

func TestToAuthzRequest(t *testing.T) {
	loopback := netip.MustParseAddr("127.0.0.1")
	proxied := netip.MustParseAddrPort("[2001:db8::1]:443")
	c := &pair.ConnSettings{
		Listener:                 listenerByName(t, "decode"),
		Source:                   loopback,
		Destination:              loopback,
		ProxyProtocolSource:      proxied,
		ProxyProtocolDestination: proxied,
	}
	r := &pair.Request{
		IsHTTP:        true,
		Method:        "GET",
		RequestTarget: "/a%2f../b?c#d",
		Host:          "H",
		Principal:     "spiffe://x",
		HeaderLines:   []pair.HeaderLine{{"X-A", "1"}, {"x-b", ""}, {"x-a", "2"}},
	}
	view, ok := r.ToAuthzRequest(c, 80)
	if !ok {
		t.Fatal("ToAuthzRequest() rejected the request, want it converted")
	}
	if view.Path != "/b?c" {
		t.Errorf(`Path = %q, want "/b?c"`, view.Path)
	}
	if view.Authority != "H" {
		t.Errorf(`Authority = %q, want "H"`, view.Authority)
	}
	if view.SourceIP != proxied.Addr() {
		t.Errorf("SourceIP = %v, want %v", view.SourceIP, proxied.Addr())
	}
	if view.DirectRemoteIP != loopback {
		t.Errorf("DirectRemoteIP = %v, want %v", view.DirectRemoteIP, loopback)
	}
	if view.Destination != proxied {
		t.Errorf("Destination = %v, want %v", view.Destination, proxied)
	}
	for i, want := range []string{"1", "2"} {
		if got, ok := view.Headers.Header("x-a", i); !ok || got != want {
			t.Errorf(`Header("x-a", %d) = %q, %v, want %q`, i, got, ok, want)
		}
	}
	if _, ok := view.Headers.Header("x-a", 2); ok {
		t.Error(`Header("x-a", 2) found a third value, want two`)
	}
	if v, ok := view.FilterState.FilterState(authz.PeerPrincipal); !ok || v != "spiffe://x" {
		t.Errorf("peer principal = %q, want spiffe://x", v)
	}
	r.RequestTarget = "/%00"
	if _, ok := r.ToAuthzRequest(c, 80); ok {
		t.Error("ToAuthzRequest() with an escaped NUL succeeded, want false")
	}
}

func TestAppendHTTP1(t *testing.T) {
	r := &pair.Request{
		IsHTTP:        true,
		Method:        "get",
		RequestTarget: "*",
		Host:          "h",
		HeaderLines:   []pair.HeaderLine{{"X-A", "\xff"}},
	}
	const want = "get * HTTP/1.1\r\nhost: h\r\nx-set: 3\r\nX-A: \xff\r\n\r\n"
	if got := string(r.AppendHTTP1(nil, "3")); got != want {
		t.Errorf("AppendHTTP1() = %q, want %q", got, want)
	}
}
