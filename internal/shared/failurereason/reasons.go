// Package failurereason holds the reasons for failed requests that the CLI
// recognizes in the output of a proxy.
package failurereason

import (
	"slices"
	"strings"
)

// These are the reasons, or their constant parts, for which gowaypoint rejects a
// message that Envoy forwards.
const (
	BareLF                = "line ends with LF instead of CRLF"
	ObsFold               = "obsolete header line folding (obs-fold)"
	SeveralEmptyLines     = "more than one empty line before the request"
	ControlInHeader       = "control character in a header value"
	ControlInChunk        = "control character in a chunk extension"
	SeveralHosts          = "multiple Host headers"
	InvalidHost           = "Host header is not a valid host[:port]"
	InvalidURIAuthority   = "the request URI's authority is not host[:port]"
	InvalidAuthority      = "the authority is not a valid host[:port]"
	ListedInConnection    = "Connection header must not list " // precedes a header name
	NotAllowedInTrailers  = " is not allowed in trailers"      // follows a header name
	LongChunkSize         = "a chunk size is too long"
	WhitespaceInChunkSize = "invalid whitespace after a chunk size"
	UnterminatedChunk     = "chunk data is not followed by CRLF"
	LowercaseMethod       = ":method contains lowercase letters"
)

// ExternalProcessor starts the reason for a failure that an ext_proc server has
// caused, and that Envoy would therefore have too.
const ExternalProcessor = "the external processor "

var toleratedByEnvoy = []string{
	BareLF, ObsFold, SeveralEmptyLines, ControlInHeader, ControlInChunk, SeveralHosts, InvalidHost, InvalidURIAuthority,
	InvalidAuthority, ListedInConnection, NotAllowedInTrailers, LongChunkSize, WhitespaceInChunkSize, UnterminatedChunk,
	LowercaseMethod,
}

// IsToleratedByEnvoy reports whether reason is about a malformed message that
// Envoy forwards.
func IsToleratedByEnvoy(reason string) bool {
	return slices.ContainsFunc(toleratedByEnvoy, func(part string) bool { return strings.Contains(reason, part) })
}

// IsFromExternalProcessor reports whether reason blames an ext_proc server.
func IsFromExternalProcessor(reason string) bool { return strings.HasPrefix(reason, ExternalProcessor) }
