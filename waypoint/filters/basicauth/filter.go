// Package basicauth implements Envoy's filter for HTTP Basic authentication
// (RFC 7617).
//
// The filter checks a request's credentials against a user list in htpasswd
// format. A request with missing or wrong credentials gets 401 with a
// WWW-Authenticate header.
//
// The filter is configured by
// envoy.extensions.filters.http.basic_auth.v3.BasicAuth, and all fields are
// supported. BasicAuthPerRoute gives a route separate users and a separate
// realm. The proxy fails closed on a list that Envoy rejects, that is, one with
// a hash other than {SHA}, a duplicate user or an empty name. It also fails
// closed if the list is in a file, because that file exists only in Envoy's
// container.
//
// The filter writes the user name to the header named by
// forward_username_header. With emit_dynamic_metadata, it also writes the user
// name to the dynamic metadata under the filter's name. Its counters are
// http.basic_auth.allowed and http.basic_auth.denied.
package basicauth

import (
	"cmp"
	"crypto/sha1" // required by the htpasswd format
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
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"
)

// NewHTTPCompiler returns the filter's compiler. The filter registers its
// counters in stats.
func NewHTTPCompiler(stats *metrics.Stats) filter.ConfigCompiler[filter.HTTPFilter] {
	out := filter.NewCompiler(func(name filter.Named, c *basicv3.BasicAuth) (filter.HTTPFilter, error) {
		if c.GetAllowMissing() && !c.GetEmitDynamicMetadata() {
			return nil, errors.New("allow_missing: requires emit_dynamic_metadata")
		}
		list, err := parseUserList(c.GetUsers(), c.GetRealm())
		return &httpFilter{
			Named:                   name,
			usernameHeader:          strings.ToLower(c.GetForwardUsernameHeader()),
			authHeader:              cmp.Or(strings.ToLower(c.GetAuthenticationHeader()), "authorization"),
			allowMissingCredentials: c.GetAllowMissing(),
			emitMetadata:            c.GetEmitDynamicMetadata(),
			users:                   list,
			allowedRequests:         stats.Counter("http.basic_auth.allowed"),
			deniedRequests:          stats.Counter("http.basic_auth.denied"),
		}, err
	})
	return filter.WithPerRouteConfig(out, func(c *basicv3.BasicAuthPerRoute) (any, error) {
		return parseUserList(c.GetUsers(), c.GetRealm())
	})
}

// A userList holds the credentials of the users that may authenticate.
type userList struct {
	passwordHashes map[string]string // base64 SHA-1 of each user's password
	realm          string            // if empty, the request URL is used
}

// parseUserList parses a user list in the format that htpasswd -s writes.
func parseUserList(source *corev3.DataSource, realm string) (*userList, error) {
	list, err := xdsvalue.InlineData(source)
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
	usernameHeader, authHeader      string
	allowMissingCredentials         bool
	emitMetadata                    bool
	users                           *userList
	allowedRequests, deniedRequests *metrics.Counter
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	list := f.users
	if routeUsers, ok := x.PerRouteFilterConfig(f.Name()).(*userList); ok {
		list = &userList{
			routeUsers.passwordHashes, cmp.Or(routeUsers.realm, f.users.realm),
		}
	}
	// Repeated headers are joined, because the upstream might otherwise trust a
	// value that was not checked.
	credentials, present := x.Request.JoinedHeaderValues(f.authHeader)
	encoded, basic := strings.CutPrefix(credentials, "Basic ")
	if (!present || !basic) && f.allowMissingCredentials {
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
		x.Request.Fields.SetByName(f.usernameHeader, name)
	}
	if f.emitMetadata {
		x.Metadata.SetString(f.Name(), "username", name)
	}
	f.allowedRequests.Inc()
	return filter.Continue
}

func (u *userList) verifyPassword(name, password string) bool {
	sum := sha1.Sum([]byte(password)) // required by the htpasswd format
	want, ok := u.passwordHashes[name]
	return subtle.ConstantTimeCompare([]byte(base64.StdEncoding.EncodeToString(sum[:])), []byte(want)) == 1 && ok
}

// maxRealmPathLen is the number of bytes of the request path that are included
// in the default realm. Envoy uses the same limit.
const maxRealmPathLen = 256

func (f *httpFilter) deny(x *filter.Exchange, list *userList, reason, details string) filter.Action {
	f.deniedRequests.Inc()
	realm := list.realm
	if realm == "" {
		path := x.Request.Path
		realm = x.Request.Scheme + "://" + x.Request.Authority + path[:min(len(path), maxRealmPathLen)]
	}
	// A quote would end the realm.
	realm = strings.ReplaceAll(strings.ReplaceAll(realm, `\`, `\\`), `"`, `\"`)
	return x.SendLocalReply(filter.Reply{
		Status:  http.StatusUnauthorized,
		Body:    "User authentication failed. " + reason,
		Details: details,
		Cause:   failures.BadRequest,
		Reason:  reason,
		Headers: []string{"www-authenticate", `Basic realm="` + realm + `"`},
	})
}
