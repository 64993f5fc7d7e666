// Package brotli is the compressor's library for brotli. It is a package of its own since its tables are large: a program that embeds the
// waypoint has it only if it names it (waypoint.Config.Compression).
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package brotli

import (
	"bufio"
	"errors"
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/andybalholm/brotli"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/compressor"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	brotliv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/compression/brotli/compressor/v3"
)

// Envoy's defaults.
const (
	defaultQuality    = 3
	defaultWindowBits = 18
)

// Libraries returns the library under the type of its configuration, for [compressor.Options].
func Libraries() map[string]compressor.Library {
	return map[string]compressor.Library{
		"envoy.extensions.compression.brotli.compressor.v3.Brotli": {
			Encoding: "br", StatName: "brotli", Compile: compile, Open: openDecoder,
		},
	}
}

func compile(config proto.Message) (compressor.Settings, error) {
	c, ok := config.(*brotliv3.Brotli)
	if !ok {
		return compressor.Settings{}, errors.New("not a Brotli configuration")
	}
	o := brotli.WriterOptions{
		Quality: int(xdsvalue.Or(c.GetQuality(), defaultQuality)),
		LGWin:   int(xdsvalue.Or(c.GetWindowBits(), defaultWindowBits)),
	}
	return compressor.Settings{
		New:    func(w io.Writer) compressor.Writer { return brotli.NewWriterOptions(w, o) },
		Memory: 4<<20 + 4<<o.LGWin, // more than was measured for any quality
	}, nil
}

// decoderTables covers the buffers and Huffman tables of a decoder.
const decoderOverhead = 1 << 20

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
	if err := reserve(1<<bits + decoderOverhead); err != nil {
		return nil, err
	}
	return brotli.NewReader(r), nil
}
