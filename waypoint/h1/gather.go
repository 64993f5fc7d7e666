package h1

import "bytes"

// mostSetAside is how long the beginning of a head may be to be set aside. A longer one keeps its buffer: it will hardly be one of thousands.
const mostSetAside = 1 << 10

// Ready tells whether ReadHead has what it needs: a whole head, or enough to refuse it. If not, the connection keeps the bytes of the head that
// have come, and no buffer: a client that sends half a head and then nothing costs little. Whoever serves many connections waits for more by its own
// means, and then calls Gather.
func (c *ServerConn) Ready() bool {
	in := &c.s.in
	if in.buf == nil {
		return false
	}
	u := in.unread()
	if end, bareLF := scan(u, &in.scanned); end > 0 || bareLF {
		return true
	}
	if len(u) > mostSetAside || c.s.refusable(u) {
		in.scanned = 0 // ReadHead looks at the first line again
		return true
	}
	c.begun = bytes.Clone(u)
	in.unhold()
	putBuffer(in.buf)
	in.buf = nil
	return false
}

// Begun tells whether a part of a head has been set aside.
func (c *ServerConn) Begun() bool { return c.begun != nil }

// Gather takes what has come since Ready said no, and waits if that is nothing. false: no more will come, and Next or ReadHead says why.
func (c *ServerConn) Gather() bool {
	c.restore()
	err := c.s.in.buffer().fill(c.s.in.conn) // it need not grow: what is set aside is short
	if err != nil {
		c.s.in.release()
	}
	return err == nil
}

// restore puts the beginning of a head back into a buffer.
func (c *ServerConn) restore() {
	if c.begun != nil {
		b := c.s.in.buffer()
		b.data = append(b.data, c.begun...)
		c.begun = nil
	}
}

// refusable tells whether a head that is not whole has a first line that is refused.
func (s *ServerStream) refusable(u []byte) bool {
	if bytes.IndexByte(u, '\n') < 0 {
		return false
	}
	_, _, _, err := requestLine(u, s.opts.AcceptHTTP10)
	return err != nil
}
