package decompressor

import (
	"bufio"
	"bytes"
	"errors"
	"io"

	"github.com/klauspost/compress/zstd"
)

const (
	// maxZstdWindow is the largest window that RFC 9659 allows in HTTP.
	maxZstdWindow = 8 << 20
	// maxZstdBlock is the most output that one block produces (RFC 8878).
	maxZstdBlock = 128 << 10
	// zstdBufferBytes covers the block buffers and tables of a decoder.
	zstdBufferBytes = 512 << 10
	// A frame is first decoded with firstZstdWindow, which fits most request
	// bodies, then with secondZstdWindow, and then with the window it declares.
	firstZstdWindow  = 256 << 10
	secondZstdWindow = 1 << 20
	// zstdWindowOffset is the position of the window size in a frame header.
	zstdWindowOffset = 5
)

// A zstdReader decompresses a sequence of zstd frames.
//
// A streaming encoder declares a window of several megabytes even for a tiny
// body, and the decoder allocates all of it. But a frame can refer only to its
// own earlier output. The reader therefore starts with a small window and saves
// the input. Before the output outgrows that window, it decodes the frame again
// with a larger one.
type zstdReader struct {
	input    *bufio.Reader
	reserve  func(bytes int) error
	reserved int

	frame    *zstdFrame
	declared int           // the window in the frame's header
	window   int           // the window in use
	decoder  *zstd.Decoder // nil between frames
	saved    []byte        // the frame's input, while window < declared
	output   int           // bytes read from the frame
	savedErr error         // from reserving memory for saved
}

func openZstd(r *bufio.Reader, reserve func(bytes int) error) (io.Reader, error) {
	z := &zstdReader{input: r, reserve: reserve}
	return z, z.nextFrame()
}

func (z *zstdReader) Read(p []byte) (int, error) {
	for {
		if z.decoder == nil {
			if err := z.nextFrame(); err != nil {
				return 0, z.ignoreTrailer(err)
			}
		}
		if z.window < z.declared && z.output+maxZstdBlock > z.window {
			if err := z.growWindow(); err != nil {
				return 0, err
			}
		}
		// One call then decodes at most one block beyond the bytes it returns.
		n, err := z.decoder.Read(p[:min(len(p), maxZstdBlock)])
		z.output += n
		if z.savedErr != nil {
			return 0, z.savedErr
		}
		if err != io.EOF {
			return n, err
		}
		z.decoder = nil
		z.saved = nil
		if n > 0 {
			return n, nil
		}
	}
}

// ignoreTrailer converts an error from nextFrame to io.EOF if the bytes after
// the last frame are not a frame at all.
func (z *zstdReader) ignoreTrailer(err error) error {
	if errors.Is(err, zstd.ErrMagicMismatch) || (err == io.EOF && z.input.Buffered() < 4) {
		return discardTrailer(z.input)
	}
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// nextFrame starts to decode the next frame that has data.
func (z *zstdReader) nextFrame() error {
	h, err := peekZstdHeader(z.input)
	for ; err == nil && h.Skippable; h, err = peekZstdHeader(z.input) {
		if _, err := z.input.Discard(h.HeaderSize + int(h.SkippableSize)); err != nil {
			return io.ErrUnexpectedEOF
		}
	}
	if err != nil {
		return err
	}
	window := h.WindowSize
	if h.SingleSegment {
		window = h.FrameContentSize
	}
	if window > maxZstdWindow {
		return zstd.ErrWindowSizeExceeded
	}
	z.frame = &zstdFrame{input: z.input, left: h.HeaderSize, checksum: h.HasCheckSum}
	z.declared = int(window)
	z.output = 0
	z.window = min(z.declared, firstZstdWindow)
	if h.SingleSegment { // the window is the frame's true size
		z.window = z.declared
	}
	z.saved = make([]byte, h.HeaderSize)
	if _, err := io.ReadFull(z.frame, z.saved); err != nil {
		return err
	}
	return z.startDecoder()
}

// growWindow decodes the frame again with the next larger window, up to the
// present position.
func (z *zstdReader) growWindow() error {
	if z.window < secondZstdWindow {
		z.window = min(z.declared, secondZstdWindow)
	} else {
		z.window = z.declared
	}
	if err := z.startDecoder(); err != nil {
		return err
	}
	_, err := io.CopyN(io.Discard, z.decoder, int64(z.output))
	return err
}

// startDecoder creates a decoder that reads the saved input, and then the rest
// of the frame.
func (z *zstdReader) startDecoder() (err error) {
	z.decoder = nil
	if err := z.updateReservation(); err != nil {
		return err
	}
	start := z.saved
	var rest io.Reader = z.frame
	if z.window < z.declared {
		start = bytes.Clone(z.saved)
		start[zstdWindowOffset] = zstdWindowDescriptor(z.window)
		rest = io.TeeReader(z.frame, (*zstdInputSaver)(z))
	} else {
		z.saved = nil
	}
	// With a concurrency of 1, the decoder starts no goroutine and needs no
	// Close.
	z.decoder, err = zstd.NewReader(io.MultiReader(bytes.NewReader(start), rest),
		zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true))
	return err
}

