package callout

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestHeaderViewSet verifies which headers can be set on a request, a response
// and trailers, and that a rejected header changes nothing.
func TestHeaderViewSet(t *testing.T) {
	request := func() HeaderView { return NewHeaderView(&message.Head{Method: "GET"}) }
	response := func() HeaderView { return NewHeaderView(&message.Head{Status: 200}) }
	trailers := func() HeaderView { return HeaderView{Fields: &header.Fields{}} }
	withLength := func() HeaderView { return HeaderView{Fields: &header.Fields{}, AllowLengthChange: true} }
	for _, c := range []struct {
		of          func() HeaderView
		name, value string
		want        HeaderMutationResult
	}{
		{request, "x-a", "1", SetHeaderOK}, {trailers, "x-a", "1", SetHeaderOK},
		{request, "x a", "1", SetHeaderInvalid},
		{request, "x-a", "1\r\nb: 2", SetHeaderInvalid},
		{request, "host", "shop", SetHeaderOK}, {request, "host", "a\nb", SetHeaderInvalidPseudo},
		{response, "host", "shop", SetHeaderInvalid},
		{request, ":path", "/a", SetHeaderOK}, {request, ":path", "a", SetHeaderInvalidPseudo},
		{response, ":path", "/a", SetHeaderInvalidPseudo}, {trailers, ":path", "/a", SetHeaderPseudoInTrailers},
		{response, ":status", "404", SetHeaderOK}, {response, ":status", "101", SetHeaderInvalidPseudo},
		{request, "content-length", "1", SetHeaderProtected}, {withLength, "content-length", "1", SetHeaderOK},
		{withLength, "transfer-encoding", "chunked", SetHeaderProtected},
	} {
		h := c.of()
		got := h.Set(c.name, c.value, false)
		if v, _ := h.JoinedValues(c.name); got != c.want || (v == c.value) != (got == SetHeaderOK) {
			t.Errorf("setting %s to %q: outcome = %d with value %q, want %d", c.name, c.value, got, v, c.want)
		}
	}
}
