package callout

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// TestHeaderViewSet verifies which headers can be set on a request, a response
// and trailers, and that a rejected header changes nothing.
func TestHeaderViewSet(t *testing.T) {
	request := func() HeaderView { return NewHeaderView(&message.Head{Method: "GET"}) }
	response := func() HeaderView { return NewHeaderView(&message.Head{Status: 200}) }
	trailers := func() HeaderView { return HeaderView{Fields: &header.Fields{}} }
	withLength := func() HeaderView { return HeaderView{Fields: &header.Fields{}, AllowContentLength: true} }
	for _, c := range []struct {
		of          func() HeaderView
		name, value string
		want        SetHeaderResult
	}{
		{request, "x-a", "1", HeaderSet}, {trailers, "x-a", "1", HeaderSet}, {request, "x a", "1", InvalidHeader},
		{request, "x-a", "1\r\nb: 2", InvalidHeader},
		{request, "host", "shop", HeaderSet}, {request, "host", "a\nb", InvalidPseudoHeader},
		{response, "host", "shop", InvalidHeader},
		{request, ":path", "/a", HeaderSet}, {request, ":path", "a", InvalidPseudoHeader},
		{response, ":path", "/a", InvalidPseudoHeader}, {trailers, ":path", "/a", PseudoInTrailers},
		{response, ":status", "404", HeaderSet}, {response, ":status", "101", InvalidPseudoHeader},
		{request, "content-length", "1", ProtectedHeader}, {withLength, "content-length", "1", HeaderSet},
		{withLength, "transfer-encoding", "chunked", ProtectedHeader},
	} {
		h := c.of()
		got := h.Set(c.name, c.value, false)
		if v, _ := h.JoinedValues(c.name); got != c.want || (v == c.value) != (got == HeaderSet) {
			t.Errorf("%s: %q: outcome %d, want %d; it is %q", c.name, c.value, got, c.want, v)
		}
	}
}
