// Package compressor implements Envoy's compressor filter, which compresses
// response bodies and, optionally, request bodies.
//
// A response is compressed if the client accepts the encoding, the content type
// is one of the configured types and the body is long enough. If a chain has
// several compressors, the client's Accept-Encoding header selects one. Each
// chunk of a body is flushed as soon as it is compressed, so that streamed
// events are not delayed. Tunnels are never compressed.
//
// The filter is configured by
// envoy.extensions.filters.http.compressor.v3.Compressor, and per route by
// CompressorPerRoute. xdsfields/fields.txt lists the supported fields. The gzip
// and zstd libraries are built in, and [Options] can add others. If the
// configured library is unavailable, the proxy reports that and compresses
// nothing. It fails closed on an unknown string matcher.
//
// The filter sets content-encoding, vary and, if configured,
// x-envoy-compression-status. It removes content-length and a strong etag. As
// in Envoy, its counters are http.<prefix>.compressor.<library
// name>.<library>.*.
package compressor

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	compressorv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/compressor/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// Options holds the filter's dependencies.
type Options struct {
	Stats *metrics.Stats
	// Libraries holds the compression libraries that are available in addition
	// to gzip and zstd, keyed by the type name of their configuration.
	Libraries map[string]CompressionLibrary
}

// NewHTTPCompiler returns the filter's compiler.
func NewHTTPCompiler(o Options) filter.ConfigCompiler[filter.HTTPFilter] {
	out := filter.NewCompilerWithStatPrefix(
		func(base string, name filter.Named, c *compressorv3.Compressor) (filter.HTTPFilter, error) {
			return compile(base, name, c, o)
		})
	return filter.WithPerRouteConfig(out,
		func(c *compressorv3.CompressorPerRoute) (any, error) { return compileRoute(c, o) })
}

type httpFilter struct {
	filter.Named
	filter.ConfigWarningList
	codec                  *pooledCompressor
	preferredOnEqualQValue bool

	requestConfig, responseConfig directionConfig
	counters                      negotiationCounters // for responses only

	disableOnEtag, weakenEtag, removeAcceptEncoding, statusHeaderEnabled bool
	// uncompressible_response_codes.
	uncompressibleStatusCodes []uint32
}

// A directionConfig holds the compression settings and counters for either
// requests or responses.
type directionConfig struct {
	enabled             bool
	minContentLength    uint64
	contentTypes        []string // in lowercase
	contentTypeMatchers route.NameMatcher

	compressedCount, notCompressedCount, tooSmallCount, uncompressedBytes, compressedBytes *metrics.Counter
}

// defaultMinLength is Envoy's default min_content_length, in bytes.
const defaultMinLength = 30

var defaultContentTypes = []string{
	"text/html", "text/plain", "text/css", "application/javascript", "application/x-javascript", "text/javascript",
	"text/x-javascript",
	"text/ecmascript", "text/js", "text/jscript", "text/x-js", "application/ecmascript", "application/x-json",
	"application/xml",
	"application/json", "image/svg+xml", "text/xml", "application/xhtml+xml",
}

func compile(base string, name filter.Named, c *compressorv3.Compressor, o Options) (filter.HTTPFilter, error) {
	r := c.GetResponseDirectionConfig()
	f := &httpFilter{
		Named:                     name,
		preferredOnEqualQValue:    c.GetChooseFirst(),
		disableOnEtag:             r.GetDisableOnEtagHeader(),
		weakenEtag:                r.GetWeakenEtagOnCompress(),
		removeAcceptEncoding:      r.GetRemoveAcceptEncodingHeader(),
		statusHeaderEnabled:       r.GetStatusHeaderEnabled(),
		uncompressibleStatusCodes: r.GetUncompressibleResponseCodes(),
	}
	common := r.GetCommonConfig()
	if r == nil { // use the deprecated top-level fields
		f.disableOnEtag = c.GetDisableOnEtagHeader()
		f.removeAcceptEncoding = c.GetRemoveAcceptEncodingHeader() //nolint:staticcheck // deprecated but still in use
		common = &compressorv3.Compressor_CommonDirectionConfig{
			Enabled:          c.GetRuntimeEnabled(),
			MinContentLength: c.GetContentLength(),
			ContentType:      c.GetContentType(), //nolint:staticcheck // deprecated but still in use
		}
	}
	var err error
	if f.codec, err = o.compileCodec(c.GetCompressorLibrary()); err != nil {
		return nil, fmt.Errorf("compressor_library.typed_config: %w", err)
	}
	if f.codec == nil {
		return &filter.Noop{
			Named: name,
			ConfigWarningList: []string{
				"compressor_library: this library is not included in this binary; responses are not compressed",
			},
		}, nil
	}
	f.ConfigWarningList = f.codec.ignoredSettingWarnings
	base += "compressor." + c.GetCompressorLibrary().GetName() + "." + f.codec.statName + "."
	f.counters = newNegotiationCounters(o.Stats, base)
	responsePrefix := base
	if r != nil {
		responsePrefix += "response."
	}
	if f.responseConfig, err = newDirectionConfig(o.Stats, responsePrefix, common); err != nil {
		return nil, fmt.Errorf("response_direction_config.common_config.%w", err)
	}
	q := c.GetRequestDirectionConfig()
	if f.requestConfig, err = newDirectionConfig(o.Stats, base+"request.", q.GetCommonConfig()); err != nil {
		return nil, fmt.Errorf("request_direction_config.common_config.%w", err)
	}
	f.requestConfig.enabled = f.requestConfig.enabled && q != nil
	return f, nil
}

