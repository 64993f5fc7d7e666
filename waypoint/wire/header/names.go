package header

// An ID identifies a well-known header name. All other names have the ID
// [Other] and must be compared as strings.
type ID uint8

// The IDs of the headers that the proxy itself reads or writes. Their order has
// no meaning. A new ID also needs an entry in namesByID.
const (
	Other ID = iota
	Host
	Connection
	KeepAlive
	ProxyConnection
	TransferEncoding
	ContentLength
	TE
	Upgrade
	Expect
	ContentType
	UserAgent
	Server
	Date
	Cookie
	Authorization
	Origin
	GRPCStatus
	GRPCMessage
	GRPCTimeout
	XForwardedFor
	XForwardedProto
	XForwardedHost
	XForwardedPort
	XForwardedClientCert
	XRequestID
	XEnvoyUpstreamServiceTime
	XEnvoyExpectedRqTimeoutMs
	XEnvoyUpstreamRqTimeoutMs
	XEnvoyUpstreamRqPerTryTimeoutMs
	XEnvoyMaxRetries
	XEnvoyRetryOn
	XEnvoyRetryGRPCOn
	XEnvoyOriginalPath
	XEnvoyOriginalHost
	XEnvoyAttemptCount
	XEnvoyDecoratorOperation
	XEnvoyPeerMetadata
	XEnvoyPeerMetadataID
	XEnvoyExternalAddress
	XEnvoyInternal
	XEnvoyForceTrace
	XEnvoyRateLimited
	XEnvoyOverloaded
	XClientTraceID
	B3
	XB3TraceID
	XB3SpanID
	XB3ParentSpanID
	XB3Sampled
	XB3Flags
	Traceparent
	Tracestate
	Baggage
	Forwarded

	idCount
)

var namesByID = [idCount]string{
	Host:                            "host",
	Connection:                      "connection",
	KeepAlive:                       "keep-alive",
	ProxyConnection:                 "proxy-connection",
	TransferEncoding:                "transfer-encoding",
	ContentLength:                   "content-length",
	TE:                              "te",
	Upgrade:                         "upgrade",
	Expect:                          "expect",
	ContentType:                     "content-type",
	UserAgent:                       "user-agent",
	Server:                          "server",
	Date:                            "date",
	Cookie:                          "cookie",
	Authorization:                   "authorization",
	Origin:                          "origin",
	GRPCStatus:                      "grpc-status",
	GRPCMessage:                     "grpc-message",
	GRPCTimeout:                     "grpc-timeout",
	XForwardedFor:                   "x-forwarded-for",
	XForwardedProto:                 "x-forwarded-proto",
	XForwardedHost:                  "x-forwarded-host",
	XForwardedPort:                  "x-forwarded-port",
	XForwardedClientCert:            "x-forwarded-client-cert",
	XRequestID:                      "x-request-id",
	XEnvoyUpstreamServiceTime:       "x-envoy-upstream-service-time",
	XEnvoyExpectedRqTimeoutMs:       "x-envoy-expected-rq-timeout-ms",
	XEnvoyUpstreamRqTimeoutMs:       "x-envoy-upstream-rq-timeout-ms",
	XEnvoyUpstreamRqPerTryTimeoutMs: "x-envoy-upstream-rq-per-try-timeout-ms",
	XEnvoyMaxRetries:                "x-envoy-max-retries",
	XEnvoyRetryOn:                   "x-envoy-retry-on",
	XEnvoyRetryGRPCOn:               "x-envoy-retry-grpc-on",
	XEnvoyOriginalPath:              "x-envoy-original-path",
	XEnvoyOriginalHost:              "x-envoy-original-host",
	XEnvoyAttemptCount:              "x-envoy-attempt-count",
	XEnvoyDecoratorOperation:        "x-envoy-decorator-operation",
	XEnvoyPeerMetadata:              "x-envoy-peer-metadata",
	XEnvoyPeerMetadataID:            "x-envoy-peer-metadata-id",
	XEnvoyExternalAddress:           "x-envoy-external-address",
	XEnvoyInternal:                  "x-envoy-internal",
	XEnvoyForceTrace:                "x-envoy-force-trace",
	XEnvoyRateLimited:               "x-envoy-ratelimited",
	XEnvoyOverloaded:                "x-envoy-overloaded",
	XClientTraceID:                  "x-client-trace-id",
	B3:                              "b3",
	XB3TraceID:                      "x-b3-traceid",
	XB3SpanID:                       "x-b3-spanid",
	XB3ParentSpanID:                 "x-b3-parentspanid",
	XB3Sampled:                      "x-b3-sampled",
	XB3Flags:                        "x-b3-flags",
	Traceparent:                     "traceparent",
	Tracestate:                      "tracestate",
	Baggage:                         "baggage",
	Forwarded:                       "forwarded",
}

// idHashTable maps a well-known header name to its ID. It is a hash table with
// linear probing, indexed by hashName. Three quarters of its slots are empty,
// so a lookup of any other name usually ends at the first slot. At 256 bytes,
// the table stays in the CPU cache.
var idHashTable = func() (t [256]ID) {
	for id, name := range namesByID {
		if name == "" {
			continue
		}
		i := hashName(name)
		for t[i] != Other {
			i++
		}
		t[i] = ID(id)
	}
	return t
}()

// hashName hashes the length and the last four bytes of name. Header names
// often share a prefix ("x-envoy-"), but rarely a suffix.
func hashName(name string) uint8 {
	n := len(name)
	if n < 4 {
		return uint8(n)
	}
	tail := uint32(name[n-1]) | uint32(name[n-2])<<8 | uint32(name[n-3])<<16 | uint32(name[n-4])<<24
	return uint8((tail +
		uint32(n)) * 0x9e3779b1 >> 24) // Fibonacci hashing; overflow is intended
}

// Lookup returns the ID of a lower-case header name, or [Other] if the name is
// not well known.
func Lookup(name string) ID {
	for i := hashName(name); ; i++ {
		if id := idHashTable[i]; id == Other || namesByID[id] == name {
			return id
		}
	}
}
