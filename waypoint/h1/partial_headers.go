package h1

import "bytes"

// mostSetAside is how long the beginning of a head may be to be set aside. A longer one keeps its buffer: it will hardly be one of thousands.
const maxPartialHeaderBytes = 1 << 10

// Ready tells whether ReadHead has what it needs: a whole head, or enough to refuse it. If not, the connection keeps the bytes of the head that
// have come, and no buffer: a client that sends half a head and then nothing costs little. Whoever serves many connections waits for more by its own
// means, and then calls Gather.
func (c *ServerConn) HeadersReady() bool {
	in := &c.current.in
	if in.buf == nil {
		return false
	}
	u := in.unread()
	if end, bareLF := findSectionEnd(u, &in.headerScanPos); end > 0 || bareLF {
		return true
	}
	if len(u) > maxPartialHeaderBytes || c.current.hasInvalidRequestLine(u) {
		in.headerScanPos = 0 // ReadHead looks at the first line again
		return true
	}
	c.partialHeaders = bytes.Clone(u)
	in.releaseBudget()
	putBuffer(in.buf)
	in.buf = nil
	return false
}

// Begun tells whether a part of a head has been set aside.
func (c *ServerConn) HasPartialHeaders() bool { return c.partialHeaders != nil }

// Gather takes what has come since Ready said no, and waits if that is nothing. false: no more will come, and Next or ReadHead says why.
func (c *ServerConn) ReadMore() bool {
	c.restorePartialHeaders()
	err := c.current.in.buffer().fill(c.current.in.conn) // it need not grow: what is set aside is short
	if err != nil {
		c.current.in.releaseBufferIfEmpty()
	}
	return err == nil
}

// restore puts the beginning of a head back into a buffer.
func (c *ServerConn) restorePartialHeaders() {
	if c.partialHeaders != nil {
		b := c.current.in.buffer()
		b.data = append(b.data, c.partialHeaders...)
		c.partialHeaders = nil
	}
}

// refusable tells whether a head that is not whole has a first line that is refused.
func (s *ServerStream) hasInvalidRequestLine(u []byte) bool {
	if bytes.IndexByte(u, '\n') < 0 {
		return false
	}
	_, _, _, err := parseRequestLine(u, s.opts.AcceptHTTP10)
	return err != nil
}
