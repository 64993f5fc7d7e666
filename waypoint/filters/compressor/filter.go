// Package compressor compresses the bodies of answers, and of requests.
//
// What it does: an answer is compressed if its client takes the encoding, it has one of the configured content types and is long enough. Of
// several compressors in a chain the client's accept-encoding chooses one. A piece of a body is sent on as soon as it is compressed, so that
// events do not wait for each other. Tunnels are never compressed.
//
// Configured by: envoy.extensions.filters.http.compressor.v3.Compressor, and CompressorPerRoute at routes; fields/fields.txt has the fields.
// The libraries are gzip and zstd, and those that the program has beside them: see [Options].
//
// Refuses: string matchers that are not known. Notes: a library that the program has not; nothing is compressed then.
//
// Writes: content-encoding, vary, and x-envoy-compression-status if it is asked for; removes content-length and a strong etag. Counters
// http.<prefix>.compressor.<name of the library>.<library>.*, as Envoy's.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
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
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	compressorv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/compressor/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// Options are what the filter takes from the rest of the program.
type Options struct {
	Stats *metrics.Stats
	// Libraries are those that the program has beside gzip and zstd, by the type of their configuration.
	Libraries map[string]Library
}

// HTTP returns the compiler.
func HTTP(o Options) filter.Compiler[filter.HTTP] {
	out := filter.NewStatsCompiler(
		func(base string, name filter.Named, c *compressorv3.Compressor) (filter.HTTP, error) {
			return compile(base, name, c, o)
		})
	return filter.WithPerRoute(out, func(c *compressorv3.CompressorPerRoute) (any, error) { return compileRoute(c, o) })
}

type httpFilter struct {
	filter.Named
	filter.NoteList
	codec       *codec
	chooseFirst bool // choose_first

	request, response direction
	counters          negotiationCounters // of answers

	disableOnEtag, weakenEtag, removeAcceptEncoding, statusHeaderEnabled bool
	uncompressibleCodes                                                  []uint32 // uncompressible_response_codes
}

// direction is what requests and answers have in common.
type direction struct {
	enabled             bool
	minLength           uint64
	contentTypes        []string // content types in lower case
	contentTypeMatchers route.NameMatcher

	compressed, notCompressed, tooSmall, uncompressedBytes, compressedBytes *metrics.Counter
}

// Envoy's defaults.
const defaultMinLength = 30

var defaultContentTypes = []string{
	"text/html", "text/plain", "text/css", "application/javascript", "application/x-javascript", "text/javascript",
	"text/x-javascript",
	"text/ecmascript", "text/js", "text/jscript", "text/x-js", "application/ecmascript", "application/x-json",
	"application/xml",
	"application/json", "image/svg+xml", "text/xml", "application/xhtml+xml",
}

func compile(base string, name filter.Named, c *compressorv3.Compressor, o Options) (filter.HTTP, error) {
	r := c.GetResponseDirectionConfig()
	f := &httpFilter{
		Named: name, chooseFirst: c.GetChooseFirst(),
		disableOnEtag: r.GetDisableOnEtagHeader(), weakenEtag: r.GetWeakenEtagOnCompress(),
		removeAcceptEncoding: r.GetRemoveAcceptEncodingHeader(),
		statusHeaderEnabled:  r.GetStatusHeaderEnabled(), uncompressibleCodes: r.GetUncompressibleResponseCodes(),
	}
	common := r.GetCommonConfig()
	if r == nil { // the fields that came before it
		f.disableOnEtag, f.removeAcceptEncoding = c.GetDisableOnEtagHeader(),
			c.GetRemoveAcceptEncodingHeader() //nolint:staticcheck // deprecated, and in use
		common = &compressorv3.Compressor_CommonDirectionConfig{
			Enabled: c.GetRuntimeEnabled(), MinContentLength: c.GetContentLength(),
			ContentType: c.GetContentType(), //nolint:staticcheck // as above
		}
	}
	var err error
	if f.codec, err = o.compileCodec(c.GetCompressorLibrary()); err != nil {
		return nil, fmt.Errorf("compressor_library.typed_config: %w", err)
	}
	if f.codec == nil {
		return &filter.Noop{
			Named: name, NoteList: []string{
				"compressor_library: this library is not included in this binary; responses are not compressed",
			},
		}, nil
	}
	f.NoteList = f.codec.notes
	base += "compressor." + c.GetCompressorLibrary().GetName() + "." + f.codec.statName + "."
	f.counters = newNegotiationCounters(o.Stats, base)
	responsePrefix := base
	if r != nil {
		responsePrefix += "response."
	}
	if f.response, err = newDirection(o.Stats, responsePrefix, common); err != nil {
		return nil, fmt.Errorf("response_direction_config.common_config.%w", err)
	}
	q := c.GetRequestDirectionConfig()
	if f.request, err = newDirection(o.Stats, base+"request.", q.GetCommonConfig()); err != nil {
		return nil, fmt.Errorf("request_direction_config.common_config.%w", err)
	}
	f.request.enabled = f.request.enabled && q != nil
	return f, nil
}

