// Package decompressor implements Envoy's decompressor filter for gzip, zstd
// and Brotli. Later filters and the peer see the decompressed body.
//
// A message is decompressed if its first content coding is the library's,
// unless it has Cache-Control: no-transform. The filter removes that coding and
// Content-Length, and adds trailers with the byte counts.
//
// The body is decompressed as it is read, so only the decoder's window stays in
// memory. That window counts against the memory budget. If the body is invalid
// or expands by more than the allowed ratio, a request is rejected and a
// response is reset. Envoy instead forwards the truncated body.
package decompressor

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/compressor"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	decompressorv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/decompressor/v3"
)

// Options are the filter's dependencies.
type Options struct {
	Stats *metrics.Stats
	// Libraries are the optional compression libraries; see
	// [compressor.Options].
	Libraries map[string]compressor.CompressionLibrary
}

// NewHTTPCompiler returns the filter's compiler.
func NewHTTPCompiler(o Options) filter.ConfigCompiler[filter.HTTPFilter] {
	return filter.NewCompilerWithStatPrefix(o.compile)
}

type httpFilter struct {
	filter.Named
	library decoderLibrary

	requestConfig, responseConfig directionConfig
	advertiseEncoding             bool   // add the coding to the request's Accept-Encoding
	trailerPrefix                 string // of the trailers with the byte counts
}

// directionConfig holds the settings and counters for requests or for
// responses.
type directionConfig struct {
	enabled, ignoreNoTransform bool

	decompressedCount, notDecompressedCount, compressedBytes, uncompressedBytes *metrics.Counter
}

func (o Options) compile(
	stats string, name filter.Named, c *decompressorv3.Decompressor,
) (filter.HTTPFilter, error) {
	lib, err := o.compileLibrary(c.GetDecompressorLibrary().GetTypedConfig())
	if err != nil {
		return nil, fmt.Errorf("decompressor_library: %w", err)
	}
	libraryName := c.GetDecompressorLibrary().GetName()
	stats += "decompressor." + libraryName + "." + lib.statName + "."
	f := &httpFilter{
		Named:         name,
		library:       lib,
		requestConfig: o.newDirectionConfig(stats+"request.", c.GetRequestDirectionConfig().GetCommonConfig()),
		responseConfig: o.newDirectionConfig(stats+"response.",
			c.GetResponseDirectionConfig().GetCommonConfig()),
		trailerPrefix: "x-envoy-decompressor-" + strings.ToLower(libraryName),
	}
	if !header.ValidToken(f.trailerPrefix) {
		return nil, fmt.Errorf("decompressor_library: name %q cannot be part of a trailer name", libraryName)
	}
	f.advertiseEncoding = f.responseConfig.enabled &&
		xdsvalue.ValueOr(c.GetRequestDirectionConfig().GetAdvertiseAcceptEncoding(), true)
	return f, nil
}

func (o Options) newDirectionConfig(
	stats string, c *decompressorv3.Decompressor_CommonDirectionConfig,
) directionConfig {
	return directionConfig{
		enabled:              xdsvalue.ValueOr(c.GetEnabled().GetDefaultValue(), true),
		ignoreNoTransform:    c.GetIgnoreNoTransformHeader(),
		decompressedCount:    o.Stats.EnvoyCounter(stats + "decompressed"),
		notDecompressedCount: o.Stats.EnvoyCounter(stats + "not_decompressed"),
		compressedBytes:      o.Stats.EnvoyCounter(stats + "total_compressed_bytes"),
		uncompressedBytes:    o.Stats.EnvoyCounter(stats + "total_uncompressed_bytes"),
	}
}

// Request implements [filter.HTTPFilter].
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	fields := &x.Request.Fields
	if f.advertiseEncoding {
		// As in Envoy, the coding replaces an entry for it that has a q-value.
		accepted := slices.DeleteFunc(headerTokens(fields, "accept-encoding"), func(t string) bool {
			coding, _, _ := strings.Cut(t, ";")
			return strings.EqualFold(strings.TrimSpace(coding), f.library.encoding)
		})
		fields.SetByName("accept-encoding", strings.Join(append(accepted, f.library.encoding), ","))
	}
	f.decompress(x, fields, &f.requestConfig)
	return filter.Continue
}

// Response implements [filter.ResponseFilter].
func (f *httpFilter) Response(x *filter.Exchange) {
	f.decompress(x, &x.Response.Fields, &f.responseConfig)
}

// decompress replaces the body of the current request or response with its
// decompressed form, if the filter applies to that message. fields holds the
// message's headers.
func (f *httpFilter) decompress(x *filter.Exchange, fields *header.Fields, d *directionConfig) {
	if !x.HasBody() || x.Request.Upgrade != "" || x.Request.Method == http.MethodConnect {
		return
	}
	codings := headerTokens(fields, "content-encoding")
	if !d.enabled || len(codings) == 0 || !strings.EqualFold(codings[0], f.library.encoding) ||
		(!d.ignoreNoTransform && hasNoTransform(fields)) {
		d.notDecompressedCount.Inc()
		return
	}
	source := x.TakeBody()
	if source == nil {
		return
	}
	d.decompressedCount.Inc()
	fields.Del(header.ContentLength)
	if len(codings) > 1 {
		fields.SetByName("content-encoding", strings.Join(codings[1:], ","))
	} else {
		fields.DelByName("content-encoding")
	}
	x.SetBodySource(&decompressedBody{
		filter:          f,
		directionConfig: d,
		compressedInput: countingReader{source: source},
		memory:          x.NewReservation(),
	})
}

func hasNoTransform(fields *header.Fields) bool {
	return slices.ContainsFunc(headerTokens(fields, "cache-control"), func(t string) bool {
		return strings.EqualFold(t, "no-transform")
	})
}

// headerTokens returns the non-empty elements of a comma-separated header.
func headerTokens(fields *header.Fields, name string) (list []string) {
	value, _ := fields.Joined(name)
	for t := range strings.SplitSeq(value, ",") {
		if t = strings.TrimSpace(t); t != "" {
			list = append(list, t)
		}
	}
	return list
}
