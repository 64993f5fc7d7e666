package basicauth

import (
	"encoding/base64"
	"strings"
	"testing"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	basicv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/basic_auth/v3"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// ann's password is secret, and bob's is empty.
const list = "# the team\nann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\r\n\nbob:{SHA}2jmj7l5rSw0yVb/vlWAYkK/YBwk=\n"

func text(s string) *corev3.DataSource {
	return &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: s}}
}

func basic(s string) string { return "Basic " + base64.StdEncoding.EncodeToString([]byte(s)) }

func TestCredentials(t *testing.T) {
	config := &basicv3.BasicAuth{Users: text(list), ForwardUsernameHeader: "X-User"}
	for _, c := range []struct {
		what, authorization string
		change              func(*basicv3.BasicAuth)
		user                string // "" is refused
		details             string
	}{
		{what: "right ones", authorization: basic("ann:secret"), user: "ann"},
		{what: "without padding", authorization: strings.TrimRight(basic("ann:secret"), "="), user: "ann"},
		{what: "an empty password", authorization: basic("bob:"), user: "bob"},
		{what: "none", details: "no_credential_for_basic_auth"},
		{what: "a token", authorization: "Bearer a.b.c", details: "invalid_scheme_for_basic_auth"},
		{what: "no colon", authorization: basic("ann"), details: "invalid_format_for_basic_auth"},
		{what: "no base64", authorization: "Basic ?", details: "invalid_format_for_basic_auth"},
		{what: "another password", authorization: basic("ann:Secret"), details: "invalid_credential_for_basic_auth"},
		{what: "nobody's name", authorization: basic("eve:secret"), details: "invalid_credential_for_basic_auth"},
		{what: "no name, and no password", authorization: basic(":"), details: "invalid_credential_for_basic_auth"},
	} {
		t.Run(c.what, func(t *testing.T) {
			f := filtertest.Build(t, HTTP(metrics.NewStats()), "basic", config)
			x := filtertest.New("GET", "/dashboard", "x-user: forged")
			if c.authorization != "" {
				x.Request.Fields.SetName("authorization", c.authorization)
			}
			action := f.Request(x)
			r := x.TakeReply()
			if c.user == "" {
				if action != filter.Stop || r.Status != 401 || r.Details != c.details || !strings.HasPrefix(r.Headers[1], `Basic realm="`) {
					t.Errorf("action %v, reply %+v", action, r)
				}
				return
			}
			if user, _ := x.Request.Get("x-user"); action != filter.Continue || user != c.user {
				t.Errorf("action %v, user %q, reply %+v", action, user, r)
			}
		})
	}
}

// A request without credentials passes where another filter may know its client; one with wrong ones does not.
func TestAllowMissing(t *testing.T) {
	f := filtertest.Build(t, HTTP(metrics.NewStats()), "basic", &basicv3.BasicAuth{Users: text(list), AllowMissing: true, EmitDynamicMetadata: true})
	for authorization, want := range map[string]filter.Action{"": filter.Continue, "Bearer a": filter.Continue, basic("ann:secret"): filter.Continue, basic("ann:x"): filter.Stop} {
		x := filtertest.New("GET", "/")
		if authorization != "" {
			x.Request.Fields.SetName("authorization", authorization)
		}
		if got := f.Request(x); got != want {
			t.Errorf("%q: %v", authorization, got)
		}
		name := x.Metadata.Get("basic", "username").GetStringValue()
		if (name == "ann") != (authorization == basic("ann:secret")) {
			t.Errorf("%q: the metadata names %q", authorization, name)
		}
	}
}

func TestLists(t *testing.T) {
	for text, ok := range map[string]bool{
		list: true, "": true,
		"ann": false, "ann:": false, ":x": false, "ann:secret": false, "ann:$apr1$x": false, "ann:{SHA}short": false,
		strings.Repeat("ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n", 2): false,
	} {
		if _, err := newUsers(&corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: text}}, ""); (err == nil) != ok {
			t.Errorf("%q: %v", text, err)
		}
	}
}

// Good credentials do not take others past the filter, and a client's quotes do not end the realm.
func TestTwoLinesAndQuotes(t *testing.T) {
	f := filtertest.Build(t, HTTP(metrics.NewStats()), "basic", &basicv3.BasicAuth{Users: text(list)})
	x := filtertest.New("GET", `/?a="\`, "authorization: "+basic("ann:secret"), "authorization: "+basic("root:"))
	f.Request(x)
	if r := x.TakeReply(); r.Status != 401 || r.Headers[1] != `Basic realm="http://shop.example/?a=\"\\"` {
		t.Errorf("%+v", r)
	}
}
