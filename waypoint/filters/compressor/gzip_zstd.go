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

// libraries are those that every program has.
var builtinLibraries = map[string]Library{
	"envoy.extensions.compression.gzip.compressor.v3.Gzip": {Encoding: "gzip", StatName: "gzip", Compile: compileGzip},
	"envoy.extensions.compression.zstd.compressor.v3.Zstd": {Encoding: "zstd", StatName: "zstd", Compile: compileZstd},
}

func compileGzip(config proto.Message) (Settings, error) {
	c, ok := config.(*gzipv3.Gzip)
	if !ok {
		return Settings{}, errors.New("not a Gzip configuration")
	}
	level := int(c.GetCompressionLevel())
	switch {
	case c.GetCompressionStrategy() == gzipv3.Gzip_HUFFMAN_ONLY:
		level = flate.HuffmanOnly
	case level == 0:
		level = flate.DefaultCompression
	}
	if _, err := flate.NewWriter(io.Discard, level); err != nil {
		return Settings{}, err
	}
	flatePool := &sync.Pool{New: func() any {
		z, err := flate.NewWriter(nil, level)
		if err != nil {
			panic(err) // it was well above
		}
		return z
	}}
	return Settings{New: func(w io.Writer) Writer { return &gzipWriter{out: w, flatePool: flatePool} }}, nil
}

// gzipWriter writes gzip (RFC 1952). What makes compressing expensive, a megabyte for the text so far, it has only while it compresses: each
// piece refers to nothing before it. So ten thousand streams that wait for events cost next to nothing, and texts become little longer, since
// Envoy looks back 4 KiB.
type gzipWriter struct {
	out           io.Writer
	flatePool     *sync.Pool // of *flate.Writer
	deflater      *flate.Writer
	headerWritten bool
	checksum      uint32
	size          uint32 // modulo 2³²
}

func (g *gzipWriter) Reset(w io.Writer) {
	g.release()
	g.out, g.headerWritten, g.checksum, g.size = w, false, 0, 0
}

func (g *gzipWriter) prepare() error {
	if g.deflater == nil {
		g.deflater = g.flatePool.Get().(*flate.Writer)
		g.deflater.Reset(g.out)
	}
	if g.headerWritten {
		return nil
	}
	g.headerWritten = true
	_, err := g.out.Write([]byte{0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255}) // deflate, no flags, no time, an unknown system
	return err
}

func (g *gzipWriter) release() {
	if g.deflater != nil {
		g.flatePool.Put(g.deflater)
		g.deflater = nil
	}
}

func (g *gzipWriter) Write(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	if err := g.prepare(); err != nil {
		return 0, err
	}
	g.checksum = crc32.Update(g.checksum, crc32.IEEETable, p)
	g.size += uint32(len(p)) //nolint:gosec // see size
	return g.deflater.Write(p)
}

func (g *gzipWriter) Flush() error {
	if err := g.prepare(); err != nil {
		return err
	}
	defer g.release()
	return g.deflater.Flush()
}

func (g *gzipWriter) Close() error {
	if err := g.prepare(); err != nil {
		return err
	}
	defer g.release()
	if err := g.deflater.Close(); err != nil {
		return err
	}
	end := binary.LittleEndian.AppendUint32(nil, g.checksum)
	_, err := g.out.Write(binary.LittleEndian.AppendUint32(end, g.size))
	return err
}

// zstdWindow is how far a text in zstd looks back. With it a Writer keeps less than zstdMemory.
const (
	zstdWindow = 128 << 10
	zstdMemory = 2 << 20
)

func compileZstd(config proto.Message) (Settings, error) {
	c, ok := config.(*zstdv3.Zstd)
	if !ok {
		return Settings{}, errors.New("not a Zstd configuration")
	}
	level := int(c.GetCompressionLevel().GetValue())
	if level == 0 {
		level = 3 // the library's default
	}
	options := []zstd.EOption{
		zstd.WithEncoderLevel(zstd.EncoderLevelFromZstd(level)), zstd.WithEncoderCRC(c.GetEnableChecksum()),
		zstd.WithWindowSize(zstdWindow),
		zstd.WithEncoderConcurrency(1), zstd.WithLowerEncoderMem(true),
	}
	s := Settings{Memory: zstdMemory, New: func(w io.Writer) Writer {
		z, err := zstd.NewWriter(w, options...)
		if err != nil {
			panic(err) // it was well below
		}
		return z
	}}
	if c.GetDictionary() != nil {
		s.Notes = append(s.Notes, "compressor_library: dictionary: not supported; compressing without a dictionary")
	}
	_, err := zstd.NewWriter(nil, options...)
	return s, err
}