func newDirection(
	stats *metrics.Stats, base string, c *compressorv3.Compressor_CommonDirectionConfig,
) (d direction, err error) {
	d = direction{
		enabled:   xdsvalue.Or(c.GetEnabled().GetDefaultValue(), true),
		minLength: uint64(c.GetMinContentLength().GetValue()), contentTypes: defaultContentTypes,
		compressed: stats.EnvoyCounter(base + "compressed"), notCompressed: stats.EnvoyCounter(base + "not_compressed"),
		tooSmall:          stats.EnvoyCounter(base + "content_length_too_small"),
		uncompressedBytes: stats.EnvoyCounter(base + "total_uncompressed_bytes"),
		compressedBytes:   stats.EnvoyCounter(base + "total_compressed_bytes"),
	}
	if d.minLength == 0 {
		d.minLength = defaultMinLength
	}
	if list := c.GetContentType(); len(list) > 0 { //nolint:staticcheck // deprecated, and in use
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

func (d *direction) isLongEnough(h *header.Fields) bool {
	length, ok := h.First(header.ContentLength)
	if !ok {
		return true // it is not known, and may be long
	}
	if n, err := strconv.ParseUint(length, 10, 64); err == nil && n >= d.minLength {
		return true
	}
	d.tooSmall.Inc()
	return false
}

func (d *direction) allowsContentType(h *header.Fields) bool {
	t, ok := h.First(header.ContentType)
	if !ok {
		return true
	}
	t, _, _ = strings.Cut(t, ";")
	t = strings.TrimSpace(t)
	return slices.Contains(d.contentTypes, strings.ToLower(t)) || d.contentTypeMatchers.Match(t)
}

// perRoute is a CompressorPerRoute. A nil field is the filter's own.
type perRoute struct {
	filter.NoteList
	responseEnabled      *wrapperspb.BoolValue // whether they are compressed
	removeAcceptEncoding *wrapperspb.BoolValue
	codec                *codec
}

func compileRoute(c *compressorv3.CompressorPerRoute, o Options) (any, error) {
	r := &perRoute{}
	if c.GetDisabled() {
		r.responseEnabled = wrapperspb.Bool(false)
	}
	if overrides := c.GetOverrides(); overrides != nil {
		if d := overrides.GetResponseDirectionConfig(); d != nil {
			r.responseEnabled = wrapperspb.Bool(true)
			r.removeAcceptEncoding = d.GetRemoveAcceptEncodingHeader()
		}
		if l := overrides.GetCompressorLibrary(); l != nil {
			var err error
			if r.codec, err = o.compileCodec(l); err != nil {
				return nil, fmt.Errorf("overrides.compressor_library.typed_config: %w", err)
			}
			if r.codec == nil {
				r.responseEnabled = wrapperspb.Bool(false)
				r.NoteList = append(r.NoteList,
					"overrides.compressor_library: this library is not included in this binary; responses are "+
						"not compressed")
			}
		}
	}
	return r, nil
}

// Request compresses the request, and notes what the client takes.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	h := &x.Request.Fields
	m := participant{filter: f, codec: f.codec, responseEnabled: f.response.enabled}
	remove := f.removeAcceptEncoding
	if r, ok := x.PerRoute(f.Name()).(*perRoute); ok {
		m.responseEnabled = xdsvalue.Or(r.responseEnabled, m.responseEnabled)
		m.codec = cmp.Or(r.codec, m.codec)
		remove = xdsvalue.Or(r.removeAcceptEncoding, remove)
	}
	m.acceptEncoding, m.hasAcceptEncoding = h.Joined("accept-encoding")
	if m.responseEnabled && remove {
		h.DelName("accept-encoding")
	}
	if d := &f.request; x.HasBody() && d.shouldCompressRequest(x.Request) && m.startCompression(x, d) {
		h.Del(header.ContentLength)
		h.Append("content-encoding", m.codec.encoding)
	} else {
		d.notCompressed.Inc()
	}
	joinNegotiation(x, m)
	return filter.Continue
}

// fits tells whether a request is to be compressed.
func (d *direction) shouldCompressRequest(r *message.Head) bool {
	tunnel := r.Upgrade != "" || r.Method == http.MethodConnect
	return d.enabled && !tunnel && d.isLongEnough(&r.Fields) && d.allowsContentType(&r.Fields) &&
		!hasHeader(&r.Fields, "content-encoding")
}

// Response compresses the answer.
func (f *httpFilter) Response(x *filter.Exchange) {
	c, m := findParticipant(x, f)
	if m == nil {
		return
	}
	h, d := &x.Response.Fields, &f.response
	longEnough, reason := m.responseEnabled && d.isLongEnough(h), unreportedReason
	if longEnough {
		reason = f.skipReason(x.Response)
	} else if m.responseEnabled {
		reason = "ContentLengthTooSmall"
	}
	if reason == "" {
		addVaryHeader(h)
	}
	// Envoy counts what clients take before it looks at the rest, unless it has to say why an answer is not compressed.
	chosen := x.HasBody() && longEnough && (reason == "" || !f.statusHeaderEnabled) && c.isSelected(x, m)
	if chosen && reason == "" && m.startCompression(x, d) {
		reason = "Compressed;OriginalLength=" + h.Value(header.ContentLength)
		f.adjustEtag(h)
		h.Del(header.ContentLength)
		h.Append("content-encoding", m.codec.encoding)
	} else {
		d.notCompressed.Inc()
	}
	if f.statusHeaderEnabled && x.HasBody() && reason != "" && reason != unreportedReason {
		h.Append("x-envoy-compression-status", m.codec.encoding+";"+reason)
	}
}

// unnamed is a reason that x-envoy-compression-status has no word for.
const unreportedReason = "-"

// unfit is why an answer that is long enough is not to be compressed whatever the client takes; "": it is.
func (f *httpFilter) skipReason(response *message.Head) string {
	h := &response.Fields
	switch {
	case response.Upgrade != "":
		return unreportedReason
	case !f.response.allowsContentType(h):
		return "ContentTypeNotAllowed"
	case hasToken(h, "cache-control", "no-transform"):
		return unreportedReason
	case f.disableOnEtag && !f.weakenEtag && hasHeader(h, "etag"):
		f.counters.skippedForETag.Inc()
		return "EtagNotAllowed"
	case hasHeader(h, "content-encoding"):
		return unreportedReason
	case slices.Contains(f.uncompressibleCodes, uint32(response.Status)): //nolint:gosec // three digits
		return "StatusCodeNotAllowed"
	}
	return ""
}

// changeEtag makes an etag that names exactly these bytes a weak one, or removes it.
func (f *httpFilter) adjustEtag(h *header.Fields) {
	tag, ok := h.Get("etag")
	switch {
	case !ok, strings.HasPrefix(tag, "W/"), strings.HasPrefix(tag, "w/"):
	case f.weakenEtag:
		h.SetName("etag", "W/"+tag)
	default:
		h.DelName("etag")
	}
}

// vary tells caches that the answer depends on what its client takes.
func addVaryHeader(h *header.Fields) {
	const name = "Accept-Encoding"
	list, ok := h.Joined("vary")
	switch {
	case !ok:
		h.Append("vary", name)
	case !listContains(list, func(w string) bool { return w == name }):
		h.SetName("vary", list+", "+name)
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

// Finish forgets the request.
func (f *httpFilter) Finish(x *filter.Exchange) { releaseNegotiation(x) }
