package h2lite

import (
	"slices"

	"golang.org/x/net/http2/hpack"
)

// QueueFields queues a HEADERS frame for headers that differ in each message.
// A connection must use either QueueFields or [Conn.QueueHeaders], because each
// assumes that it owns the HPACK table.
func (c *Conn) QueueFields(stream uint32, fields []hpack.HeaderField, end bool) {
	if c.encoder == nil {
		c.encoder = hpack.NewEncoder(&c.encoded)
	}
	flags := byte(flagEndHeaders)
	if end {
		flags |= flagEndStream
	}
	c.queueFrame(frameHeaders, flags, stream, encodeBlock(&c.encoded, c.encoder, fields, false))
}

// QueueBody queues the whole body of a stream, which must not be empty. Unlike
// [Conn.QueueData], it accepts any size and observes the stream's window.
func (c *Conn) QueueBody(stream uint32, body []byte, end bool) {
	left := len(body)
	if left > maxFrameSize {
		c.largeBodies[stream] = &largeBody{unsent: int64(left)}
	}
	for chunk := range slices.Chunk(body, maxFrameSize) {
		left -= len(chunk)
		c.QueueData(stream, chunk, end && left == 0)
	}
}

// A largeBody tracks a body that may exceed the peer's initial stream window.
type largeBody struct {
	unsent int64
	credit int64 // window updates received, minus bytes sent
}

// takeWindow reports whether the peer's windows allow n more bytes on the
// stream. If so, it deducts them.
func (c *Conn) takeWindow(stream uint32, n int64) bool {
	if n > c.sendWindow {
		return false
	}
	if b := c.largeBodies[stream]; b != nil {
		if n > c.peerStreamWindow+b.credit {
			return false
		}
		b.credit -= n
		b.unsent -= n
		if b.unsent == 0 {
			delete(c.largeBodies, stream)
		}
	}
	c.sendWindow -= n
	return true
}
