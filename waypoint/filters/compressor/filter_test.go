package compressor

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/compression/brotli/compressor/v3"
	compressorv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/compressor/v3"
)

const compressorLibraryJSONTemplate = `"compressor_library":{"name":"l","typed_config":{"@type":"type.googleapis.com/envoy.extensions.compression.%[1]s.compressor.v3.%[2]s"}}`

func buildFilter(t testing.TB, stats *metrics.Stats, library, config string) filter.HTTPFilter {
	t.Helper()
	title := strings.ToUpper(library[:1]) + library[1:]
	return MustCompile(t, NewHTTPCompiler(Options{Stats: stats}), library,
		ParseJSON(t, &compressorv3.Compressor{},
			"{"+fmt.Sprintf(compressorLibraryJSONTemplate, library, title)+config+"}"))
}

// roundTrip passes a request with the Accept-Encoding value accept, and then a
// text/plain response, through the filters in chain. The response has the given
// Content-Length, unless that is negative. The argument headers holds further
// response headers as alternating names and values. roundTrip returns the
// exchange and the resulting response headers.
func roundTrip(
	t testing.TB, chain []filter.HTTPFilter, accept string, length int, headers ...string,
) (*filter.Exchange, *header.Fields) {
	t.Helper()
	x := New("GET", "/")
	if accept != "none" {
		x.Request.Fields.Append("accept-encoding", accept)
	}
	for _, f := range chain {
		f.Request(x)
	}
	x.Response = &message.Head{Status: 200}
	h := &x.Response.Fields
	h.Append("content-type", "text/plain")
	if length >= 0 {
		h.Append("content-length", fmt.Sprint(length))
	}
	for i := 0; i < len(headers); i += 2 {
		h.SetByName(headers[i], headers[i+1])
	}
	GetFakeCallbacks(x).Body = []byte("some")
	for i := len(chain) - 1; i >= 0; i-- {
		if r, ok := chain[i].(filter.ResponseFilter); ok {
			r.Response(x)
		}
	}
	return x, h
}

func callFinishOnFilters(chain []filter.HTTPFilter, x *filter.Exchange) {
	for _, f := range chain {
		f.(filter.RequestEndObserver).Finish(x)
	}
}

// TestSelectedEncodingDoesNotLeakBetweenRequests verifies that the encoding
// selected for one request does not leak to the next.
func TestSelectedEncodingDoesNotLeakBetweenRequests(t *testing.T) {
	chain := []filter.HTTPFilter{
		buildFilter(t, metrics.NewStats(), "gzip", ""), buildFilter(t, metrics.NewStats(), "zstd", ""),
	}
	x, _ := roundTrip(t, chain, "zstd, gzip", -1)
	n := x.PrivateData(encodingNegotiationKey{}).(*encodingNegotiation)
	if _, err := RunBodyFilters(x, nil, "a text"); err != nil {
		t.Fatal(err)
	}
	callFinishOnFilters(chain, x)
	if dirty := FindUnclearedStructFields(n); len(dirty) > 0 || x.PrivateData(encodingNegotiationKey{}) != nil {
		t.Errorf("fields not cleared for the next request = %v, want none", dirty)
	}
}

// TestEachChunkIsFlushed verifies that each chunk can be decompressed as soon
// as it arrives, and that the chunks form a valid stream.
func TestEachChunkIsFlushed(t *testing.T) {
	chunks := []string{"an event\n", strings.Repeat("a long piece ", 5000), "the last"}
	for library, reader := range map[string]func(io.Reader) (io.Reader, error){
		"gzip": func(r io.Reader) (io.Reader, error) { return gzip.NewReader(r) },
		"zstd": func(r io.Reader) (io.Reader, error) { return zstd.NewReader(r, zstd.WithDecoderConcurrency(1)) },
	} {
		chain := []filter.HTTPFilter{buildFilter(t, metrics.NewStats(), library, "")}
		for range 2 { // the second pass reuses the encoder
			x, h := roundTrip(t, chain, library, -1)
			if got, _ := h.Get("content-encoding"); got != library {
				t.Fatalf("content-encoding = %q, want %s", got, library)
			}
			body := GetFakeCallbacks(x).BodyFilters[0]
			in, out := io.Pipe()
			read := make(chan string)
			go func() {
				r, err := reader(in)
				for _, p := range chunks {
					b := make([]byte, len(p))
					if err == nil {
						_, err = io.ReadFull(r, b)
					}
					read <- string(b)
				}
				_, err = io.Copy(io.Discard, r)
				read <- fmt.Sprint(err)
			}()
			for i, p := range chunks {
				var trailers *header.Fields
				if i == len(chunks)-1 {
					trailers = &header.Fields{}
				}
				b, err := body.Data([]byte(p), trailers)
				b = bytes.Clone(b) // the reader may consume part of it later
				if err != nil || len(b) > len(p)+100 {
					t.Fatalf("%s: %d bytes compressed to %d (error: %v), want at most 100 more",
						library, len(p), len(b), err)
				}
				go func() {
					_, err := out.Write(b)
					if trailers != nil {
						_ = out.CloseWithError(err)
					}
				}()
				if got := <-read; got != p {
					t.Fatalf("%s: decompressed chunk = %.50q, want %.50q", library, got, p)
				}
			}
			if err := <-read; err != "<nil>" {
				t.Errorf("%s: error at the end of the stream = %s, want nil", library, err)
			}
			callFinishOnFilters(chain, x)
		}
	}
}