func newDirectionConfig(
	stats *metrics.Stats, base string, c *compressorv3.Compressor_CommonDirectionConfig,
) (d directionConfig, err error) {
	d = directionConfig{
		enabled:            xdsvalue.ValueOr(c.GetEnabled().GetDefaultValue(), true),
		minContentLength:   uint64(c.GetMinContentLength().GetValue()),
		contentTypes:       defaultContentTypes,
		compressedCount:    stats.EnvoyCounter(base + "compressed"),
		notCompressedCount: stats.EnvoyCounter(base + "not_compressed"),
		tooSmallCount:      stats.EnvoyCounter(base + "content_length_too_small"),
		uncompressedBytes:  stats.EnvoyCounter(base + "total_uncompressed_bytes"),
		compressedBytes:    stats.EnvoyCounter(base + "total_compressed_bytes"),
	}
	if d.minContentLength == 0 {
		d.minContentLength = defaultMinLength
	}
	if list := c.GetContentType(); len(list) > 0 { //nolint:staticcheck // deprecated but still in use
		d.contentTypes = nil
		for _, t := range list {
			d.contentTypes = append(d.contentTypes, strings.ToLower(t))
		}
	}
	if list := c.GetContentTypeMatcher(); len(list) > 0 {
		d.contentTypes = nil
		d.contentTypeMatchers, err = route.CompileNameMatcher(&matcherv3.ListStringMatcher{Patterns: list})
	}
	return d, err
}

func (d *directionConfig) meetsMinContentLength(h *header.Fields) bool {
	length, ok := h.LookupFirst(header.ContentLength)
	if !ok {
		return true // a body of unknown length may be long
	}
	if n, err := strconv.ParseUint(length, 10, 64); err == nil && n >= d.minContentLength {
		return true
	}
	d.tooSmallCount.Inc()
	return false
}

func (d *directionConfig) allowsContentType(h *header.Fields) bool {
	t, ok := h.LookupFirst(header.ContentType)
	if !ok {
		return true
	}
	t, _, _ = strings.Cut(t, ";")
	t = strings.TrimSpace(t)
	return slices.Contains(d.contentTypes, strings.ToLower(t)) || d.contentTypeMatchers.Match(t)
}

// A routeConfig is a compiled CompressorPerRoute. A nil field leaves the
// filter's setting in effect.
type routeConfig struct {
	filter.ConfigWarningList
	compressResponses    *wrapperspb.BoolValue
	removeAcceptEncoding *wrapperspb.BoolValue
	codec                *pooledCompressor
}

func compileRoute(c *compressorv3.CompressorPerRoute, o Options) (any, error) {
	r := &routeConfig{}
	if c.GetDisabled() {
		r.compressResponses = wrapperspb.Bool(false)
	}
	if overrides := c.GetOverrides(); overrides != nil {
		if d := overrides.GetResponseDirectionConfig(); d != nil {
			r.compressResponses = wrapperspb.Bool(true)
			r.removeAcceptEncoding = d.GetRemoveAcceptEncodingHeader()
		}
		if l := overrides.GetCompressorLibrary(); l != nil {
			var err error
			if r.codec, err = o.compileCodec(l); err != nil {
				return nil, fmt.Errorf("overrides.compressor_library.typed_config: %w", err)
			}
			if r.codec == nil {
				r.compressResponses = wrapperspb.Bool(false)
				r.ConfigWarningList = append(r.ConfigWarningList,
					"overrides.compressor_library: this library is not included in this binary; responses are not compressed")
			}
		}
	}
	return r, nil
}

// Request records the client's Accept-Encoding header for the response, and
// compresses the request body if that is configured.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	h := &x.Request.Fields
	c := candidateCompressor{filter: f, codec: f.codec, compressesResponses: f.responseConfig.enabled}
	remove := f.removeAcceptEncoding
	if r, ok := x.PerRouteFilterConfig(f.Name()).(*routeConfig); ok {
		c.compressesResponses = xdsvalue.ValueOr(r.compressResponses, c.compressesResponses)
		c.codec = cmp.Or(r.codec, c.codec)
		remove = xdsvalue.ValueOr(r.removeAcceptEncoding, remove)
	}
	c.acceptEncoding, c.hasAcceptEncoding = h.Joined("accept-encoding")
	if c.compressesResponses && remove {
		h.DelByName("accept-encoding")
	}
	if d := &f.requestConfig; x.HasBody() && d.shouldCompressRequest(x.Request) && c.startCompression(x, d) {
		h.Del(header.ContentLength)
		h.Append("content-encoding", c.codec.encoding)
	} else {
		d.notCompressedCount.Inc()
	}
	addCandidateCompressor(x, c)
	return filter.Continue
}

