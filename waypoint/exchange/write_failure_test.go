package exchange

import (
	"io"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A failingStream is a downstream stream on which selected writes fail,
// although no reset has been reported yet.
type failingStream struct {
	*h2.Stream
	scriptRunner *testScriptRunner
}

func (s failingStream) writeUnlessScriptedToFail(operation string, do func() error) error {
	s.scriptRunner.mu.Lock()
	fails := s.scriptRunner.writeOperationToFail == operation
	s.scriptRunner.mu.Unlock()
	if fails {
		return io.ErrClosedPipe
	}
	return do()
}

func (s failingStream) WriteHead(h *message.Head, end bool) error {
	return s.writeUnlessScriptedToFail("headers", func() error { return s.Stream.WriteHead(h, end) })
}

func (s failingStream) Write(p []byte) (n int, err error) {
	err = s.writeUnlessScriptedToFail("data", func() error {
		n, err = s.Stream.Write(p)
		return err
	})
	return n, err
}

func (s failingStream) WriteBlock(b message.Block) error {
	defer b.Free()
	_, err := s.Write(b.Bytes())
	return err
}

func (s failingStream) Flush() error { return s.writeUnlessScriptedToFail("flush", s.Stream.Flush) }

func (s failingStream) CloseWrite(trailer *header.Fields) error {
	return s.writeUnlessScriptedToFail("end-stream", func() error { return s.Stream.CloseWrite(trailer) })
}
