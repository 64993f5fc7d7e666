package h1

import (
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// Options configure HTTP/1.1 on a connection. The zero value selects Envoy's
// defaults.
type Options struct {
	// Prefix holds the bytes that protocol detection has already read from the
	// connection. It is copied.
	Prefix []byte

	// AcceptHTTP10 allows HTTP/1.0 requests (accept_http_10, set by istiod's
	// PILOT_HTTP10). The connection is closed after each such request. If it is
	// false, they are rejected with 426, as in Envoy.
	AcceptHTTP10 bool

	// StripUpgrades selects protocols to remove from a request's Upgrade header
	// (ignore_http_11_upgrade). If none is left, the request is an ordinary
	// one. It may be nil.
	StripUpgrades interface{ Match(protocol string) bool }

	// RejectAbsoluteURL leaves a request target in absolute form unparsed in
	// the path, where the caller rejects it (allow_absolute_url set to false).
	RejectAbsoluteURL bool

	// MaxHeaderBytes limits the total size of the target, names and values in
	// received headers, and separately in trailers (max_request_headers_kb,
	// max_response_headers_kb). If it is zero, Envoy's defaults apply: 60 KiB
	// for requests and 80 KiB for responses.
	MaxHeaderBytes int

	// MaxHeaderCount limits the number of header lines in a received message
	// (max_headers_count). If it is zero, Envoy's default of 100 applies.
	MaxHeaderCount int

	// HeaderCase configures the letter case of written header names, and
	// whether received messages record their original case (header_key_format).
	HeaderCase header.CaseFormat

	// Budget is charged when a read buffer grows beyond 8 KiB. A request that
	// exceeds the budget is rejected with 503. If Budget is nil, there is no
	// limit.
	Budget HeaderMemoryBudget
}

// A HeaderMemoryBudget limits the total memory that all connections use for
// large headers and trailers. The memory stays reserved until the request and
// its response are complete.
type HeaderMemoryBudget interface {
	// TryReserve reserves n bytes and reports whether they were available.
	TryReserve(n int64) bool
	Release(n int64)
}

const (
	defaultMaxRequestHeaderBytes  = 60 << 10
	defaultMaxResponseHeaderBytes = 80 << 10
	defaultMaxHeaderCount         = 100

	// headerLineOverheadBytes is the allowance for the colon, whitespace and
	// CRLF of each header line. Envoy's size limit does not count these bytes,
	// but the buffer needs a limit.
	headerLineOverheadBytes = 40

	// maxChunkLineBytes limits the length of a chunk-size line, including its
	// extensions. Extensions are unused in practice, and are dropped.
	maxChunkLineBytes = 1 << 10

	// maxChunkOverhead limits the total size of a body's chunk-size lines,
	// beyond an allowance of 16 bytes plus twice the data for each chunk.
	// Otherwise a body of one-byte chunks with long extensions could cost a
	// thousand times its size (CVE-2023-39326).
	maxChunkOverhead = 16 << 10

	// bodyDrainTimeout limits how long discarding a request body may take. It
	// is Envoy's default delayed_close_timeout.
	bodyDrainTimeout = time.Second
)

// setDefaults fills in unset limits. defaultHeaderBytes is the default for
// MaxHeaderBytes, which differs between requests and responses.
func (o *Options) setDefaults(defaultHeaderBytes int) {
	if o.MaxHeaderBytes <= 0 {
		o.MaxHeaderBytes = defaultHeaderBytes
	}
	if o.MaxHeaderCount <= 0 {
		o.MaxHeaderCount = defaultMaxHeaderCount
	}
}

// maxHeaderWireBytes returns the largest allowed size of a header block on the
// wire, including separators and line endings.
func (o *Options) maxHeaderWireBytes() int {
	return o.MaxHeaderBytes + (o.MaxHeaderCount+1)*headerLineOverheadBytes
}
