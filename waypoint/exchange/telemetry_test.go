package exchange

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestReceivedHeaderSize verifies the sizes recorded for "GET / HTTP/1.1",
// "host: a", "b: c" and an empty line. Envoy counts one byte of each header's
// CRLF, so the header lines count as 13 bytes instead of 15.
func TestReceivedHeaderSize(t *testing.T) {
	h := &message.Head{Method: "GET", Path: "/", Authority: "a"}
	h.Fields.Append("b", "c")
	if all, fields := receivedHeaderSize(h, message.HTTP11); all != 33 || fields != 13 {
		t.Errorf("receivedHeaderSize() = %d, %d, want 33, 13", all, fields)
	}
}
