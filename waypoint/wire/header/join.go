package header

import "strings"

// A Section is a part of an HTTP exchange that consists of header lines.
type Section uint8

// The sections in which [Fields.JoinRepeated] joins lines.
const (
	RequestHeaders Section = iota
	ResponseHeaders
	ResponseTrailers
)

// keepsOnOneLine reports whether name is one of the inline headers that Envoy
// 1.40 lists for the section when it starts. The headers that the codecs
// control, such as content-length, are left out. httpsyntax.OneLine must know each
// request header here that the proxy accepts from a client.
func (s Section) keepsOnOneLine(name string) bool {
	switch name {
	case "accept", "accept-encoding", "access-control-request-headers", "access-control-request-method",
		"access-control-request-private-network", "authentication", "authorization", "cdn-loop", "expect",
		"grpc-accept-encoding", "grpc-timeout", "if-match", "if-modified-since", "if-none-match", "if-range",
		"if-unmodified-since", "origin", "pragma", "referer", "user-agent", "x-client-trace-id",
		"x-envoy-downstream-service-cluster", "x-envoy-downstream-service-node", "x-envoy-expected-rq-timeout-ms",
		"x-envoy-external-address", "x-envoy-force-trace", "x-envoy-hedge-on-per-try-timeout", "x-envoy-internal",
		"x-envoy-ip-tags", "x-envoy-is-timeout-retry", "x-envoy-max-retries", "x-envoy-original-host",
		"x-envoy-original-path", "x-envoy-original-url", "x-envoy-retriable-header-names",
		"x-envoy-retriable-status-codes", "x-envoy-retry-grpc-on", "x-envoy-retry-on",
		"x-envoy-upstream-alt-stat-name", "x-envoy-upstream-rq-per-try-timeout-ms",
		"x-envoy-upstream-rq-timeout-alt-response", "x-envoy-upstream-rq-timeout-ms",
		"x-envoy-upstream-stream-duration-ms", "x-forwarded-client-cert", "x-forwarded-for", "x-forwarded-host",
		"x-forwarded-port", "x-forwarded-proto":
		return s == RequestHeaders
	case "access-control-allow-credentials", "access-control-allow-headers", "access-control-allow-methods",
		"access-control-allow-origin", "access-control-allow-private-network", "access-control-expose-headers",
		"access-control-max-age", "age", "date", "etag", "expires", "last-modified", "location", "server", "vary",
		"x-envoy-degraded", "x-envoy-immediate-health-check-fail", "x-envoy-ratelimited", "x-envoy-upstream-canary",
		"x-envoy-upstream-healthchecked-cluster", "x-envoy-upstream-service-time":
		return s == ResponseHeaders
	case "cache-control", "content-encoding", "content-type", "proxy-status", "via", "x-envoy-attempt-count",
		"x-envoy-decorator-operation", "x-request-id":
		return s != ResponseTrailers
	case "grpc-message", "grpc-status":
		return s != RequestHeaders
	}
	return false
}

// JoinRepeated merges the lines of each header that Envoy keeps on one line in
// the section s. The first line gets all non-empty values, separated by commas.
// Applications behind Envoy often read only that line. JoinRepeated allocates
// only if it merges lines. It returns at once if no line can have been repeated
// since the last call, so all calls for one message must pass the same s.
func (f *Fields) JoinRepeated(s Section) {
	if f.presentIDs&repeatedSinceJoin != 0 {
		f.joinRepeated(s)
	}
}

func (f *Fields) joinRepeated(s Section) {
	f.presentIDs &^= repeatedSinceJoin
	// A line can repeat an earlier one only if it has the same ID, or has no ID
	// and a name of the same length. That rules out most lines without reading
	// their names.
	var ids IDSet
	var lengths uint64
	for i := 0; i < len(f.list); i++ {
		l := &f.list[i]
		var mayRepeat bool
		if l.WellKnownID == Other {
			bit := uint64(1) << (len(l.Name) & 63)
			mayRepeat = lengths&bit != 0
			lengths |= bit
		} else {
			mayRepeat = ids.Has(l.WellKnownID)
			ids.add(l.WellKnownID)
		}
		if mayRepeat && s.keepsOnOneLine(l.Name) && f.joinIntoEarlier(i) {
			i-- // the next line has moved up
		}
	}
}

// joinIntoEarlier merges all lines that have the name of line i into the first
// of them. It does nothing and returns false if line i is the first.
func (f *Fields) joinIntoEarlier(i int) bool {
	name := f.list[i].Name
	first := 0
	for f.list[first].Name != name {
		first++
	}
	if first == i {
		return false
	}
	values := make([]string, 0, 4)
	for _, l := range f.list[first:] {
		if l.Name == name && l.Value != "" {
			values = append(values, l.Value)
		}
	}
	f.SetByName(name, strings.Join(values, ","))
	return true
}
