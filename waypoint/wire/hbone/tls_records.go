package hbone

import "encoding/binary"

// recordHeaderLen is the length of a TLS record's header, which ends with the
// length of the record's body (RFC 8446, 5.1).
const recordHeaderLen = 5

// A tlsRecordReader reads ahead into a pooled buffer, and passes crypto/tls one
// record at a time.
//
// A connection keeps crypto/tls's own input buffer until it closes. That buffer
// doubles whenever a read ends within a record, so it would grow to several
// times the size of a record on every connection that ever carried a large
// body. Only the reading goroutine may use a tlsRecordReader.
type tlsRecordReader struct {
	buf    *[]byte // nil if unread is empty
	unread []byte  // the end of buf

	header    [recordHeaderLen]byte
	headerLen int // bytes of the current record's header that were returned
	bodyLeft  int // bytes of its body that were not
}

// read reads from s, at most to the end of the current record. If block is
// false, it returns h2.ErrWouldBlock instead of waiting for data.
func (r *tlsRecordReader) read(s *socket, p []byte, block bool) (int, error) {
	if r.buf == nil {
		buf, err := s.readPooled(block)
		if err != nil {
			return 0, err
		}
		r.buf = buf
		r.unread = *buf
	}
	n := r.advance(r.unread[:min(len(p), len(r.unread))])
	copy(p, r.unread[:n])
	r.unread = r.unread[n:]
	if len(r.unread) == 0 {
		freeBatchBuffer(r.buf)
		r.buf = nil
		r.unread = nil
	}
	return n, nil
}

// advance consumes the bytes of data that belong to the current record, and
// returns their number.
func (r *tlsRecordReader) advance(data []byte) int {
	n := copy(r.header[r.headerLen:], data)
	r.headerLen += n
	if r.headerLen < recordHeaderLen {
		return n
	}
	if n > 0 {
		r.bodyLeft = int(binary.BigEndian.Uint16(r.header[3:]))
	}
	body := min(r.bodyLeft, len(data)-n)
	r.bodyLeft -= body
	if r.bodyLeft == 0 {
		r.headerLen = 0
	}
	return n + body
}
