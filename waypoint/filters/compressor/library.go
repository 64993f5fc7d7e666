package compressor

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// Library is a way to compress. It is read once for each configuration.
type Library struct {
	// Encoding is its content-encoding, and Stats its name in those of counters.
	Encoding, StatName string
	// Compile reads a configuration. What it leaves out is in the notes.
	Compile func(config proto.Message) (Settings, error)
	// Open is used by the decompressor filter. It may be nil.
	Open Opener
}

// An Opener returns a reader that decompresses r, which is not empty. It calls
// reserve with the memory that the reader needs, and fails if reserve does.
type Opener func(r *bufio.Reader, reserve func(bytes int) error) (io.Reader, error)

// Settings are a library's configuration, compiled.
type Settings struct {
	// New makes a Writer to w. It is called by many goroutines.
	New func(w io.Writer) Writer
	// Memory is how many bytes a Writer keeps between two calls, at most.
	Memory int
	Notes  []string
}

// Writer compresses what is written to it.
type Writer interface {
	io.Writer
	// Flush writes all that the Writer holds back, so that the other side can read what was written so far.
	Flush() error
	// Close ends the text.
	Close() error
	// Reset makes the Writer compress another text, to w.
	Reset(w io.Writer)
}

// coding is a library with its configuration.
type codec struct {
	encoding, statName string
	memory             int
	notes              []string
	encoderPool        sync.Pool // of *encoder
}

// compile reads compressor_library. nil without an error: there is no such library.
func (o *Options) compileCodec(c *corev3.TypedExtensionConfig) (*codec, error) {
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
	k := &codec{encoding: l.Encoding, statName: l.StatName, memory: s.Memory, notes: s.Notes}
	k.encoderPool.New = func() any {
		e := &encoder{}
		e.w = s.New(&e.out)
		return e
	}
	return k, nil
}

// encoder is a Writer with what it has written last.
type encoder struct {
	out bytes.Buffer
	w   Writer
}

// longestPiece is how much a body may keep of what it has written last.
const maxChunkSize = 32 << 10

// compress makes a message's body pass through an encoder, which the member gives back. false: there is no memory for one.
func (m *participant) startCompression(x *filter.Exchange, d *direction) bool {
	if !x.Hold(maxChunkSize + m.codec.memory) {
		return false
	}
	e := m.codec.encoderPool.Get().(*encoder)
	e.w.Reset(&e.out)
	m.encoders = append(m.encoders, e)
	d.compressed.Inc()
	x.AddBodyFilter(&compressedBody{d, e})
	return true
}

// body is one that is compressed.
type compressedBody struct {
	*direction
	*encoder
}

// Data compresses a piece, whole.
func (b *compressedBody) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	b.out.Reset()
	_, err := b.w.Write(p)
	switch {
	case err != nil:
	case trailers != nil:
		err = b.w.Close()
	case len(p) > 0:
		err = b.w.Flush()
	}
	b.uncompressedBytes.Add(uint64(len(p)))
	b.compressedBytes.Add(uint64(b.out.Len()))
	return b.out.Bytes(), err
}
