// Package brotli provides the Brotli library for the compressor and
// decompressor filters. It is a separate package because its tables are large.
// A binary that embeds the waypoint includes it only by listing it in
// waypoint.Config.Compressors.
package brotli

import (
	"bufio"
	"errors"
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/andybalholm/brotli"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/compressor"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	brotliv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/compression/brotli/compressor/v3"
)

// These defaults are the same as Envoy's.
const (
	defaultQuality    = 3
	defaultWindowBits = 18
)

// CompressorsByConfigType returns the Brotli library, keyed by the type name of
// its configuration, for use in [compressor.Options].
func CompressorsByConfigType() map[string]compressor.CompressionLibrary {
	return map[string]compressor.CompressionLibrary{
		"envoy.extensions.compression.brotli.compressor.v3.Brotli": {
			Encoding:    "br",
			StatName:    "brotli",
			Compile:     compileBrotliConfig,
			OpenDecoder: openDecoder,
		},
	}
}

func compileBrotliConfig(config proto.Message) (compressor.Library, error) {
	c, ok := config.(*brotliv3.Brotli)
	if !ok {
		return compressor.Library{}, errors.New("not a Brotli configuration")
	}
	o := brotli.WriterOptions{
		Quality: int(xdsvalue.ValueOr(c.GetQuality(), defaultQuality)),
		LGWin:   int(xdsvalue.ValueOr(c.GetWindowBits(), defaultWindowBits)),
	}
	return compressor.Library{
		NewWriter:         func(w io.Writer) compressor.Writer { return brotli.NewWriterOptions(w, o) },
		WriterMemoryBytes: 4<<20 + 4<<o.LGWin, // above the usage measured at any quality
	}, nil
}

// decoderOverheadBytes is the memory, in bytes, for a decoder's buffers and
// Huffman tables.
const decoderOverheadBytes = 1 << 20

func openDecoder(r *bufio.Reader, reserve func(bytes int) error) (io.Reader, error) {
	start, err := r.Peek(1)
	if err != nil {
		return nil, err
	}
	// The first bits encode the window size (RFC 7932, section 9.1). Windows of
	// 17 bits or less are all counted as 17.
	bits := 17
	if start[0]&1 != 0 {
		bits += int(start[0] >> 1 & 7)
	}
	if err := reserve(1<<bits + decoderOverheadBytes); err != nil {
		return nil, err
	}
	return brotli.NewReader(r), nil
}
