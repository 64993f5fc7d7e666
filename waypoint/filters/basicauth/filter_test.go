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

// htpasswd is a user list in which ann has the password "secret" and bob has an
// empty password.
const htpasswd = "# the team\nann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\r\n\nbob:{SHA}2jmj7l5rSw0yVb/vlWAYkK/YBwk=\n"

func inlineUsers() *corev3.DataSource {
	return &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: htpasswd}}
}

func basicAuthHeader(s string) string { return "Basic " + base64.StdEncoding.EncodeToString([]byte(s)) }

func TestOnlyValidCredentialsAreAccepted(t *testing.T) {
	config := &basicv3.BasicAuth{Users: inlineUsers(), ForwardUsernameHeader: "X-User"}
	for _, c := range []struct {
		name, authorization string
		change              func(*basicv3.BasicAuth)
		user                string // empty if the request is denied
		details             string
	}{
		{name: "right ones", authorization: basicAuthHeader("ann:secret"), user: "ann"},
		{name: "without padding", authorization: strings.TrimRight(basicAuthHeader("ann:secret"), "="), user: "ann"},
		{name: "an empty password", authorization: basicAuthHeader("bob:"), user: "bob"},
		{name: "none", details: "no_credential_for_basic_auth"},
		{name: "a token", authorization: "Bearer a.b.c", details: "invalid_scheme_for_basic_auth"},
		{name: "no colon", authorization: basicAuthHeader("ann"), details: "invalid_format_for_basic_auth"},
		{name: "no base64", authorization: "Basic ?", details: "invalid_format_for_basic_auth"},
		{
			name:          "another password",
			authorization: basicAuthHeader("ann:Secret"),
			details:       "invalid_credential_for_basic_auth",
		},
		{
			name:          "nobody's name",
			authorization: basicAuthHeader("eve:secret"),
			details:       "invalid_credential_for_basic_auth",
		},
		{
			name:          "no name, and no password",
			authorization: basicAuthHeader(":"),
			details:       "invalid_credential_for_basic_auth",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := filtertest.MustCompile(t, NewHTTPCompiler(metrics.NewStats()), "basic", config)
			x := filtertest.New("GET", "/dashboard", "x-user: forged")
			if c.authorization != "" {
				x.Request.Fields.SetByName("authorization", c.authorization)
			}
			action := f.Request(x)
			r := x.TakeReply()
			if c.user == "" {
				if action != filter.Stop {
					t.Fatalf("Request() = %v, want Stop", action)
				}
				if r.Status != 401 {
					t.Errorf("status = %d, want 401", r.Status)
				}
				if r.Details != c.details {
					t.Errorf("details = %q, want %q", r.Details, c.details)
				}
				if want := `Basic realm="`; !strings.HasPrefix(r.Headers[1], want) {
					t.Errorf("challenge = %q, want prefix %q", r.Headers[1], want)
				}
				return
			}
			if user, _ := x.Request.Get("x-user"); action != filter.Continue || user != c.user {
				t.Errorf("action %v, user %q, reply %+v, want Continue and user %q", action, user, r, c.user)
			}
		})
	}
}

// TestAllowMissingAdmitsAnonymousRequests verifies that allow_missing admits a
// request without Basic credentials, which another filter may authenticate, but
// still denies wrong credentials.
func TestAllowMissingAdmitsAnonymousRequests(t *testing.T) {
	f := filtertest.MustCompile(t, NewHTTPCompiler(metrics.NewStats()), "basic", &basicv3.BasicAuth{
		Users:               inlineUsers(),
		AllowMissing:        true,
		EmitDynamicMetadata: true,
	})
	for authorization, want := range map[string]filter.Action{
		"": filter.Continue, "Bearer a": filter.Continue, basicAuthHeader("ann:secret"): filter.Continue,
		basicAuthHeader("ann:x"): filter.Stop,
	} {
		x := filtertest.New("GET", "/")
		if authorization != "" {
			x.Request.Fields.SetByName("authorization", authorization)
		}
		if got := f.Request(x); got != want {
			t.Errorf("Request() with authorization %q = %v, want %v", authorization, got, want)
		}
		name := x.Metadata.Get("basic", "username").GetStringValue()
		if (name == "ann") != (authorization == basicAuthHeader("ann:secret")) {
			t.Errorf(`authorization %q: username metadata = %q, want "ann" only for valid credentials`,
				authorization, name)
		}
	}
}

func TestUserListValidation(t *testing.T) {
	for text, ok := range map[string]bool{
		htpasswd: true, "": true,
		"ann": false, "ann:": false, ":x": false, "ann:secret": false, "ann:$apr1$x": false, "ann:{SHA}short": false,
		strings.Repeat("ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n", 2): false,
	} {
		_, err := parseUserList(&corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: text}}, "")
		if (err == nil) != ok {
			t.Errorf("parseUserList(%q) error = %v, want valid = %v", text, err, ok)
		}
	}
}

// TestRepeatedHeaderAndRealmEscaping verifies that a valid Authorization header
// does not let a second, unchecked one through, and that quotes in the request
// path cannot terminate the realm.
func TestRepeatedHeaderAndRealmEscaping(t *testing.T) {
	f := filtertest.MustCompile(t, NewHTTPCompiler(metrics.NewStats()), "basic", &basicv3.BasicAuth{Users: inlineUsers()})
	x := filtertest.New("GET", `/?a="\`, "authorization: "+basicAuthHeader("ann:secret"),
		"authorization: "+basicAuthHeader("root:"))
	f.Request(x)
	if r := x.TakeReply(); r.Status != 401 || r.Headers[1] != `Basic realm="http://shop.example/?a=\"\\"` {
		t.Errorf("reply = %+v, want 401 with an escaped realm", r)
	}
}
