package decompressor

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"testing/iotest"

	brotlilib "github.com/andybalholm/brotli"
	"github.com/klauspost/compress/zstd"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/compressor"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/compressor/brotli"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"

	decompressorv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/decompressor/v3"
)

type testEncoding struct {
	name, configType string
	newWriter        func(io.Writer) compressor.Writer
}

func testEncodings() []testEncoding {
	return []testEncoding{
		{"gzip", "gzip.decompressor.v3.Gzip", func(w io.Writer) compressor.Writer { return gzip.NewWriter(w) }},
		{
			"br", "brotli.decompressor.v3.Brotli",
			func(w io.Writer) compressor.Writer { return brotlilib.NewWriterLevel(w, 2) },
		},
		{"zstd", "zstd.decompressor.v3.Zstd", func(w io.Writer) compressor.Writer {
			z, _ := zstd.NewWriter(w, zstd.WithEncoderConcurrency(1))
			return z
		}},
	}
}

func (e testEncoding) compress(text string) []byte {
	var b bytes.Buffer
	w := e.newWriter(&b)
	_, _ = io.WriteString(w, text)
	_ = w.Close()
	return b.Bytes()
}

func (e testEncoding) buildFilter(t *testing.T, settings string) filter.HTTPFilter {
	t.Helper()
	config := filtertest.ParseJSON(t, &decompressorv3.Decompressor{},
		`{"decompressor_library": {"name": "lib", "typed_config":
		{"@type": "type.googleapis.com/envoy.extensions.compression.`+e.configType+`"}}`+settings+`}`)
	return filtertest.MustCompile(t, NewHTTPCompiler(Options{
		Stats:     metrics.NewStats(),
		Libraries: brotli.CompressorsByConfigType(),
	}), "f", config)
}

// A readerBodySource supplies a compressed body from an io.Reader.
type readerBodySource struct{ io.Reader }

func (readerBodySource) Buffered() (int, bool)   { return 0, false }
func (readerBodySource) Trailer() *header.Fields { return nil }
func (readerBodySource) Close()                  {}

// startRequest passes a request through the filter and returns its decompressed
// body.
func (e testEncoding) startRequest(
	t *testing.T, budget *h2.MemoryBudget, compressed io.Reader,
) (filter.BodySource, *filtertest.FakeCallbacks) {
	t.Helper()
	x := filtertest.New("POST", "/", "content-encoding: "+e.name)
	callbacks := filtertest.GetFakeCallbacks(x)
	callbacks.Body = []byte{}
	callbacks.MemoryBudget = budget
	e.buildFilter(t, "").Request(x)
	callbacks.BodySource.(*decompressedBody).compressedInput.source = readerBodySource{compressed}
	return callbacks.BodySource, callbacks
}

func TestDecompressBody(t *testing.T) {
	var long strings.Builder
	for random := rand.New(rand.NewPCG(1, 2)); long.Len() < 300<<10; {
		fmt.Fprintln(&long, "line", random.IntN(1e6))
	}
	for _, e := range testEncodings() {
		valid := e.compress(long.String())
		for _, tt := range []struct {
			name   string
			input  []byte
			budget int64
			want   string
			status int
		}{
			{name: "long", input: valid, want: long.String()},
			{name: "empty"},
			{
				name:  "small with a high ratio",
				input: e.compress(strings.Repeat("a", 4000)),
				want:  strings.Repeat("a", 4000),
			},
			{name: "ratio exceeded", input: e.compress(strings.Repeat("a", 4<<20)), status: 413},
			{name: "truncated", input: valid[:len(valid)/2], status: 400},
			{name: "truncated header", input: valid[:1], status: 400},
			{name: "no memory", input: valid, budget: 50 << 10, status: 503},
		} {
			t.Run(e.name+"/"+tt.name, func(t *testing.T) {
				budget := h2.NewBudget(1 << 30)
				if tt.budget > 0 {
					budget.SetLimit(tt.budget)
				}
				decompressed, _ := e.startRequest(t, budget, bytes.NewReader(tt.input))
				got, err := io.ReadAll(decompressed)
				if budget.HeldBytes() != 0 {
					t.Errorf("%d bytes are still reserved, want 0", budget.HeldBytes())
				}
				if limit := defaultMaxInflateRatio*len(tt.input) + defaultChunkSize; len(got) > limit {
					t.Errorf("got %d bytes, want at most %d", len(got), limit)
				}
				if tt.status != 0 {
					if reply, ok := errors.AsType[*filter.Reply](err); !ok || reply.Status != tt.status {
						t.Fatalf("got error %#v, want status %d", err, tt.status)
					}
					return
				}
				if err != nil || string(got) != tt.want {
					t.Fatalf("got %d bytes and error %v, want %d bytes", len(got), err, len(tt.want))
				}
				size, _ := decompressed.Trailer().Get("x-envoy-decompressor-lib-uncompressed-bytes")
				if size != strconv.Itoa(len(got)) {
					t.Errorf("the trailer reports %q bytes, want %d", size, len(got))
				}
			})
		}
	}
}

