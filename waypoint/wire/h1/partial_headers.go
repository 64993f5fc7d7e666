package h1

import "bytes"

// maxPartialHeaderBytes limits an optimization for clients that send their
// request headers slowly. Up to this many bytes of incomplete headers are
// copied to a small slice, so that the connection can return its read buffer to
// the pool while it waits. In the rare case of more bytes, the connection keeps
// the read buffer.
const maxPartialHeaderBytes = 1 << 10

// HeadersReady reports whether the caller should call ReadHead now. That is the
// case if the request headers are complete or invalid, or if they are
// incomplete but exceed maxPartialHeaderBytes.
//
// If it returns false, the connection keeps a copy of the bytes received so far
// and releases its buffer, so that a client that stalls in the middle of its
// headers uses little memory. The caller then waits for more data in any way it
// likes, and calls [ServerConn.ReadMoreHeaderBytes].
func (c *ServerConn) HeadersReady() bool {
	in := &c.currentStream.reader
	if in.buf == nil {
		return false
	}
	u := in.bufferedBytes()
	if end, bareLF := findHeaderSectionEnd(u, &in.headerScanPos); end > 0 || bareLF {
		return true
	}
	if len(u) > maxPartialHeaderBytes || c.currentStream.hasInvalidRequestLine(u) {
		in.headerScanPos = 0 // make ReadHead check the first line again
		return true
	}
	c.partialHeaders = bytes.Clone(u)
	in.releaseBudget()
	putBuffer(in.buf)
	in.buf = nil
	return false
}

// HasPartialHeaders reports whether the connection holds a copy of the start of
// a request whose headers are still incomplete. [ServerConn.HeadersReady] makes
// that copy so that it can release the read buffer while it waits for the rest.
func (c *ServerConn) HasPartialHeaders() bool { return c.partialHeaders != nil }

// ReadMoreHeaderBytes reads the bytes that have arrived since HeadersReady
// returned false, and blocks if there are none. It returns false if the
// connection has ended or failed; WaitForNextRequest or ReadHead then returns
// the error.
func (c *ServerConn) ReadMoreHeaderBytes() bool {
	c.restorePartialHeaders()
	// Partial headers always fit the buffer.
	err := c.currentStream.reader.buffer().fill(c.currentStream.reader.conn)
	if err != nil {
		c.currentStream.reader.releaseBuffer()
	}
	return err == nil
}

// restorePartialHeaders copies the incomplete request headers that
// [ServerConn.HeadersReady] has saved back into a read buffer.
func (c *ServerConn) restorePartialHeaders() {
	if c.partialHeaders != nil {
		b := c.currentStream.reader.buffer()
		b.data = append(b.data, c.partialHeaders...)
		c.partialHeaders = nil
	}
}

// hasInvalidRequestLine reports whether the incomplete headers u start with a
// complete but invalid request line.
func (s *ServerStream) hasInvalidRequestLine(u []byte) bool {
	if bytes.IndexByte(u, '\n') < 0 {
		return false
	}
	_, _, _, err := parseRequestLine(u, s.opts.AcceptHTTP10)
	return err != nil
}
