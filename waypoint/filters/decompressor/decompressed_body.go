package decompressor

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// inputBufferSize is the number of compressed bytes that the decompressor reads
// at a time. The size is close to that of Envoy's reads, so the limit on the
// decompression ratio is checked on similar amounts of data.
const inputBufferSize = 32 << 10

var errNoMemory = errors.New("not enough memory to decompress the body")

// A countingReader counts the compressed bytes read from a body and records the
// body's read error.
type countingReader struct {
	source    filter.BodySource
	bytesRead uint64
	err       error // never io.EOF
}

func (r *countingReader) Read(p []byte) (int, error) {
	n, err := r.source.Read(p)
	r.bytesRead += uint64(n)
	if err != nil && err != io.EOF {
		r.err = err
	}
	return n, err
}

// A decompressedBody is the decompressed body of one message. It implements
// [filter.BodySource].
type decompressedBody struct {
	filter          *httpFilter
	directionConfig *directionConfig
	compressedInput countingReader
	decoder         io.Reader // nil until the first Read
	outputBytes     uint64
	err             error // returned by all further reads
	trailers        header.Fields
	memory          *filter.MemoryReservation
}

func (b *decompressedBody) Read(p []byte) (int, error) {
	if b.err != nil {
		return 0, b.err
	}
	before := b.compressedInput.bytesRead
	n, err := b.decode(p)
	b.outputBytes += uint64(n)
	b.directionConfig.compressedBytes.Add(b.compressedInput.bytesRead - before)
	b.directionConfig.uncompressedBytes.Add(uint64(n))
	lib := &b.filter.library
	switch {
	case b.compressedInput.err != nil:
		n = 0
		b.err = b.compressedInput.err
	case b.outputBytes > lib.maxInflateRatio*b.compressedInput.bytesRead+lib.chunkSize:
		n = 0
		b.err = &filter.Reply{
			Status:  http.StatusRequestEntityTooLarge,
			Details: "decompressor_ratio_exceeded",
			Cause:   failures.FilterFailed,
			Reason:  fmt.Sprintf("the %s body expands by more than a factor of %d", lib.encoding, lib.maxInflateRatio),
		}
	case err == nil:
		return n, nil
	case err == io.EOF:
		b.err = io.EOF
		b.addTrailers()
	case errors.Is(err, errNoMemory):
		b.err = &filter.Reply{
			Status:       http.StatusServiceUnavailable,
			Body:         "overload",
			Details:      "overload",
			ResponseFlag: telemetry.FlagOverloadManagerTerminated,
			Cause:        failures.Overload,
		}
	default:
		n = 0
		b.err = &filter.Reply{
			Status:  http.StatusBadRequest,
			Details: "decompressor_invalid_body",
			Cause:   failures.FilterFailed,
			Reason:  fmt.Sprintf("the body is not valid %s data: %v", lib.encoding, err),
		}
	}
	b.decoder = nil
	b.memory.Close()
	return n, b.err
}

// decode reads from the decoder, which it creates when the first byte arrives.
func (b *decompressedBody) decode(p []byte) (int, error) {
	if b.decoder == nil {
		if err := b.reserveMemory(inputBufferSize); err != nil {
			return 0, err
		}
		r := bufio.NewReaderSize(&b.compressedInput, inputBufferSize)
		if _, err := r.Peek(1); err != nil {
			return 0, err // An empty body stays empty.
		}
		decoder, err := b.filter.library.openDecoder(r, b.reserveMemory)
		if err != nil {
			return 0, unexpectedEOF(err)
		}
		b.decoder = decoder
	}
	return b.decoder.Read(p)
}

func (b *decompressedBody) addTrailers() {
	if received := b.compressedInput.source.Trailer(); received != nil {
		b.trailers = received.Clone()
	}
	b.trailers.SetByName(b.filter.trailerPrefix+"-compressed-bytes",
		strconv.FormatUint(b.compressedInput.bytesRead, 10))
	b.trailers.SetByName(b.filter.trailerPrefix+"-uncompressed-bytes", strconv.FormatUint(b.outputBytes, 10))
}

// reserveMemory changes the decoder's reservation by the given number of bytes.
func (b *decompressedBody) reserveMemory(bytes int) error {
	if !b.memory.Grow(bytes) {
		return errNoMemory
	}
	return nil
}

// Buffered implements [filter.BodySource]. It always returns n = 0, because the
// amount of decompressed output is unknown until the input is decoded. complete
// is true once the body has been read to the end.
func (b *decompressedBody) Buffered() (n int, complete bool) { return 0, b.err == io.EOF }

func (b *decompressedBody) Trailer() *header.Fields {
	if b.err != io.EOF {
		return nil
	}
	return &b.trailers
}

func (b *decompressedBody) Close() { b.compressedInput.source.Close() }