// TestAcceptEncodingSelectionMatchesEnvoy verifies that a chain with zstd
// followed by gzip selects the same encoding as Envoy.
func TestAcceptEncodingSelectionMatchesEnvoy(t *testing.T) {
	stats := metrics.NewStats()
	chain := []filter.HTTPFilter{buildFilter(t, stats, "zstd", ""), buildFilter(t, stats, "gzip", "")}
	for accept, want := range map[string]string{
		"gzip": "gzip", "zstd": "zstd", "gzip,zstd": "gzip", "zstd;q=0.5, gzip": "gzip", "*": "zstd",
		"gzip;q=0.9,*": "zstd", "*;q=0,gzip": "gzip",
		"zstd;q=0,*": "gzip", "none": "", "": "", "identity": "", "gzip;q=0.1,identity": "", "GZIP": "", "gzip;q=x": "",
		"gzip;q=0": "", "br": "", "br,gzip": "gzip",
	} {
		x, h := roundTrip(t, chain, accept, 1000)
		got, _ := h.Get("content-encoding")
		vary, _ := h.Get("vary")
		if got != want {
			t.Errorf("accept-encoding %q: content-encoding = %q, want %q", accept, got, want)
		}
		if vary != "Accept-Encoding" {
			t.Errorf(`accept-encoding %q: vary = %q, want "Accept-Encoding"`, accept, vary)
		}
		if _, length := h.Get("content-length"); length != (want == "") {
			t.Errorf("accept-encoding %q: content-length present = %v, want %v", accept, length, want == "")
		}
		callFinishOnFilters(chain, x)
	}
	both := []filter.HTTPFilter{
		buildFilter(t, stats, "gzip", `,"choose_first":true`), buildFilter(t, stats, "zstd", `,"choose_first":true`),
	}
	if _, h := roundTrip(t, both, "zstd,gzip", 1000); headerValue(h, "content-encoding") != "gzip" {
		t.Errorf("encoding for two preferred codings = %q, want the client's last, gzip",
			headerValue(h, "content-encoding"))
	}
	prefers := []filter.HTTPFilter{buildFilter(t, stats, "gzip", ""), buildFilter(t, stats, "zstd", `,"choose_first":true`)}
	if _, h := roundTrip(t, prefers, "gzip,zstd", 1000); h.Len() == 0 || headerValue(h, "content-encoding") != "zstd" {
		t.Errorf("response headers = %v, want content-encoding: zstd", h.All())
	}
}

func headerValue(h *header.Fields, name string) string {
	v, _ := h.Get(name)
	return v
}

// TestCompressionStatusHeaderMatchesEnvoy verifies that
// x-envoy-compression-status reports the same reasons as in Envoy.
func TestCompressionStatusHeaderMatchesEnvoy(t *testing.T) {
	chain := []filter.HTTPFilter{
		buildFilter(t, metrics.NewStats(), "gzip",
			`,"response_direction_config":{"status_header_enabled":true,"disable_on_etag_header":true}`),
	}
	for _, c := range []struct {
		length  int
		headers []string
		want    string
	}{
		{1000, nil, "gzip;Compressed;OriginalLength=1000"},
		{-1, nil, "gzip;Compressed;OriginalLength="},
		{20, []string{"content-type", "image/png"}, "gzip;ContentLengthTooSmall"},
		{1000, []string{"content-type", "image/png", "etag", "a"}, "gzip;ContentTypeNotAllowed"},
		{1000, []string{"etag", "a"}, "gzip;EtagNotAllowed"},
		{1000, []string{"content-encoding", "x"}, ""},
		{1000, []string{"cache-control", "public, No-Transform"}, ""},
	} {
		x, h := roundTrip(t, chain, "gzip", c.length, c.headers...)
		if got := headerValue(h, "x-envoy-compression-status"); got != c.want {
			t.Errorf("%v: x-envoy-compression-status = %q, want %q", c, got, c.want)
		}
		callFinishOnFilters(chain, x)
	}
}

// TestBodyStaysUncompressed verifies that nothing is compressed if memory is
// exhausted, if the route disables the filter or if the library is unavailable.
func TestBodyStaysUncompressed(t *testing.T) {
	c := NewHTTPCompiler(Options{Stats: metrics.NewStats()})
	f := buildFilter(t, metrics.NewStats(), "gzip", `,"request_direction_config":{}`)
	x := New("POST", "/", "content-type: text/plain")
	GetFakeCallbacks(x).Body = []byte("some")
	GetFakeCallbacks(x).OutOfMemory = true
	f.Request(x)
	if len(GetFakeCallbacks(x).BodyFilters) > 0 || headerValue(&x.Request.Fields, "content-encoding") != "" {
		t.Error("the body is compressed without free memory, want it unchanged")
	}
	callFinishOnFilters([]filter.HTTPFilter{f}, x)

	off, err := c.NewPerRouteConfig(ParseJSON(t, &compressorv3.CompressorPerRoute{}, `{"disabled":true}`))
	testutil.NoError(t, err)
	x = New("GET", "/", "accept-encoding: gzip")
	SetPerRouteConfig(x, off)
	f.Request(x)
	x.Response = &message.Head{Status: 200}
	GetFakeCallbacks(x).Body = []byte("some")
	f.(filter.ResponseFilter).Response(x)
	if x.Response.Fields.Len() > 0 {
		t.Errorf("response headers with the filter disabled on the route = %v, want none", x.Response.Fields.All())
	}

	f = buildFilter(t, metrics.NewStats(), "brotli", "")
	if x, h := roundTrip(t, []filter.HTTPFilter{f}, "br", 1000); len(Warnings(f)) != 1 || h.Len() != 2 {
		t.Errorf("without the library: warnings = %q, headers = %v, want one warning and no compression",
			Warnings(f), h.All())
	} else if len(GetFakeCallbacks(x).BodyFilters) > 0 {
		t.Error("without the library: a body filter was added, want none")
	}
}
