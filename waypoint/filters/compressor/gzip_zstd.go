package compressor

import (
	"compress/flate"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"sync"

	"google.golang.org/protobuf/proto"

	gzipv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/compression/gzip/compressor/v3"
	zstdv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/compression/zstd/compressor/v3"
	"github.com/klauspost/compress/zstd"
)

// builtinLibraries holds the compression libraries that every binary includes.
var builtinLibraries = map[string]CompressionLibrary{
	"envoy.extensions.compression.gzip.compressor.v3.Gzip": {Encoding: "gzip", StatName: "gzip", Compile: compileGzip},
	"envoy.extensions.compression.zstd.compressor.v3.Zstd": {Encoding: "zstd", StatName: "zstd", Compile: compileZstd},
}

func compileGzip(config proto.Message) (Library, error) {
	c, ok := config.(*gzipv3.Gzip)
	if !ok {
		return Library{}, errors.New("not a Gzip configuration")
	}
	level := int(c.GetCompressionLevel())
	switch {
	case c.GetCompressionStrategy() == gzipv3.Gzip_HUFFMAN_ONLY:
		level = flate.HuffmanOnly
	case level == 0:
		level = flate.DefaultCompression
	}
	if _, err := flate.NewWriter(io.Discard, level); err != nil {
		return Library{}, err
	}
	flatePool := &sync.Pool{New: func() any {
		z, err := flate.NewWriter(nil, level)
		if err != nil {
			panic(err) // the level was validated above
		}
		return z
	}}
	return Library{
		NewWriter: func(w io.Writer) Writer { return &gzipWriter{out: w, flatePool: flatePool} },
	}, nil
}

// A gzipWriter writes the gzip format (RFC 1952) without holding memory between
// writes. The deflate state takes about a megabyte, so the writer holds it only
// while it compresses one part of a body. Ten thousand idle event streams
// therefore cost almost no memory.
//
// As a result, compressed data never refers to an earlier part of the body. The
// output is still only slightly larger than Envoy's, whose window is 4 KiB.
type gzipWriter struct {
	out              io.Writer
	flatePool        *sync.Pool // of *flate.Writer
	deflater         *flate.Writer
	headerWritten    bool
	checksum         uint32
	uncompressedSize uint32 // modulo 2³²
}

func (g *gzipWriter) Reset(w io.Writer) {
	g.releaseDeflater()
	g.out = w
	g.headerWritten = false
	g.checksum = 0
	g.uncompressedSize = 0
}

func (g *gzipWriter) acquireDeflater() error {
	if g.deflater == nil {
		g.deflater = g.flatePool.Get().(*flate.Writer)
		g.deflater.Reset(g.out)
	}
	if g.headerWritten {
		return nil
	}
	g.headerWritten = true
	// Deflate, no flags, no time, unknown OS.
	_, err := g.out.Write([]byte{0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255})
	return err
}

func (g *gzipWriter) releaseDeflater() {
	if g.deflater != nil {
		g.flatePool.Put(g.deflater)
		g.deflater = nil
	}
}

func (g *gzipWriter) Write(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	if err := g.acquireDeflater(); err != nil {
		return 0, err
	}
	g.checksum = crc32.Update(g.checksum, crc32.IEEETable, p)
	g.uncompressedSize += uint32(len(p)) // gzip stores the size modulo 2³²
	return g.deflater.Write(p)
}

func (g *gzipWriter) Flush() error {
	if err := g.acquireDeflater(); err != nil {
		return err
	}
	defer g.releaseDeflater()
	return g.deflater.Flush()
}

func (g *gzipWriter) Close() error {
	if err := g.acquireDeflater(); err != nil {
		return err
	}
	defer g.releaseDeflater()
	if err := g.deflater.Close(); err != nil {
		return err
	}
	end := binary.LittleEndian.AppendUint32(nil, g.checksum)
	_, err := g.out.Write(binary.LittleEndian.AppendUint32(end, g.uncompressedSize))
	return err
}

// zstdWindowBytes is the zstd window size in bytes. With this window, a Writer
// retains less than zstdEncoderMemoryBytes bytes.
const (
	zstdWindowBytes        = 128 << 10
	zstdEncoderMemoryBytes = 2 << 20
)

func compileZstd(config proto.Message) (Library, error) {
	c, ok := config.(*zstdv3.Zstd)
	if !ok {
		return Library{}, errors.New("not a Zstd configuration")
	}
	level := int(c.GetCompressionLevel().GetValue())
	if level == 0 {
		level = 3 // the library's default
	}
	options := []zstd.EOption{
		zstd.WithEncoderLevel(zstd.EncoderLevelFromZstd(level)), zstd.WithEncoderCRC(c.GetEnableChecksum()),
		zstd.WithWindowSize(zstdWindowBytes),
		zstd.WithEncoderConcurrency(1), zstd.WithLowerEncoderMem(true),
	}
	s := Library{
		WriterMemoryBytes: zstdEncoderMemoryBytes,
		NewWriter: func(w io.Writer) Writer {
			z, err := zstd.NewWriter(w, options...)
			if err != nil {
				panic(err) // the options are validated below
			}
			return z
		},
	}
	if c.GetDictionary() != nil {
		s.Warnings = append(s.Warnings,
			"compressor_library: dictionary: not supported; compressing without a dictionary")
	}
	_, err := zstd.NewWriter(nil, options...)
	return s, err
}
