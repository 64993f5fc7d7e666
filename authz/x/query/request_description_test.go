package query_test

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

var queryWithAllFields = query.Query{
	ClientIdentity: "cluster.local/ns/shop/sa/web",
	Method:         "GET",
	Host:           "cart:80",
	Path:           "/a/../cart?x=it's",
	Scheme:         "http",
	Port:           80,
	Headers:        []query.Header{{Name: "X-A", Value: "1"}, {Name: "x-a", Value: "2"}},
	Claims:         map[string]any{"iss": "me"},
	SourceIP:       netip.MustParseAddr("10.0.0.1"),
	ServerName:     "sni",
	Metadata:       map[string]map[string]any{"f": {"k": "v"}},
	DestinationIP:  netip.MustParseAddr("10.96.0.1"),
	RemoteIP:       netip.MustParseAddr("1.2.3.4"),
}

// TestRequestHasAllAttributes verifies that every attribute of a query ends up
// where policies read it.
func TestRequestHasAllAttributes(t *testing.T) {
	q := queryWithAllFields
	r, err := q.ToAuthzRequest(pathnorm.Base)
	if err != nil {
		t.Fatal(err)
	}
	if r.Path != "/cart?x=it's" || r.Method != "GET" || r.Authority != "cart:80" || r.Scheme != "http" ||
		r.ServerName != "sni" {
		t.Errorf(`ToAuthzRequest() = %+v, want GET http://cart:80/cart?x=it's with server name "sni"`, r)
	}
	if id, ok := r.FilterState.FilterState(authz.PeerPrincipal); !ok || id != "spiffe://cluster.local/ns/shop/sa/web" {
		t.Errorf("peer principal = %v, %v, want spiffe://cluster.local/ns/shop/sa/web", id, ok)
	}
	if v, ok := r.Headers.Header("x-a", 1); !ok || v != "2" {
		t.Errorf(`second x-a header = %q, %v, want "2", true`, v, ok)
	}
	if _, ok := r.Headers.Header("x-a", 2); ok {
		t.Error(`Header("x-a", 2) found a third value, want two`)
	}
	jwt := r.Metadata.Metadata(authz.DynamicMetadata, "envoy.filters.http.jwt_authn")
	if got := jwt.GetFields()["payload"].GetStructValue().GetFields()["iss"].GetStringValue(); got != "me" {
		t.Errorf(`iss claim = %q, want "me"`, got)
	}
	if r.Destination != netip.MustParseAddrPort("10.96.0.1:80") || r.RemoteIP.String() != "1.2.3.4" ||
		r.DirectRemoteIP.String() != "10.0.0.1" {
		t.Errorf("destination, remote IP and direct remote IP = %v %v %v, want 10.96.0.1:80 1.2.3.4 10.0.0.1",
			r.Destination, r.RemoteIP, r.DirectRemoteIP)
	}
	q.IsTCPConnection = true
	r, err = q.ToAuthzRequest(pathnorm.Base)
	if err != nil || r.HTTP || r.Metadata.Metadata(authz.DynamicMetadata, "envoy.filters.http.jwt_authn") != nil {
		t.Errorf("ToAuthzRequest() = %+v, %v, want a TCP connection without JWT metadata", r, err)
	}
	if _, err := (&query.Query{Path: "/%00"}).ToAuthzRequest(pathnorm.Base); err == nil {
		t.Error("ToAuthzRequest() with an escaped NUL succeeded, want an error")
	}
}

// TestShellArgsRoundTrip verifies that a shell parses the output of ShellArgs
// back into CheckCommandArgs.
func TestShellArgsRoundTrip(t *testing.T) {
	sh, err := exec.LookPath("sh")
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command(sh, "-c", `printf '%s\n' `+queryWithAllFields.ShellArgs()).Output()
	if err != nil {
		t.Fatal(err)
	}
	if want := strings.Join(queryWithAllFields.CheckCommandArgs(), "\n") + "\n"; string(out) != want {
		t.Errorf("arguments after the shell = %q\nwant %q", out, want)
	}
}
