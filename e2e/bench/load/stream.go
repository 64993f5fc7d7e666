package load

import (
	"io"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/e2e/internal/hbonepeer"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// stream is what a tunnel runs in.
type tunnelStream interface {
	io.ReadWriter
	CloseWrite(trailer *header.Fields) error
	Reset(code message.ResetCode)
}

// peerStream is a tunnel of a client that gives credit as ztunnel does (Target.CreditWhenRead).
type peerStream struct{ *hbonepeer.Stream }

func (s peerStream) CloseWrite(*header.Fields) error { return s.Stream.CloseWrite() }
func (s peerStream) Reset(code message.ResetCode)    { s.Stream.Reset(http2.ErrCode(code)) }
