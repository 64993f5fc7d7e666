package h1

import (
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// Options are what the config says about HTTP/1.1 on a connection. The zero value is Envoy's default everywhere.
type Options struct {
	// Prefix is what was read from the connection already (by the protocol sniffer). It is copied.
	Prefix []byte

	// AcceptHTTP10 lets HTTP/1.0 requests in (accept_http_10; istiod's PILOT_HTTP10). Else they get 426, as from Envoy.
	// The connection is closed after each.
	AcceptHTTP10 bool

	// IgnoredUpgrades selects protocols to remove from a request's Upgrade header
	// (ignore_http_11_upgrade). If none is left, the request is an ordinary one.
	// It may be nil.
	IgnoredUpgrades interface{ Match(protocol string) bool }

	// RejectAbsoluteURL leaves a request target in absolute form unparsed in the
	// path, where the caller rejects it (allow_absolute_url set to false).
	RejectAbsoluteURL bool

	// MaxHeadBytes bounds the heads that are read, and their trailers: target, names and values together (max_request_headers_kb,
	// max_response_headers_kb). 0: Envoy's default, which is 60 KiB for requests and 80 KiB for responses.
	MaxHeaderBytes int

	// MaxFields bounds the lines of a head that is read (max_headers_count). 0: 100, Envoy's default; the 101st is refused.
	MaxHeaderCount int

	// Case says how names are written, and whether heads that are read remember it (header_key_format).
	Case header.CaseFormat

	// Room is where buffers of more than 8 KiB are asked for; nil: they are there. A request without room is answered with 503.
	Budget Budget
}

// Room bounds the memory of long heads and trailers over many connections, for as long as their exchange lasts.
type Budget interface {
	// Hold reserves n bytes, or tells that there is no room.
	Hold(n int64) bool
	Release(n int64)
}

const (
	defaultMaxRequestHeaderBytes  = 60 << 10
	defaultMaxResponseHeaderBytes = 80 << 10
	defaultMaxHeaderCount         = 100

	// lineOverhead is what a line may add to its name and value (colon, spaces, CRLF) before the head as a whole is too
	// long: Envoy's limit does not count it, but a buffer must end somewhere.
	lineOverhead = 40

	// maxChunkLine bounds one chunk-size line with its extensions: nobody uses extensions, and they are dropped.
	maxChunkLine = 1 << 10

	// maxChunkOverhead bounds what all the chunk-size lines of a body may cost beyond twice the data plus 16 bytes each, so
	// that a body of one-byte chunks with long extensions does not cost a thousand times its size (CVE-2023-39326).
	maxChunkOverhead = 16 << 10

	// maxInterim is how many informational answers to one request are passed on: more than a few are never of use, and a backend could
	// send them for ever. HTTP/2 has the same limit.
	maxInterimResponses = 16

	// drainLimit is how much of an unread request body is read away to keep the connection: about what a client has
	// in flight anyway when the answer reaches it. Beyond that a new connection is cheaper than the bytes.
	drainLimit = 64 << 10

	// drainTime is how long that may take: Envoy's delayed_close_timeout default.
	drainTime = time.Second
)

// fill puts the defaults in; that of a head is the caller's.
func (o *Options) setDefaults(defaultHeaderBytes int) {
	if o.MaxHeaderBytes <= 0 {
		o.MaxHeaderBytes = defaultHeaderBytes
	}
	if o.MaxHeaderCount <= 0 {
		o.MaxHeaderCount = defaultMaxHeaderCount
	}
}

// mostRaw is how long a head may be as it comes.
func (o *Options) maxWireBytes() int { return o.MaxHeaderBytes + (o.MaxHeaderCount+1)*lineOverhead }
