package grpcweb

import (
	"encoding/base64"
	"encoding/binary"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

var strict = base64.StdEncoding.Strict()

// decoder makes a gRPC body of one in base64. Clients may encode each of their messages by itself, so there may be padding in the middle.
type decoder struct {
	rest []byte // less than the four characters that make bytes
	out  []byte
}

// Data decodes as many characters as are there.
func (d *decoder) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	d.out = d.out[:0]
	if len(d.rest) > 0 { // the copy is of a few bytes, unless the client sends them so
		p = append(d.rest, p...)
	}
	whole := len(p) / 4 * 4
	if trailers != nil && whole < len(p) {
		return nil, refuse("grpc_base_64_decode_failed_bad_size")
	}
	for text := p[:whole]; len(text) > 0; {
		n := len(text)
		if at := slices.Index(text, '='); at >= 0 {
			n = at/4*4 + 4 // padding ends a group of four
		}
		var err error
		if d.out, err = strict.AppendDecode(d.out, text[:n]); err != nil {
			return nil, refuse("grpc_base_64_decode_failed")
		}
		text = text[n:]
	}
	d.rest = append(d.rest[:0], p[whole:]...)
	return d.out, nil
}

// trailerFlag marks the frame that has the trailers.
const trailerFlag = 0x80

// encoder makes a gRPC-Web body of one that is gRPC: its trailers become the last frame. As text, each frame is encoded by itself.
type encoder struct {
	text bool
	out  []byte

	head [5]byte // of the frame that passes: flags, and the length of its message
	have int     // bytes of head
	left uint32  // bytes of the message still to come
	odd  []byte  // up to two bytes, of which base64 makes no whole group
}

// Data encodes, and adds the trailers at the end.
func (e *encoder) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	if !e.text && trailers == nil {
		return p, nil
	}
	e.out = e.out[:0]
	if e.text {
		e.frames(p)
	} else {
		e.out = append(e.out, p...)
	}
	if trailers == nil || trailers.Len() == 0 {
		return e.out, nil
	}
	frame := []byte{trailerFlag, 0, 0, 0, 0}
	for name, value := range trailers.Lines {
		frame = append(frame, name...)
		frame = append(frame, ':')
		frame = append(frame, value...)
		frame = append(frame, "\r\n"...)
	}
	trailers.Reset()
	binary.BigEndian.PutUint32(frame[1:], uint32(len(frame)-len(e.head))) //nolint:gosec // trailers are bounded
	if e.text {
		e.out = base64.StdEncoding.AppendEncode(e.out, frame)
	} else {
		e.out = append(e.out, frame...)
	}
	return e.out, nil
}

// frames encodes a piece, with padding where a frame ends.
func (e *encoder) frames(p []byte) {
	for len(p) > 0 {
		var part []byte
		if e.have < len(e.head) {
			part = p[:min(len(p), len(e.head)-e.have)]
			e.have += copy(e.head[e.have:], part)
			e.left = binary.BigEndian.Uint32(e.head[1:])
		} else {
			part = p[:min(len(p), int(e.left))]
			e.left -= uint32(len(part)) //nolint:gosec // no more than left
		}
		p = p[len(part):]
		e.odd = append(e.odd, part...)
		n := len(e.odd) / 3 * 3
		if e.have == len(e.head) && e.left == 0 {
			n, e.have = len(e.odd), 0
		}
		e.out = base64.StdEncoding.AppendEncode(e.out, e.odd[:n])
		e.odd = append(e.odd[:0], e.odd[n:]...)
	}
}