// TestBytesAfterTheCompressedData verifies that a further gzip member or zstd
// frame is decompressed, and that other bytes never reach the application.
func TestBytesAfterTheCompressedData(t *testing.T) {
	for _, e := range testEncodings() {
		for _, rest := range []string{"\n", "\r\n", "forbidden forbidden", string(e.compress("b"))} {
			body, _ := e.startRequest(t, h2.NewBudget(1<<30), strings.NewReader(string(e.compress("a"))+rest))
			got, err := io.ReadAll(body)
			want := "a"
			if rest == string(e.compress("b")) {
				want = "ab"
			}
			if e.name == "br" { // The format has no way to mark a second stream.
				if err == nil {
					t.Errorf("br followed by %q: got %q, want an error", rest, got)
				}
			} else if string(got) != want || err != nil {
				t.Errorf("%s followed by %q: got %q, %v, want %q", e.name, rest, got, err, want)
			}
		}
	}
}

// TestZstdMemoryFollowsTheOutput decompresses frames that declare the largest
// window. Their matches reach back further than the small windows that the
// decoder tries first.
func TestZstdMemoryFollowsTheOutput(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	zstdEncoding := testEncodings()[2]
	for _, c := range []struct{ size, budget int }{
		{100 << 10, 5 << 18},
		{firstZstdWindow - maxZstdBlock + 1, 3 << 20},
		{firstZstdWindow + 1, 3 << 20},
		{700 << 10, 4 << 20},
		{secondZstdWindow + 1, 11 << 20},
		{5 << 20, 11 << 20},
	} {
		text := make([]byte, c.size)
		for i := range text {
			text[i] = byte(random.IntN(64))
		}
		copy(text[c.size-20_000:], text)
		// The first frame has a smaller window, and a skippable frame follows.
		input := bytes.NewBuffer(append(zstdEncoding.compress("a"), "\x50\x2a\x4d\x18\x01\x00\x00\x00x"...))
		w := zstdEncoding.newWriter(input)
		_, _ = w.Write(text[:1])
		_ = w.Flush() // The encoder now cannot know the size.
		_, _ = w.Write(text[1:])
		_ = w.Close()
		for _, reader := range []func(io.Reader) io.Reader{iotest.HalfReader, iotest.DataErrReader} {
			budget := h2.NewBudget(2 * int64(c.budget))
			body, _ := zstdEncoding.startRequest(t, budget, reader(bytes.NewReader(input.Bytes())))
			if got, err := io.ReadAll(body); string(got) != "a"+string(text) || err != nil {
				t.Errorf("decompressing %d bytes with a budget of %d: got %d bytes, %v", c.size+1, c.budget, len(got), err)
			}
		}
	}
}

// TestFlushedDataIsDecompressedImmediately verifies that a flushed event is
// readable before more input arrives, and that the decoder's memory stays
// reserved until the request ends.
func TestFlushedDataIsDecompressedImmediately(t *testing.T) {
	for _, e := range testEncodings() {
		var compressed bytes.Buffer
		w := e.newWriter(&compressed)
		_, _ = io.WriteString(w, "event")
		_ = w.Flush()
		budget, errWait := h2.NewBudget(1<<30), errors.New("read beyond the first event")
		decompressed, callbacks := e.startRequest(t, budget, io.MultiReader(&compressed, iotest.ErrReader(errWait)))
		p := make([]byte, 100)
		if n, err := decompressed.Read(p); string(p[:n]) != "event" || err != nil {
			t.Errorf(`%s: Read = %q, %v, want "event"`, e.name, p[:n], err)
		}
		if budget.HeldBytes() == 0 {
			t.Errorf("%s: HeldBytes() = 0, want a reservation", e.name)
		}
		callbacks.EndRequest()
		if budget.HeldBytes() != 0 {
			t.Errorf("%s: %d bytes are still reserved, want 0", e.name, budget.HeldBytes())
		}
		if _, err := decompressed.Read(p); !errors.Is(err, errWait) {
			t.Errorf("%s: got %v, want the error of the source", e.name, err)
		}
	}
}

func TestRequestEncodingHeadersAreUpdated(t *testing.T) {
	const common = `, "request_direction_config": {"common_config": {%s}}`
	for _, c := range []struct {
		settings string
		headers  []string
		want     string // content-encoding, content-length and accept-encoding
	}{
		{"", []string{"content-encoding: gzip"}, "||gzip"},
		{"", []string{"content-encoding: GZip , br", "accept-encoding: gzip;q=0, br"}, "br||br,gzip"},
		{"", []string{"content-encoding: br, gzip"}, "br, gzip|5|gzip"},
		{"", []string{"content-encoding: gzip", "cache-control: private, No-Transform"}, "gzip|5|gzip"},
		{
			fmt.Sprintf(common, `"ignore_no_transform_header": true`),
			[]string{"content-encoding: gzip", "cache-control: no-transform"}, "||gzip",
		},
		{
			fmt.Sprintf(common, `"enabled": {"default_value": false, "runtime_key": "k"}`),
			[]string{"content-encoding: gzip"}, "gzip|5|gzip",
		},
		{`, "request_direction_config": {"advertise_accept_encoding": false}`, nil, "|5|"},
	} {
		x := filtertest.New("POST", "/", append(c.headers, "content-length: 5")...)
		filtertest.GetFakeCallbacks(x).Body = []byte("12345")
		testEncodings()[0].buildFilter(t, c.settings).Request(x)
		value := func(name string) string {
			v, _ := x.Request.Get(name)
			return v
		}
		got := value("content-encoding") + "|" + value("content-length") + "|" + value("accept-encoding")
		if got != c.want {
			t.Errorf("%s %q: headers = %q, want %q", c.settings, c.headers, got, c.want)
		}
	}
}
