package h2

import (
	"io"
	"log/slog"
	"net"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestMalformedRequestFailsOnClosingConn verifies that a handler learns that its
// request is malformed even if the connection closes before the stream's reset.
// A complete request otherwise stays readable, and filters would process it.
func TestMalformedRequestFailsOnClosingConn(t *testing.T) {
	var c *Conn
	// The connection logs the error just before it resets the stream.
	closeOnError := &slog.HandlerOptions{
		Level: slog.LevelDebug,
		ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Value.String() == "h2: stream error" {
				c.Close(nil)
			}
			return a
		},
	}
	client, server := net.Pipe()
	defer func() { _ = client.Close() }()
	go func() { _, _ = io.Copy(io.Discard, client) }()
	result := make(chan error, 1)
	c = NewServer(server, Options{Logger: slog.New(slog.NewTextHandler(io.Discard, closeOnError))}, func(s *Stream) {
		_, err := s.ReadHead(new(message.Head))
		result <- err
	})
	const (
		preface       = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
		emptySettings = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
		onlyMethod    = "\x00\x00\x01\x01\x05\x00\x00\x00\x01\x82"
	)
	_ = c.ServeBuffered([]byte(preface + emptySettings + onlyMethod))
	if err := <-result; message.AsMalformed(err) == nil {
		t.Errorf("ReadHead() = %v, want a MalformedError", err)
	}
}
