package compressor

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// A CompressionLibrary is a compression algorithm that the filter can use. It
// is compiled once for each configuration.
type CompressionLibrary struct {
	// Encoding is the library's Content-Encoding value. StatName is the
	// library's name within counter names.
	Encoding, StatName string
	// Compile compiles the library's configuration. It reports the fields that
	// it ignores in [Library.Warnings].
	Compile func(config proto.Message) (Library, error)
	// OpenDecoder is used by the decompressor filter. It may be nil.
	OpenDecoder DecoderOpener
}

// A DecoderOpener returns a reader that decompresses the non-empty input r. It
// first calls the function reserve with the number of bytes of memory that the
// reader needs, and returns that function's error, if any. The reader may call
// reserve again with the difference, which can be negative.
type DecoderOpener func(r *bufio.Reader, reserve func(bytes int) error) (io.Reader, error)

// Library is the compiled configuration of a [CompressionLibrary].
type Library struct {
	// NewWriter returns a Writer that writes compressed data to w. It must be
	// safe for concurrent use.
	NewWriter func(w io.Writer) Writer
	// WriterMemoryBytes is the maximum number of bytes that a Writer retains
	// between two calls.
	WriterMemoryBytes int
	Warnings          []string
}

// A Writer compresses the data that is written to it.
type Writer interface {
	io.Writer
	// Flush writes all buffered data, so that the receiver can decompress
	// everything written so far.
	Flush() error
	// Close ends the compressed stream.
	Close() error
	// Reset prepares the Writer to write a new compressed stream to w.
	Reset(w io.Writer)
}

// A pooledCompressor is a configured compression library with its pool of
// encoders.
type pooledCompressor struct {
	encoding, statName     string
	encoderMemoryBytes     int
	ignoredSettingWarnings []string
	encoderPool            sync.Pool // of *encoder
}

// compileCodec compiles the compressor_library field c. It returns nil and no
// error if the library is not available.
func (o *Options) compileCodec(c *corev3.TypedExtensionConfig) (*pooledCompressor, error) {
	name := string(c.GetTypedConfig().MessageName())
	l, ok := builtinLibraries[name]
	if !ok {
		l, ok = o.Libraries[name]
	}
	if !ok {
		return nil, nil
	}
	config, err := c.GetTypedConfig().UnmarshalNew()
	if err != nil {
		return nil, err
	}
	if v, ok := config.(interface{ Validate() error }); ok {
		if err := v.Validate(); err != nil {
			return nil, err
		}
	}
	s, err := l.Compile(config)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	k := &pooledCompressor{
		encoding:               l.Encoding,
		statName:               l.StatName,
		encoderMemoryBytes:     s.WriterMemoryBytes,
		ignoredSettingWarnings: s.Warnings,
	}
	k.encoderPool.New = func() any {
		e := &encoder{}
		e.w = s.NewWriter(&e.outputBuf)
		return e
	}
	return k, nil
}

// An encoder is a [Writer] together with the buffer that holds its most recent
// output.
type encoder struct {
	outputBuf bytes.Buffer
	w         Writer
}

// encoderOutputBufferSize is the memory, in bytes, that is reserved for an
// encoder's most recent output.
const encoderOutputBufferSize = 32 << 10

// startCompression starts compressing the body of the current request or
// response. It uses a pooled encoder, which [releaseEncodingNegotiation]
// returns to the pool. It returns false if there is not enough memory for an
// encoder.
func (c *candidateCompressor) startCompression(x *filter.Exchange, d *directionConfig) bool {
	if !x.TryReserveMemory(encoderOutputBufferSize + c.codec.encoderMemoryBytes) {
		return false
	}
	e := c.codec.encoderPool.Get().(*encoder)
	e.w.Reset(&e.outputBuf)
	c.encoders = append(c.encoders, e)
	d.compressedCount.Inc()
	x.AddBodyFilter(&compressedBody{d, e})
	return true
}

// A compressedBody is a [filter.BodyFilter] that compresses the body of a
// message.
type compressedBody struct {
	*directionConfig
	*encoder
}

// Data compresses the chunk p and flushes the encoder, so that the result
// contains all of p.
func (b *compressedBody) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	b.outputBuf.Reset()
	_, err := b.w.Write(p)
	switch {
	case err != nil:
	case trailers != nil:
		err = b.w.Close()
	case len(p) > 0:
		err = b.w.Flush()
	}
	b.uncompressedBytes.Add(uint64(len(p)))
	b.compressedBytes.Add(uint64(b.outputBuf.Len()))
	return b.outputBuf.Bytes(), err
}
