package xdsclient

import (
	"fmt"
	"strings"
	"unicode/utf8"

	rpcstatus "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/codes"
)

const (
	// maxReasonBytes limits the reason given for one rejected field in a NACK.
	// A reason that quotes a whole resource is not useful.
	maxReasonBytes = 512
	// maxErrorDetailBytes limits the size of a NACK's message. istiod accepts
	// requests of up to 4 MiB and would close the stream on every larger one. A
	// quarter of that is enough to name thousands of resources.
	maxErrorDetailBytes = 1 << 20
)

// errorDetail returns the error_detail for a NACK. The message starts with the
// phrase that Envoy uses for listeners and clusters, adapted for other types,
// and then lists each rejected resource with its field and reason. The code is
// INTERNAL, as in Envoy, because istiod uses it as the err label of
// pilot_xds_*_reject.
func errorDetail(typeURL string, rejected []Rejection) *rpcstatus.Status {
	noun, separator := ShortType(typeURL), ", "
	if i := pushOrderIndex(typeURL); i < len(typesInPushOrder) {
		noun = typesInPushOrder[i].noun
		separator = typesInPushOrder[i].separator
	}
	var b strings.Builder
	fmt.Fprintf(&b, "Error adding/updating %s(s) ", noun)
	for i, r := range rejected {
		if i > 0 {
			b.WriteString(separator)
		}
		r.Reason = truncate(r.Reason, maxReasonBytes)
		// A protobuf string must be valid UTF-8, or the NACK could not be sent.
		text := strings.ToValidUTF8(r.String(), "\uFFFD")
		if b.Len()+len(text) > maxErrorDetailBytes {
			fmt.Fprintf(&b, "and %d more", len(rejected)-i)
			break
		}
		b.WriteString(text)
	}
	return &rpcstatus.Status{Code: int32(codes.Internal), Message: b.String()}
}

// truncate shortens s to at most n bytes at a character boundary. It appends an
// ellipsis if it removed anything.
func truncate(s string, n int) string {
	if len(s) <= n {
		return s
	}
	for n > 0 && !utf8.RuneStart(s[n]) {
		n--
	}
	return s[:n] + "…"
}
