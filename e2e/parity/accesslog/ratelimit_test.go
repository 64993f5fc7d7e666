//go:build envoy

package accesslog

import (
	"context"
	"errors"
	"slices"
	"strings"

	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/local_ratelimit/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ratelimit/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ratelimit/v3"
	"google.golang.org/grpc"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
)

// addRateLimitFilters adds the local and global rate limit filters to hcm and
// returns routes that trigger them. The route /limited has an empty token
// bucket, and the other routes call the rate limit service.
func addRateLimitFilters(hcm jsonObject, pod any) []any {
	const (
		local  = "type.googleapis.com/envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit"
		global = "type.googleapis.com/envoy.extensions.filters.http.ratelimit.v3.RateLimit"
	)
	filters := hcm["http_filters"].([]any)
	hcm["http_filters"] = slices.Insert(filters, len(filters)-1,
		any(jsonObject{
			"name":         "envoy.filters.http.local_ratelimit",
			"typed_config": jsonObject{"@type": local, "stat_prefix": "local"},
		}),
		any(jsonObject{"name": "envoy.filters.http.ratelimit",
			"typed_config": jsonObject{"@type": global, "domain": "test", "failure_mode_deny": true, "timeout": "10s",
				"rate_limit_service": jsonObject{
					"transport_api_version": "V3",
					"grpc_service":          jsonObject{"envoy_grpc": jsonObject{"cluster_name": "limits"}},
				}}}))
	all := jsonObject{"default_value": jsonObject{"numerator": 100}}
	routes := []any{
		jsonObject{"name": "/limited", "match": jsonObject{"prefix": "/limited"}, "route": jsonObject{"cluster": pod},
			"typed_per_filter_config": jsonObject{
				"envoy.filters.http.local_ratelimit": jsonObject{"@type": local, "stat_prefix": "limited",
					"filter_enabled":  all,
					"filter_enforced": all,
					"token_bucket":    jsonObject{"max_tokens": 0, "fill_interval": "1s"}}}},
	}
	for _, path := range []string{"/over-limit", "/limit-unknown", "/limit-hangs"} {
		routes = append(routes,
			jsonObject{"name": path, "match": jsonObject{"prefix": path},
				"route": jsonObject{"cluster": pod, "rate_limits": []any{
					jsonObject{
						"actions": []any{
							jsonObject{"request_headers": jsonObject{"header_name": ":path", "descriptor_key": "path"}},
						},
					}}}})
	}
	return routes
}

// A rateLimitServer is a fake global rate limit service. It reports that
// requests for /over-limit exceed the limit, never responds for /limit-hangs,
// and returns an error for other paths.
type rateLimitServer struct {
	servicev3.UnimplementedRateLimitServiceServer
	proxyUnderTest *sidebyside.ProxyUnderTest
}

func (s *rateLimitServer) ShouldRateLimit(
	ctx context.Context, q *servicev3.RateLimitRequest,
) (*servicev3.RateLimitResponse, error) {
	switch path, query, _ := strings.Cut(q.GetDescriptors()[0].GetEntries()[0].GetValue(), "?"); path {
	case "/over-limit":
		return &servicev3.RateLimitResponse{
			OverallCode: servicev3.RateLimitResponse_OVER_LIMIT,
			RawBody:     []byte("slower"),
		}, nil
	case "/limit-hangs":
		close(getSyncChannelForRequest(s.proxyUnderTest, query))
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return nil, errors.New("gowaypoint does not use this limit")
}

func startRateLimitServer(ut *sidebyside.ProxyUnderTest) string {
	l := ut.Listen()
	server := grpc.NewServer()
	servicev3.RegisterRateLimitServiceServer(server, &rateLimitServer{proxyUnderTest: ut})
	go func() { _ = server.Serve(l) }() // returns when the listener closes
	return l.Addr().String()
}
