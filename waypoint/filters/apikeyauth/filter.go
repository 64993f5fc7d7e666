// Package apikeyauth implements Envoy's API key authentication filter.
//
// The filter looks for the key in headers, query parameters and cookies, in the
// configured order. A request without a known key gets 401. A request from a
// client that the route does not allow gets 403.
//
// The filter is configured by
// envoy.extensions.filters.http.api_key_auth.v3.ApiKeyAuth, and per route by
// ApiKeyAuthPerRoute. All fields are supported. The proxy fails closed on a
// duplicate key, and on a key source without a header, query parameter or
// cookie.
//
// As configured in forwarding, the filter writes the client's name to a request
// header and removes the key from the request. Its counters are
// http.<prefix>.api_key_auth.*.
package apikeyauth

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	keyv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/api_key_auth/v3"
)

// NewHTTPCompiler returns the filter's compiler. The filter registers its
// counters in stats.
func NewHTTPCompiler(stats *metrics.Stats) filter.ConfigCompiler[filter.HTTPFilter] {
	out := filter.NewCompilerWithStatPrefix(
		func(base string, name filter.Named, c *keyv3.ApiKeyAuth) (filter.HTTPFilter, error) {
			s, err := compile(c.GetCredentials(), c.GetKeySources(), c.GetForwarding())
			counter := func(suffix string) *metrics.Counter {
				return stats.EnvoyCounter(base + "api_key_auth." + suffix)
			}
			return &httpFilter{name, s, counter("allowed"), counter("unauthorized"), counter("forbidden")}, err
		})
	return filter.WithPerRouteConfig(out, func(c *keyv3.ApiKeyAuthPerRoute) (any, error) {
		s, err := compile(c.GetCredentials(), c.GetKeySources(), c.GetForwarding())
		s.allowedClients = c.GetAllowedClients()
		return s, err
	})
}

// authSettings holds the compiled configuration of the filter or of a route. A
// nil field in a route's settings leaves the filter's value in effect.
type authSettings struct {
	// clientsByKeyHash maps the SHA-256 hash of each API key to the client's
	// name. Hashing prevents the lookup time from revealing anything about the
	// keys.
	clientsByKeyHash map[[sha256.Size]byte]string
	keySources       []*keyv3.KeySource
	forwarding       *keyv3.Forwarding
	allowedClients   []string // if empty, the route allows all clients
}

func compile(
	credentials []*keyv3.Credential, keySources []*keyv3.KeySource, forward *keyv3.Forwarding,
) (*authSettings, error) {
	s := &authSettings{keySources: keySources, forwarding: forward}
	for i, p := range s.keySources {
		if p.GetHeader() == "" && p.GetQuery() == "" && p.GetCookie() == "" {
			return s, fmt.Errorf("key_sources[%d]: header, query or cookie is required", i)
		}
	}
	if h := strings.ToLower(s.forwarding.GetHeader()); h != "" && !callout.CanSendHeader(h, "") {
		return s, fmt.Errorf("forwarding.header: header %q cannot be set", h)
	}
	for _, k := range credentials {
		if s.clientsByKeyHash == nil {
			s.clientsByKeyHash = map[[sha256.Size]byte]string{}
		}
		sum := sha256.Sum256([]byte(k.GetKey()))
		if _, duplicate := s.clientsByKeyHash[sum]; duplicate {
			return s, errors.New("credentials: duplicate key")
		}
		s.clientsByKeyHash[sum] = k.GetClient()
	}
	return s, nil
}

type httpFilter struct {
	filter.Named
	settings                                                 *authSettings
	allowedRequests, unauthorizedRequests, forbiddenRequests *metrics.Counter
}

// TokenParams is called by [filter.TokenParams].
func (f *httpFilter) TokenParams() (names []string) {
	for _, source := range f.settings.keySources {
		if source.GetQuery() != "" {
			names = append(names, source.GetQuery())
		}
	}
	return names
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	s := *f.settings
	if routeSettings, ok := x.PerRouteFilterConfig(f.Name()).(*authSettings); ok {
		s.allowedClients = routeSettings.allowedClients
		if routeSettings.clientsByKeyHash != nil {
			s.clientsByKeyHash = routeSettings.clientsByKeyHash
		}
		if routeSettings.keySources != nil {
			s.keySources = routeSettings.keySources
		}
		s.forwarding = cmp.Or(routeSettings.forwarding, s.forwarding)
	}
	key := ""
	for i := 0; i < len(s.keySources) && key == ""; i++ {
		key = extractAPIKey(x.Request, s.keySources[i])
	}
	client, known := s.clientsByKeyHash[sha256.Sum256([]byte(key))]
	switch {
	case len(s.keySources) == 0:
		return f.deny(x, "missing_key_sources")
	case len(s.clientsByKeyHash) == 0:
		return f.deny(x, "missing_credentials")
	case key == "":
		return f.deny(x, "missing_api_key")
	case !known:
		return f.deny(x, "unknown_api_key")
	case len(s.allowedClients) > 0 && !slices.Contains(s.allowedClients, client):
		f.forbiddenRequests.Inc()
		return x.SendLocalReply(filter.Reply{
			Status:  http.StatusForbidden,
			Body:    "Client is forbidden.",
			Details: "client_not_allowed",
			Cause:   failures.BadRequest,
			Reason:  fmt.Sprintf("client %q is not allowed on this route", client),
		})
	}
	f.allowedRequests.Inc()
	if s.forwarding.GetHideCredentials() {
		for _, p := range s.keySources {
			removeAPIKey(x.Request, p)
		}
	}
	if h := s.forwarding.GetHeader(); h != "" {
		x.Request.Fields.SetByName(strings.ToLower(h), client)
	}
	return filter.Continue
}

func (f *httpFilter) deny(x *filter.Exchange, details string) filter.Action {
	f.unauthorizedRequests.Inc()
	return x.SendLocalReply(filter.Reply{
		Status:  http.StatusUnauthorized,
		Body:    "Client authentication failed.",
		Details: details,
		Cause:   failures.BadRequest,
		Reason:  strings.ReplaceAll(details, "_", " "),
	})
}

func extractAPIKey(h *message.Head, source *keyv3.KeySource) (key string) {
	switch {
	case source.GetHeader() != "":
		key, _ = h.Get(strings.ToLower(source.GetHeader()))
		key = strings.TrimPrefix(key, "Bearer ")
	case source.GetQuery() != "":
		key, _, _ = h.QueryParam(source.GetQuery(), message.PercentDecode)
	default:
		key, _, _ = h.Cookie(source.GetCookie())
	}
	return key
}

func removeAPIKey(h *message.Head, source *keyv3.KeySource) {
	switch {
	case source.GetHeader() != "":
		h.Fields.DelByName(strings.ToLower(source.GetHeader()))
	case source.GetQuery() != "":
		h.DelQueryParam(source.GetQuery())
	default:
		h.DelCookie(source.GetCookie())
	}
}
