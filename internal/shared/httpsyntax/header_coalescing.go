package httpsyntax

import (
	"slices"
	"strings"
)

// headersCoalescedByEnvoy lists the request headers whose repeated lines Envoy
// 1.40 joins into one comma-separated line. Envoy keeps the lines of all other
// headers, including cookie, separate.
var headersCoalescedByEnvoy = []string{
	"accept", "accept-encoding", "access-control-request-headers", "access-control-request-method",
	"access-control-request-private-network", "authentication", "authorization", "cache-control", "content-encoding",
	"content-type", "expect", "grpc-accept-encoding", "grpc-timeout", "if-match", "if-modified-since", "if-none-match",
	"if-range", "if-unmodified-since", "origin", "pragma", "referer", "user-agent", "via", "x-client-trace-id",
	"x-envoy-attempt-count", "x-envoy-decorator-operation", "x-envoy-downstream-service-cluster",
	"x-envoy-downstream-service-node", "x-envoy-external-address", "x-envoy-is-timeout-retry", "x-envoy-original-host",
	"x-envoy-original-path", "x-forwarded-for", "x-forwarded-host", "x-forwarded-port", "x-forwarded-client-cert",
	"x-forwarded-proto", "x-request-id", "cdn-loop", "proxy-status", "x-envoy-upstream-stream-duration-ms",
}

// OneLine reports whether Envoy coalesces the named header. A coalesced header
// that is sent twice, with the values "a" and "b", becomes the single value
// "a,b". A policy allows a request with such a header only if "a,b" also
// matches the policy. See "Differences from Envoy" in the documentation
// of authz.Clause.
func OneLine(name string) bool {
	return slices.Contains(headersCoalescedByEnvoy, strings.ToLower(name))
}
