package h2

import (
	"io"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// fixtureHandler is the server's request handler in the tests that
// testdata/*.txt describes. The request's method and path select its behavior.
func fixtureHandler(s *Stream) {
	var h message.Head
	_, err := s.ReadHead(&h)
	response := okResponse()
	if m := message.AsMalformed(err); m != nil {
		response.Status = m.Status
		_ = s.WriteHead(response, true)
		return
	}
	if err != nil {
		return
	}
	switch {
	case h.Method == "CONNECT":
		echoWithResponse(s, response)
	case h.Upgrade != "":
		response.Status = 101
		response.Fields.Append("x-saw", h.Method+" "+h.Upgrade)
		echoWithResponse(s, response)
	case h.Path == "/echo":
		echoWithResponse(s, response)
	case h.Path == "/wait":
		_, _ = io.Copy(io.Discard, s)
		<-s.conn.Done()
	case h.Path == "/never-read":
		<-s.conn.Done()
	case h.Path == "/early": // respond before the request is complete
		_ = s.WriteHead(response, true)
	case h.Path == "/panic":
		panic("as asked")
	case strings.HasPrefix(h.Path, "/saw"):
		list := []string{h.Method, h.Scheme, h.Authority, h.Path}
		for _, e := range h.Fields.All() {
			list = append(list, e.Name+"="+e.Value)
		}
		response.Fields.Append("x-saw", strings.Join(list, " "))
		_ = s.WriteHead(response, true)
	default:
		_ = s.WriteHead(response, true)
	}
}

func echoWithResponse(s *Stream, response *message.Head) {
	_ = s.WriteHead(response, false)
	// A reset fails reads just before it fails writes, so CloseWrite could
	// still send END_STREAM after an error.
	if _, err := io.Copy(struct{ io.Writer }{s}, struct{ io.Reader }{s}); err != nil {
		return
	}
	_ = s.CloseWrite(s.Trailer())
}
