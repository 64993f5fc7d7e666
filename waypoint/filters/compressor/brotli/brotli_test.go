package brotli

import (
	"bytes"
	"io"
	"runtime"
	"strings"
	"testing"

	"github.com/andybalholm/brotli"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/compressor"

	brotliv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/compression/brotli/compressor/v3"
)

// TestWriterFlushAndReset verifies that flushed data can be decompressed before
// the stream ends, and that a Writer can be reused for another stream.
func TestWriterFlushAndReset(t *testing.T) {
	s, err := compileBrotliConfig(ParseJSON(t, &brotliv3.Brotli{}, `{"quality":5,"window_bits":16}`))
	testutil.NoError(t, err)
	var b bytes.Buffer
	w := s.NewWriter(&b)
	for range 2 {
		b.Reset()
		w.Reset(&b)
		writeAndFlush(t, w, "hello ")
		if got, err := io.ReadAll(brotli.NewReader(bytes.NewReader(b.Bytes()))); string(got) != "hello " || err == nil {
			t.Errorf(`output after Flush = %q, %v, want "hello " and an unfinished stream`, got, err)
		}
		writeAndFlush(t, w, "world")
		testutil.NoError(t, w.Close())
		if got, err := io.ReadAll(brotli.NewReader(&b)); string(got) != "hello world" || err != nil {
			t.Errorf(`decompressed body = %q (%v), want "hello world"`, got, err)
		}
	}
}

func writeAndFlush(t *testing.T, w compressor.Writer, text string) {
	t.Helper()
	if _, err := w.Write([]byte(text)); err != nil {
		t.Fatal(err)
	}
	testutil.NoError(t, w.Flush())
}

// TestMemoryEstimateCoversWriter verifies that Settings.Memory, which is
// reserved before a Writer is created, covers the memory that the Writer
// retains.
func TestMemoryEstimateCoversWriter(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	text := strings.Repeat("some text or other, ", 100_000)
	for _, config := range []string{`{}`, `{"quality":11}`, `{"quality":9,"window_bits":24}`} {
		s, err := compileBrotliConfig(ParseJSON(t, &brotliv3.Brotli{}, config))
		testutil.NoError(t, err)
		var before, after runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&before)
		w := s.NewWriter(io.Discard)
		for p := text; p != ""; p = p[min(len(p), 32<<10):] {
			writeAndFlush(t, w, p[:min(len(p), 32<<10)])
		}
		runtime.GC()
		runtime.ReadMemStats(&after)
		if n := int64(after.HeapAlloc) - int64(before.HeapAlloc); n > int64(s.WriterMemoryBytes) {
			t.Errorf("%s: the writer uses %d bytes, want at most the estimated %d", config, n, s.WriterMemoryBytes)
		}
		runtime.KeepAlive(w)
	}
}
