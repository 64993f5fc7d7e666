package callout

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// What can be set depends on what the headers are those of, and what is refused changes nothing.
func TestSet(t *testing.T) {
	request := func() Headers { return Of(&message.Head{Method: "GET"}) }
	answer := func() Headers { return Of(&message.Head{Status: 200}) }
	trailers := func() Headers { return Headers{Fields: &header.Fields{}} }
	withLength := func() Headers { return Headers{Fields: &header.Fields{}, Length: true} }
	for _, c := range []struct {
		of          func() Headers
		name, value string
		want        Outcome
	}{
		{request, "x-a", "1", Done}, {trailers, "x-a", "1", Done}, {request, "x a", "1", BadLine}, {request, "x-a", "1\r\nb: 2", BadLine},
		{request, "host", "shop", Done}, {request, "host", "a\nb", BadPseudo}, {answer, "host", "shop", BadLine},
		{request, ":path", "/a", Done}, {request, ":path", "a", BadPseudo}, {answer, ":path", "/a", BadPseudo}, {trailers, ":path", "/a", NoHead},
		{answer, ":status", "404", Done}, {answer, ":status", "101", BadPseudo},
		{request, "content-length", "1", Frames}, {withLength, "content-length", "1", Done}, {withLength, "transfer-encoding", "chunked", Frames},
	} {
		h := c.of()
		got := h.Set(c.name, c.value, false)
		if v, _ := h.Joined(c.name); got != c.want || (v == c.value) != (got == Done) {
			t.Errorf("%s: %q: outcome %d, want %d; it is %q", c.name, c.value, got, c.want, v)
		}
	}
}
