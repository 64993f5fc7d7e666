package exchange

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// What a request's head took on the wire: "GET / HTTP/1.1", "host: a", "b: c" and an empty line. Of each line end of a field Envoy counts one byte: 13 of 15.
func TestReceivedHeaderSize(t *testing.T) {
	h := &message.Head{Method: "GET", Path: "/", Authority: "a"}
	h.Fields.Append("b", "c")
	if all, fields := receivedHeaderSize(h, message.HTTP11); all != 33 || fields != 13 {
		t.Errorf("%d bytes, fields %d", all, fields)
	}
}
