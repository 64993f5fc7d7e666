package decompressor

import (
	"bufio"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/compressor"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	brotliv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/compression/brotli/decompressor/v3"
	gzipv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/compression/gzip/decompressor/v3"
	zstdv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/compression/zstd/decompressor/v3"
)

const (
	// defaultMaxInflateRatio is Envoy's default max_inflate_ratio for gzip, and
	// its fixed limit for the other libraries.
	defaultMaxInflateRatio = 100
	// defaultChunkSize is Envoy's default chunk_size.
	defaultChunkSize = 4096
	// gzipDecoderMemoryBytes covers the 32 KiB window and the Huffman tables.
	gzipDecoderMemoryBytes = 48 << 10
	// maxZstdWindow is the largest window that RFC 9659 allows in HTTP.
	maxZstdWindow = 8 << 20
	// zstdBufferBytes covers the block buffers and tables of a zstd decoder.
	zstdBufferBytes = 1 << 20
)

// A decoderLibrary decompresses bodies that have one particular
// Content-Encoding.
type decoderLibrary struct {
	encoding, statName string
	openDecoder        compressor.DecoderOpener
	// The output may be at most maxInflateRatio times the input plus chunkSize
	// bytes. Envoy checks the ratio once per chunk, so it never limits a small
	// body.
	maxInflateRatio, chunkSize uint64
}

// compileLibrary compiles the configuration of a decompressor library.
func (o Options) compileLibrary(config *anypb.Any) (decoderLibrary, error) {
	m, err := config.UnmarshalNew()
	if err != nil {
		return decoderLibrary{}, fmt.Errorf("%s is not supported", config.MessageName())
	}
	switch c := m.(type) {
	case *gzipv3.Gzip:
		return decoderLibrary{
			encoding: "gzip", statName: "gzip", openDecoder: openGzip,
			maxInflateRatio: uint64(xdsvalue.ValueOr(c.GetMaxInflateRatio(), defaultMaxInflateRatio)),
			chunkSize:       uint64(xdsvalue.ValueOr(c.GetChunkSize(), defaultChunkSize)),
		}, c.Validate()
	case *zstdv3.Zstd:
		return decoderLibrary{
			encoding: "zstd", statName: "zstd", openDecoder: openZstd,
			maxInflateRatio: defaultMaxInflateRatio,
			chunkSize:       uint64(xdsvalue.ValueOr(c.GetChunkSize(), defaultChunkSize)),
		}, c.Validate()
	case *brotliv3.Brotli:
		for _, l := range o.Libraries {
			if l.Encoding == "br" && l.OpenDecoder != nil {
				return decoderLibrary{
					encoding: l.Encoding, statName: l.StatName, openDecoder: l.OpenDecoder,
					maxInflateRatio: defaultMaxInflateRatio,
					chunkSize:       uint64(xdsvalue.ValueOr(c.GetChunkSize(), defaultChunkSize)),
				}, c.Validate()
			}
		}
		return decoderLibrary{}, errors.New("the Brotli library is not included in this binary")
	}
	return decoderLibrary{}, fmt.Errorf("%s is not supported", config.MessageName())
}

func openGzip(r *bufio.Reader, reserve func(bytes int) error) (io.Reader, error) {
	if err := reserve(gzipDecoderMemoryBytes); err != nil {
		return nil, err
	}
	return gzip.NewReader(r)
}

// openZstd returns a reader that decompresses the zstd data in r. It sizes the
// decoder's memory for the window of the first frame. A later frame that needs
// a larger window is an error.
func openZstd(r *bufio.Reader, reserve func(bytes int) error) (io.Reader, error) {
	var frame zstd.Header
	// Peeking further than the header could wait for the next chunk.
	for n := 1; ; n++ {
		start, err := r.Peek(n)
		if err != nil {
			return nil, err
		}
		if err = frame.Decode(start); err == nil {
			break
		} else if !errors.Is(err, io.ErrUnexpectedEOF) {
			return nil, err
		}
	}
	window := frame.WindowSize
	if frame.SingleSegment {
		window = frame.FrameContentSize
	}
	if window > maxZstdWindow {
		return nil, zstd.ErrWindowSizeExceeded
	}
	window = max(window, zstdBufferBytes)
	// The decoder keeps up to two windows.
	if err := reserve(2*int(window) + zstdBufferBytes); err != nil {
		return nil, err
	}
	// With a concurrency of 1, the decoder starts no goroutine and needs no
	// Close.
	return zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true),
		zstd.WithDecoderMaxWindow(window))
}