// updateReservation reserves the memory of the decoder and the saved input.
func (z *zstdReader) updateReservation() error {
	// The decoder keeps two windows, or a large one and 1 MiB.
	need := z.window + min(z.window, 1<<20) + zstdBufferBytes + cap(z.saved)
	if err := z.reserve(need - z.reserved); err != nil {
		return err
	}
	z.reserved = need
	return nil
}

// A zstdInputSaver appends to the saved input of a [zstdReader].
type zstdInputSaver zstdReader

func (s *zstdInputSaver) Write(p []byte) (int, error) {
	z := (*zstdReader)(s)
	z.saved = append(z.saved, p...)
	z.savedErr = z.updateReservation()
	return len(p), z.savedErr
}

// zstdWindowDescriptor encodes a window size that is a power of two.
func zstdWindowDescriptor(window int) (descriptor byte) {
	for size := 1 << 10; size < window; size *= 2 {
		descriptor += 1 << 3
	}
	return descriptor
}

// peekZstdHeader returns the header of the next frame without consuming it.
func peekZstdHeader(r *bufio.Reader) (h zstd.Header, err error) {
	// Peeking further than the header could wait for the next chunk.
	for n := 1; ; n++ {
		start, err := r.Peek(n)
		if err != nil {
			return h, err
		}
		if err = h.Decode(start); !errors.Is(err, io.ErrUnexpectedEOF) {
			return h, err
		}
	}
}

// A zstdFrame reads the bytes of one frame (RFC 8878, 3.1.1).
type zstdFrame struct {
	input    *bufio.Reader
	left     int  // unread bytes of the header or the current block
	last     bool // the current block is the last one
	checksum bool // four bytes follow the last block
}

func (f *zstdFrame) Read(p []byte) (int, error) {
	if f.left == 0 {
		if f.last {
			return 0, io.EOF
		}
		if err := f.peekBlock(); err != nil {
			return 0, unexpectedEOF(err)
		}
	}
	n, err := f.input.Read(p[:min(len(p), f.left)])
	f.left -= n
	return n, unexpectedEOF(err)
}

// peekBlock determines the size of the next block.
func (f *zstdFrame) peekBlock() error {
	const headerSize, runLengthBlock = 3, 1
	b, err := f.input.Peek(headerSize)
	if err != nil {
		return err
	}
	h := int(b[0]) | int(b[1])<<8 | int(b[2])<<16
	f.last = h&1 != 0
	f.left = headerSize + h>>3
	if h>>1&3 == runLengthBlock {
		f.left = headerSize + 1
	}
	if f.last && f.checksum {
		f.left += 4
	}
	return nil
}

func unexpectedEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}
