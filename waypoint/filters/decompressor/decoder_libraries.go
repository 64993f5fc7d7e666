package decompressor

import (
	"bufio"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/gzip"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/compressor"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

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
			encoding:        "gzip",
			statName:        "gzip",
			openDecoder:     openGzip,
			maxInflateRatio: uint64(xdsvalue.ValueOr(c.GetMaxInflateRatio(), defaultMaxInflateRatio)),
			chunkSize:       uint64(xdsvalue.ValueOr(c.GetChunkSize(), defaultChunkSize)),
		}, c.Validate()
	case *zstdv3.Zstd:
		return decoderLibrary{
			encoding:        "zstd",
			statName:        "zstd",
			openDecoder:     openZstd,
			maxInflateRatio: defaultMaxInflateRatio,
			chunkSize:       uint64(xdsvalue.ValueOr(c.GetChunkSize(), defaultChunkSize)),
		}, c.Validate()
	case *brotliv3.Brotli:
		for _, l := range o.Libraries {
			if l.Encoding == "br" && l.OpenDecoder != nil {
				return decoderLibrary{
					encoding:        l.Encoding,
					statName:        l.StatName,
					openDecoder:     l.OpenDecoder,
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
	z, err := gzip.NewReader(r)
	if err != nil {
		return nil, err
	}
	return &gzipReader{input: r, member: z}, nil
}

// A gzipReader decompresses a sequence of gzip members.
type gzipReader struct {
	input  *bufio.Reader
	member *gzip.Reader
	ended  bool // member has been read to its end
}

func (g *gzipReader) Read(p []byte) (int, error) {
	for {
		if g.ended {
			if magic, _ := g.input.Peek(2); string(magic) != "\x1f\x8b" {
				return 0, discardTrailer(g.input)
			}
			if err := g.member.Reset(g.input); err != nil {
				return 0, unexpectedEOF(err)
			}
		}
		g.member.Multistream(false)
		n, err := g.member.Read(p)
		g.ended = err == io.EOF
		if !g.ended {
			return n, err
		}
		if n > 0 {
			return n, nil
		}
	}
}

// discardTrailer drops the bytes that follow the compressed data, as Envoy
// does, and returns io.EOF. Some clients append a line end.
func discardTrailer(r io.Reader) error {
	if _, err := io.Copy(io.Discard, r); err != nil {
		return err
	}
	return io.EOF
}
