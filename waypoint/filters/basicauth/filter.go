// Package basicauth asks for a user's name and password (RFC 7617).
//
// What it does: compares the credentials of a request with a list in the format of htpasswd, and answers 401 to one that has none or wrong ones.
//
// Configured by: envoy.extensions.filters.http.basic_auth.v3.BasicAuth, all fields; at routes envoy.extensions.filters.http.basic_auth.v3.BasicAuthPerRoute, its own
// users and realm.
// Refuses: what Envoy refuses of a list: hashes that are not {SHA}, a user twice, an empty name; and users from a file, which only Envoy's container has.
//
// Writes: the name of the user into the header that forward_username_header names, and with emit_dynamic_metadata into the metadata, under the filter's name; a 401 with
// WWW-Authenticate; counters http.basic_auth.allowed and denied.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package basicauth

import (
	"cmp"
	"crypto/sha1" //nolint:gosec // the format of the list
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	basicv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/basic_auth/v3"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
)

// HTTP returns the compiler. Counters go to stats.
func HTTP(stats *metrics.Stats) filter.Compiler[filter.HTTP] {
	out := filter.NewCompiler(func(name filter.Named, c *basicv3.BasicAuth) (filter.HTTP, error) {
		if c.GetAllowMissing() && !c.GetEmitDynamicMetadata() {
			return nil, errors.New("allow_missing: requires emit_dynamic_metadata")
		}
		list, err := parseUserList(c.GetUsers(), c.GetRealm())
		return &httpFilter{
			Named: name, usernameHeader: strings.ToLower(c.GetForwardUsernameHeader()),
			authHeader:   cmp.Or(strings.ToLower(c.GetAuthenticationHeader()), "authorization"),
			allowMissing: c.GetAllowMissing(), emitMetadata: c.GetEmitDynamicMetadata(), users: list,
			allowed: stats.Counter("http.basic_auth.allowed"), denied: stats.Counter("http.basic_auth.denied"),
		}, err
	})
	return filter.WithPerRoute(out, func(c *basicv3.BasicAuthPerRoute) (any, error) {
		return parseUserList(c.GetUsers(), c.GetRealm())
	})
}

// users are who may pass.
type userList struct {
	hashes map[string]string // of passwords, by name: SHA-1 in base64
	realm  string            // "" is the address that was asked for
}

// newUsers reads a list as htpasswd -s writes it.
func parseUserList(source *corev3.DataSource, realm string) (*userList, error) {
	list, err := callout.InlineData(source)
	if err != nil {
		return nil, fmt.Errorf("users: %w", err)
	}
	out := map[string]string{}
	lineNumber := 0
	for line := range strings.Lines(string(list)) {
		lineNumber++
		line = strings.TrimRight(line, "\r\n")
		if line == "" || line[0] == '#' {
			continue
		}
		name, hash, ok := strings.Cut(line, ":")
		sha, isSHA := strings.CutPrefix(hash, "{SHA}")
		switch {
		case !ok || name == "" || hash == "":
			return nil, fmt.Errorf("users: line %d must have the form name:hash", lineNumber)
		case out[name] != "":
			return nil, fmt.Errorf("users: duplicate user %q", name)
		case !isSHA || len(sha) != 28:
			return nil, fmt.Errorf("users: the password hash of %q is not SHA-1; generate it with htpasswd -s", name)
		}
		out[name] = sha
	}
	return &userList{out, realm}, nil
}

type httpFilter struct {
	filter.Named
	usernameHeader, authHeader string // headers
	allowMissing               bool
	emitMetadata               bool
	users                      *userList
	allowed, denied            *metrics.Counter
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	list := f.users
	if routeUsers, ok := x.PerRoute(f.Name()).(*userList); ok {
		list = &userList{routeUsers.hashes, cmp.Or(routeUsers.realm, f.users.realm)}
	}
	credentials, present := x.Request.Joined(f.authHeader) // of two lines the endpoint might believe the other one
	encoded, basic := strings.CutPrefix(credentials, "Basic ")
	if (!present || !basic) && f.allowMissing {
		return filter.Continue
	}
	switch {
	case !present:
		return f.deny(x, list, "Missing username and password.", "no_credential_for_basic_auth")
	case !basic:
		return f.deny(x, list, "Expected 'Basic' authentication scheme.", "invalid_scheme_for_basic_auth")
	}
	plain, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(encoded, "="))
	name, password, ok := strings.Cut(string(plain), ":")
	if err != nil || !ok {
		return f.deny(x, list, "Invalid basic credential format.", "invalid_format_for_basic_auth")
	}
	if !list.verifyPassword(name, password) {
		return f.deny(x, list, "Invalid username/password combination.", "invalid_credential_for_basic_auth")
	}
	if f.usernameHeader != "" {
		x.Request.Fields.SetName(f.usernameHeader, name)
	}
	if f.emitMetadata {
		x.Metadata.SetString(f.Name(), "username", name)
	}
	f.allowed.Inc()
	return filter.Continue
}

func (u *userList) verifyPassword(name, password string) bool {
	sum := sha1.Sum([]byte(password)) //nolint:gosec // the format of the list
	want, ok := u.hashes[name]
	return subtle.ConstantTimeCompare([]byte(base64.StdEncoding.EncodeToString(sum[:])), []byte(want)) == 1 && ok
}

// longestRealm is how much of an address is a realm. It is Envoy's.
const maxRealmPathLen = 256

func (f *httpFilter) deny(x *filter.Exchange, list *userList, reason, details string) filter.Action {
	f.denied.Inc()
	realm := list.realm
	if realm == "" {
		path := x.Request.Path
		realm = x.Request.Scheme + "://" + x.Request.Authority + path[:min(len(path), maxRealmPathLen)]
	}
	realm = strings.ReplaceAll(strings.ReplaceAll(realm, `\`, `\\`), `"`, `\"`) // a quote would end it
	return x.Reply(filter.Reply{
		Status: http.StatusUnauthorized, Body: "User authentication failed. " + reason, Details: details,
		Cause: failures.BadRequest, Reason: reason,
		Headers: []string{"www-authenticate", `Basic realm="` + realm + `"`},
	})
}