// shouldCompressRequest reports whether the body of the request with headers r
// should be compressed.
func (d *directionConfig) shouldCompressRequest(r *message.Head) bool {
	tunnel := r.Upgrade != "" || r.Method == http.MethodConnect
	return d.enabled && !tunnel && d.meetsMinContentLength(&r.Fields) && d.allowsContentType(&r.Fields) &&
		!hasHeader(&r.Fields, "content-encoding")
}

// Response compresses the response body if it is eligible and negotiation
// selects this filter's encoding.
func (f *httpFilter) Response(x *filter.Exchange) {
	n, m := findCandidateCompressor(x, f)
	if m == nil {
		return
	}
	h, d := &x.Response.Fields, &f.responseConfig
	longEnough, reason := m.compressesResponses && d.meetsMinContentLength(h), notCompressedForOtherReason
	if longEnough {
		reason = f.reasonToSkipCompression(x.Response)
	} else if m.compressesResponses {
		reason = "ContentLengthTooSmall"
	}
	if reason == "" {
		addVaryHeader(h)
	}
	// Envoy updates the Accept-Encoding counters before it checks the other
	// conditions, unless the status header has to report why a response is not
	// compressed.
	chosen := x.HasBody() && longEnough && (reason == "" || !f.statusHeaderEnabled) && n.isSelected(x, m)
	if chosen && reason == "" && m.startCompression(x, d) {
		reason = "Compressed;OriginalLength=" + h.Value(header.ContentLength)
		f.adjustEtag(h)
		h.Del(header.ContentLength)
		h.Append("content-encoding", m.codec.encoding)
	} else {
		d.notCompressedCount.Inc()
	}
	if f.statusHeaderEnabled && x.HasBody() && reason != "" && reason != notCompressedForOtherReason {
		h.Append("x-envoy-compression-status", m.codec.encoding+";"+reason)
	}
}

// notCompressedForOtherReason means that a response is not compressed, for a
// reason that the x-envoy-compression-status header cannot report. An example
// is "Cache-Control: no-transform". Other reasons are represented by their
// value in that header, such as "EtagNotAllowed".
const notCompressedForOtherReason = "-"

// reasonToSkipCompression returns the reason why a sufficiently long response
// must not be compressed, regardless of the client's Accept-Encoding. It
// returns "" if the response may be compressed.
func (f *httpFilter) reasonToSkipCompression(response *message.Head) string {
	h := &response.Fields
	switch {
	case response.Upgrade != "":
		return notCompressedForOtherReason
	case !f.responseConfig.allowsContentType(h):
		return "ContentTypeNotAllowed"
	case hasToken(h, "cache-control", "no-transform"):
		return notCompressedForOtherReason
	case f.disableOnEtag && !f.weakenEtag && hasHeader(h, "etag"):
		f.counters.skippedForETag.Inc()
		return "EtagNotAllowed"
	case hasHeader(h, "content-encoding"):
		return notCompressedForOtherReason
	case slices.Contains(f.uncompressibleStatusCodes, uint32(response.Status)):
		// A status has three digits.
		return "StatusCodeNotAllowed"
	}
	return ""
}

// adjustEtag weakens or removes the ETag header of a response that is being
// compressed, if it is a strong ETag. A strong ETag would be wrong, because it
// identifies the exact uncompressed bytes.
func (f *httpFilter) adjustEtag(h *header.Fields) {
	tag, ok := h.Get("etag")
	switch {
	case !ok, strings.HasPrefix(tag, "W/"), strings.HasPrefix(tag, "w/"):
	case f.weakenEtag:
		h.SetByName("etag", "W/"+tag)
	default:
		h.DelByName("etag")
	}
}

// addVaryHeader adds Accept-Encoding to the Vary header in h, so that caches
// know that the response depends on it.
func addVaryHeader(h *header.Fields) {
	const name = "Accept-Encoding"
	list, ok := h.Joined("vary")
	switch {
	case !ok:
		h.Append("vary", name)
	case !listContains(list, func(w string) bool { return w == name }):
		h.SetByName("vary", list+", "+name)
	}
}

func hasHeader(h *header.Fields, name string) bool {
	_, ok := h.Get(name)
	return ok
}

func hasToken(h *header.Fields, name, token string) bool {
	list, _ := h.Joined(name)
	return listContains(list, func(w string) bool { return strings.EqualFold(w, token) })
}

func listContains(list string, matches func(string) bool) bool {
	for w := range strings.SplitSeq(list, ",") {
		if matches(strings.TrimSpace(w)) {
			return true
		}
	}
	return false
}

// Finish returns the request's encoders and negotiation state to their pools.
func (f *httpFilter) Finish(x *filter.Exchange) { releaseEncodingNegotiation(x) }
