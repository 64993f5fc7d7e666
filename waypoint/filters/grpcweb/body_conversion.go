package grpcweb

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

var strictBase64 = base64.StdEncoding.Strict()

// A requestDecoder converts a base64 grpc-web-text request body to a gRPC body.
// Clients may encode each message separately, so padding can occur in the
// middle of the body.
type requestDecoder struct {
	partialBase64Group []byte // an incomplete group of four characters
	decodedBuf         []byte
}

// Data decodes all complete base64 groups in p and keeps the remainder for the
// next call.
func (d *requestDecoder) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	d.decodedBuf = d.decodedBuf[:0]
	if len(d.partialBase64Group) > 0 { // copies only if a chunk split a group
		p = append(d.partialBase64Group, p...)
	}
	alignedLen := len(p) / 4 * 4
	if trailers != nil && alignedLen < len(p) {
		return nil, invalidBase64Reply("grpc_base_64_decode_failed_bad_size")
	}
	// Go's decoder would skip line breaks, which shifts the groups of four.
	if bytes.ContainsAny(p, "\r\n") {
		return nil, invalidBase64Reply("grpc_base_64_decode_failed")
	}
	for text := p[:alignedLen]; len(text) > 0; {
		n := len(text)
		if at := slices.Index(text, '='); at >= 0 {
			n = at/4*4 + 4 // padding ends a group of four
		}
		var err error
		if d.decodedBuf, err = strictBase64.AppendDecode(d.decodedBuf, text[:n]); err != nil {
			return nil, invalidBase64Reply("grpc_base_64_decode_failed")
		}
		text = text[n:]
	}
	d.partialBase64Group = append(d.partialBase64Group[:0], p[alignedLen:]...)
	return d.decodedBuf, nil
}

// trailerFlag marks the gRPC-Web frame that contains the trailers.
const trailerFlag = 0x80

// A responseEncoder converts a gRPC response body to gRPC-Web, in which the
// trailers become the last frame. For grpc-web-text, it encodes each frame in
// base64 separately.
type responseEncoder struct {
	useBase64  bool
	encodedBuf []byte

	frameHeader        [5]byte // flags and length of the current frame
	frameHeaderLen     int     // bytes received of frameHeader
	remaining          uint32
	pendingBase64Input []byte // up to two bytes not yet encoded
}

// Data converts the chunk p to gRPC-Web. At the end of the body, it appends the
// trailers as a frame.
func (e *responseEncoder) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	if !e.useBase64 && trailers == nil {
		return p, nil
	}
	e.encodedBuf = e.encodedBuf[:0]
	if e.useBase64 {
		e.encodeFrames(p)
	} else {
		e.encodedBuf = append(e.encodedBuf, p...)
	}
	if trailers == nil || trailers.Len() == 0 {
		return e.encodedBuf, nil
	}
	frame := []byte{trailerFlag, 0, 0, 0, 0}
	for name, value := range trailers.Lines {
		frame = append(frame, name...)
		frame = append(frame, ':')
		frame = append(frame, value...)
		frame = append(frame, "\r\n"...)
	}
	trailers.Reset()
	// The size of trailers is limited.
	binary.BigEndian.PutUint32(frame[1:], uint32(len(frame)-len(e.frameHeader)))
	if e.useBase64 {
		e.encodedBuf = base64.StdEncoding.AppendEncode(e.encodedBuf, frame)
	} else {
		e.encodedBuf = append(e.encodedBuf, frame...)
	}
	return e.encodedBuf, nil
}

// encodeFrames appends the base64 encoding of the response data p to
// e.encodedBuf. Each gRPC frame is encoded separately, so padding is added at
// the end of each frame.
func (e *responseEncoder) encodeFrames(p []byte) {
	for len(p) > 0 {
		var part []byte
		if e.frameHeaderLen < len(e.frameHeader) {
			part = p[:min(len(p), len(e.frameHeader)-e.frameHeaderLen)]
			e.frameHeaderLen += copy(e.frameHeader[e.frameHeaderLen:], part)
			e.remaining = binary.BigEndian.Uint32(e.frameHeader[1:])
		} else {
			part = p[:min(len(p), int(e.remaining))]
			e.remaining -= uint32(len(part)) // at most e.remaining
		}
		p = p[len(part):]
		e.pendingBase64Input = append(e.pendingBase64Input, part...)
		n := len(e.pendingBase64Input) / 3 * 3
		if e.frameHeaderLen == len(e.frameHeader) && e.remaining == 0 {
			n = len(e.pendingBase64Input)
			e.frameHeaderLen = 0
		}
		e.encodedBuf = base64.StdEncoding.AppendEncode(e.encodedBuf, e.pendingBase64Input[:n])
		e.pendingBase64Input = append(e.pendingBase64Input[:0], e.pendingBase64Input[n:]...)
	}
}
