package query_test

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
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
	testutil.NoError(t, err)
	if r.Path != "/cart?x=it's" {
		t.Errorf(`Path = %q, want "/cart?x=it's"`, r.Path)
	}
	if r.Method != "GET" {
		t.Errorf(`Method = %q, want "GET"`, r.Method)
	}
	if r.Authority != "cart:80" {
		t.Errorf(`Authority = %q, want "cart:80"`, r.Authority)
	}
	if r.Scheme != "http" {
		t.Errorf(`Scheme = %q, want "http"`, r.Scheme)
	}
	if r.ServerName != "sni" {
		t.Errorf(`ServerName = %q, want "sni"`, r.ServerName)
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
	if want := netip.MustParseAddrPort("10.96.0.1:80"); r.Destination != want {
		t.Errorf("Destination = %v, want %v", r.Destination, want)
	}
	if got := r.RemoteIP.String(); got != "1.2.3.4" {
		t.Errorf(`RemoteIP = %q, want "1.2.3.4"`, got)
	}
	if got := r.DirectRemoteIP.String(); got != "10.0.0.1" {
		t.Errorf(`DirectRemoteIP = %q, want "10.0.0.1"`, got)
	}
	q.IsTCPConnection = true
	r, err = q.ToAuthzRequest(pathnorm.Base)
	testutil.NoError(t, err)
	if r.HTTP {
		t.Error("TCP connection: HTTP = true, want false")
	}
	if got := r.Metadata.Metadata(authz.DynamicMetadata, "envoy.filters.http.jwt_authn"); got != nil {
		t.Errorf("TCP connection: JWT metadata = %v, want nil", got)
	}
	if _, err := (&query.Query{Path: "/%00"}).ToAuthzRequest(pathnorm.Base); err == nil {
		t.Error("ToAuthzRequest() with an escaped NUL succeeded, want an error")
	}
}

// TestShellArgsRoundTrip verifies that a shell parses the output of ShellArgs
// back into CheckCommandArgs.
func TestShellArgsRoundTrip(t *testing.T) {
	sh, err := exec.LookPath("sh")
	testutil.NoError(t, err)
	out, err := exec.Command(sh, "-c", `printf '%s\n' `+queryWithAllFields.ShellArgs()).Output()
	testutil.NoError(t, err)
	if want := strings.Join(queryWithAllFields.CheckCommandArgs(), "\n") + "\n"; string(out) != want {
		t.Errorf("arguments after the shell = %q\nwant %q", out, want)
	}
}
