package load

import (
	"io"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A tunnelStream is the HTTP/2 stream that carries a tunnel.
type tunnelStream interface {
	io.ReadWriter
	CloseWrite(trailer *header.Fields) error
	Reset(code message.ResetCode)
}

// ztunnelLikeStream is a tunnelStream that grants HTTP/2 flow-control credit
// only after the application has read the data, as ztunnel does. It is used if
// [Target.GrantWindowOnRead] is set.
type ztunnelLikeStream struct{ *hbonepeer.Stream }

func (s ztunnelLikeStream) CloseWrite(*header.Fields) error { return s.Stream.CloseWrite() }
func (s ztunnelLikeStream) Reset(code message.ResetCode)    { s.Stream.Reset(http2.ErrCode(code)) }
