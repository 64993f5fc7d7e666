package grpcweb

import (
	"encoding/base64"
	"encoding/binary"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

var strictBase64 = base64.StdEncoding.Strict()

// decoder makes a gRPC body of one in base64. Clients may encode each of their messages by itself, so there may be padding in the middle.
type requestDecoder struct {
	pending []byte // less than the four characters that make bytes
	out     []byte
}

// Data decodes as many characters as are there.
func (d *requestDecoder) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	d.out = d.out[:0]
	if len(d.pending) > 0 { // the copy is of a few bytes, unless the client sends them so
		p = append(d.pending, p...)
	}
	alignedLen := len(p) / 4 * 4
	if trailers != nil && alignedLen < len(p) {
		return nil, invalidBase64Reply("grpc_base_64_decode_failed_bad_size")
	}
	for text := p[:alignedLen]; len(text) > 0; {
		n := len(text)
		if at := slices.Index(text, '='); at >= 0 {
			n = at/4*4 + 4 // padding ends a group of four
		}
		var err error
		if d.out, err = strictBase64.AppendDecode(d.out, text[:n]); err != nil {
			return nil, invalidBase64Reply("grpc_base_64_decode_failed")
		}
		text = text[n:]
	}
	d.pending = append(d.pending[:0], p[alignedLen:]...)
	return d.out, nil
}

// trailerFlag marks the frame that has the trailers.
const trailerFlag = 0x80

// encoder makes a gRPC-Web body of one that is gRPC: its trailers become the last frame. As text, each frame is encoded by itself.
type responseEncoder struct {
	useBase64 bool
	out       []byte

	prefix    [5]byte // of the frame that passes: flags, and the length of its message
	prefixLen int     // bytes of head
	remaining uint32  // bytes of the message still to come
	pending   []byte  // up to two bytes, of which base64 makes no whole group
}

// Data encodes, and adds the trailers at the end.
func (e *responseEncoder) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	if !e.useBase64 && trailers == nil {
		return p, nil
	}
	e.out = e.out[:0]
	if e.useBase64 {
		e.encodeFrames(p)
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
	binary.BigEndian.PutUint32(frame[1:], uint32(len(frame)-len(e.prefix))) //nolint:gosec // trailers are bounded
	if e.useBase64 {
		e.out = base64.StdEncoding.AppendEncode(e.out, frame)
	} else {
		e.out = append(e.out, frame...)
	}
	return e.out, nil
}

// frames encodes a piece, with padding where a frame ends.
func (e *responseEncoder) encodeFrames(p []byte) {
	for len(p) > 0 {
		var part []byte
		if e.prefixLen < len(e.prefix) {
			part = p[:min(len(p), len(e.prefix)-e.prefixLen)]
			e.prefixLen += copy(e.prefix[e.prefixLen:], part)
			e.remaining = binary.BigEndian.Uint32(e.prefix[1:])
		} else {
			part = p[:min(len(p), int(e.remaining))]
			e.remaining -= uint32(len(part)) //nolint:gosec // no more than left
		}
		p = p[len(part):]
		e.pending = append(e.pending, part...)
		n := len(e.pending) / 3 * 3
		if e.prefixLen == len(e.prefix) && e.remaining == 0 {
			n, e.prefixLen = len(e.pending), 0
		}
		e.out = base64.StdEncoding.AppendEncode(e.out, e.pending[:n])
		e.pending = append(e.pending[:0], e.pending[n:]...)
	}
}
