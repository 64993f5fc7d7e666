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
	out := filter.Counting(func(base string, name filter.Named, c *compressorv3.Compressor) (filter.HTTP, error) {
		return compile(base, name, c, o)
	})
	return filter.WithRoutes(out, func(c *compressorv3.CompressorPerRoute) (any, error) { return compileRoute(c, o) })
}

type httpFilter struct {
	filter.Named
	filter.Noted
	coding *coding
	first  bool // choose_first

	request, response direction
	count             counters // of answers

	disableOnEtag, weakenEtag, removeAccept, tellStatus bool
	codes                                               []uint32 // uncompressible_response_codes
}

// direction is what requests and answers have in common.
type direction struct {
	enabled  bool
	shortest uint64
	types    []string // content types in lower case
	matchers route.Names

	compressed, notCompressed, tooSmall, before, after *metrics.Counter
}

// Envoy's defaults.
const defaultShortest = 30

var defaultTypes = []string{
	"text/html", "text/plain", "text/css", "application/javascript", "application/x-javascript", "text/javascript", "text/x-javascript",
	"text/ecmascript", "text/js", "text/jscript", "text/x-js", "application/ecmascript", "application/x-json", "application/xml",
	"application/json", "image/svg+xml", "text/xml", "application/xhtml+xml",
}

func compile(base string, name filter.Named, c *compressorv3.Compressor, o Options) (filter.HTTP, error) {
	r := c.GetResponseDirectionConfig()
	f := &httpFilter{
		Named: name, first: c.GetChooseFirst(),
		disableOnEtag: r.GetDisableOnEtagHeader(), weakenEtag: r.GetWeakenEtagOnCompress(), removeAccept: r.GetRemoveAcceptEncodingHeader(),
		tellStatus: r.GetStatusHeaderEnabled(), codes: r.GetUncompressibleResponseCodes(),
	}
	common := r.GetCommonConfig()
	if r == nil { // the fields that came before it
		f.disableOnEtag, f.removeAccept = c.GetDisableOnEtagHeader(), c.GetRemoveAcceptEncodingHeader() //nolint:staticcheck // deprecated, and in use
		common = &compressorv3.Compressor_CommonDirectionConfig{
			Enabled: c.GetRuntimeEnabled(), MinContentLength: c.GetContentLength(), ContentType: c.GetContentType(), //nolint:staticcheck // as above
		}
	}
	var err error
	if f.coding, err = o.compile(c.GetCompressorLibrary()); err != nil {
		return nil, fmt.Errorf("compressor_library.typed_config: %w", err)
	}
	if f.coding == nil {
		return &filter.Inert{Named: name, Noted: []string{"compressor_library: this library is not included in this binary; responses are not compressed"}}, nil
	}
	f.Noted = f.coding.notes
	base += "compressor." + c.GetCompressorLibrary().GetName() + "." + f.coding.stats + "."
	f.count = newCounters(o.Stats, base)
	answers := base
	if r != nil {
		answers += "response."
	}
	if f.response, err = newDirection(o.Stats, answers, common); err != nil {
		return nil, fmt.Errorf("response_direction_config.common_config.%w", err)
	}
	q := c.GetRequestDirectionConfig()
	if f.request, err = newDirection(o.Stats, base+"request.", q.GetCommonConfig()); err != nil {
		return nil, fmt.Errorf("request_direction_config.common_config.%w", err)
	}
	f.request.enabled = f.request.enabled && q != nil
	return f, nil
}

func newDirection(stats *metrics.Stats, base string, c *compressorv3.Compressor_CommonDirectionConfig) (d direction, err error) {
	d = direction{
		enabled: xdsvalue.Or(c.GetEnabled().GetDefaultValue(), true), shortest: uint64(c.GetMinContentLength().GetValue()), types: defaultTypes,
		compressed: stats.EnvoyCounter(base + "compressed"), notCompressed: stats.EnvoyCounter(base + "not_compressed"),
		tooSmall: stats.EnvoyCounter(base + "content_length_too_small"),
		before:   stats.EnvoyCounter(base + "total_uncompressed_bytes"), after: stats.EnvoyCounter(base + "total_compressed_bytes"),
	}
	if d.shortest == 0 {
		d.shortest = defaultShortest
	}
	if list := c.GetContentType(); len(list) > 0 { //nolint:staticcheck // deprecated, and in use
		d.types = nil
		for _, t := range list {
			d.types = append(d.types, strings.ToLower(t))
		}
	}
	if list := c.GetContentTypeMatcher(); len(list) > 0 {
		d.types = nil
		d.matchers, err = route.CompileNames(&matcherv3.ListStringMatcher{Patterns: list})
	}
	return d, err
}

func (d *direction) longEnough(h *header.Fields) bool {
	length, ok := h.First(header.ContentLength)
	if !ok {
		return true // it is not known, and may be long
	}
	if n, err := strconv.ParseUint(length, 10, 64); err == nil && n >= d.shortest {
		return true
	}
	d.tooSmall.Inc()
	return false
}

func (d *direction) hasType(h *header.Fields) bool {
	t, ok := h.First(header.ContentType)
	if !ok {
		return true
	}
	t, _, _ = strings.Cut(t, ";")
	t = strings.TrimSpace(t)
	return slices.Contains(d.types, strings.ToLower(t)) || d.matchers.Match(t)
}

// perRoute is a CompressorPerRoute. A nil field is the filter's own.
type perRoute struct {
	filter.Noted
	answers      *wrapperspb.BoolValue // whether they are compressed
	removeAccept *wrapperspb.BoolValue
	coding       *coding
}

func compileRoute(c *compressorv3.CompressorPerRoute, o Options) (any, error) {
	r := &perRoute{}
	if c.GetDisabled() {
		r.answers = wrapperspb.Bool(false)
	}
	if over := c.GetOverrides(); over != nil {
		if d := over.GetResponseDirectionConfig(); d != nil {
			r.answers = wrapperspb.Bool(true)
			r.removeAccept = d.GetRemoveAcceptEncodingHeader()
		}
		if l := over.GetCompressorLibrary(); l != nil {
			var err error
			if r.coding, err = o.compile(l); err != nil {
				return nil, fmt.Errorf("overrides.compressor_library.typed_config: %w", err)
			}
			if r.coding == nil {
				r.answers = wrapperspb.Bool(false)
				r.Noted = append(r.Noted, "overrides.compressor_library: this library is not included in this binary; responses are not compressed")
			}
		}
	}
	return r, nil
}

// Request compresses the request, and notes what the client takes.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	h := &x.Request.Fields
	m := member{filter: f, coding: f.coding, answers: f.response.enabled}
	remove := f.removeAccept
	if r, ok := x.PerRoute(f.Name()).(*perRoute); ok {
		m.answers = xdsvalue.Or(r.answers, m.answers)
		m.coding = cmp.Or(r.coding, m.coding)
		remove = xdsvalue.Or(r.removeAccept, remove)
	}
	m.accept, m.accepts = h.Joined("accept-encoding")
	if m.answers && remove {
		h.DelName("accept-encoding")
	}
	if d := &f.request; x.HasBody() && d.fits(x.Request) && m.compress(x, d) {
		h.Del(header.ContentLength)
		h.Append("content-encoding", m.coding.encoding)
	} else {
		d.notCompressed.Inc()
	}
	join(x, m)
	return filter.Continue
}

// fits tells whether a request is to be compressed.
func (d *direction) fits(r *message.Head) bool {
	tunnel := r.Upgrade != "" || r.Method == http.MethodConnect
	return d.enabled && !tunnel && d.longEnough(&r.Fields) && d.hasType(&r.Fields) && !has(&r.Fields, "content-encoding")
}

// Response compresses the answer.
func (f *httpFilter) Response(x *filter.Exchange) {
	c, m := memberOf(x, f)
	if m == nil {
		return
	}
	h, d := &x.Response.Fields, &f.response
	long, why := m.answers && d.longEnough(h), unnamed
	if long {
		why = f.unfit(x.Response)
	} else if m.answers {
		why = "ContentLengthTooSmall"
	}
	if why == "" {
		vary(h)
	}
	// Envoy counts what clients take before it looks at the rest, unless it has to say why an answer is not compressed.
	chosen := x.HasBody() && long && (why == "" || !f.tellStatus) && c.chooses(x, m)
	if chosen && why == "" && m.compress(x, d) {
		why = "Compressed;OriginalLength=" + h.Value(header.ContentLength)
		f.changeEtag(h)
		h.Del(header.ContentLength)
		h.Append("content-encoding", m.coding.encoding)
	} else {
		d.notCompressed.Inc()
	}
	if f.tellStatus && x.HasBody() && why != "" && why != unnamed {
		h.Append("x-envoy-compression-status", m.coding.encoding+";"+why)
	}
}

// unnamed is a reason that x-envoy-compression-status has no word for.
const unnamed = "-"

// unfit is why an answer that is long enough is not to be compressed whatever the client takes; "": it is.
func (f *httpFilter) unfit(answer *message.Head) string {
	h := &answer.Fields
	switch {
	case answer.Upgrade != "":
		return unnamed
	case !f.response.hasType(h):
		return "ContentTypeNotAllowed"
	case hasToken(h, "cache-control", "no-transform"):
		return unnamed
	case f.disableOnEtag && !f.weakenEtag && has(h, "etag"):
		f.count.etag.Inc()
		return "EtagNotAllowed"
	case has(h, "content-encoding"):
		return unnamed
	case slices.Contains(f.codes, uint32(answer.Status)): //nolint:gosec // three digits
		return "StatusCodeNotAllowed"
	}
	return ""
}

// changeEtag makes an etag that names exactly these bytes a weak one, or removes it.
func (f *httpFilter) changeEtag(h *header.Fields) {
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
func vary(h *header.Fields) {
	const name = "Accept-Encoding"
	list, ok := h.Joined("vary")
	switch {
	case !ok:
		h.Append("vary", name)
	case !hasWord(list, func(w string) bool { return w == name }):
		h.SetName("vary", list+", "+name)
	}
}

func has(h *header.Fields, name string) bool {
	_, ok := h.Get(name)
	return ok
}

func hasToken(h *header.Fields, name, token string) bool {
	list, _ := h.Joined(name)
	return hasWord(list, func(w string) bool { return strings.EqualFold(w, token) })
}

func hasWord(list string, is func(string) bool) bool {
	for w := range strings.SplitSeq(list, ",") {
		if is(strings.TrimSpace(w)) {
			return true
		}
	}
	return false
}

// Finish forgets the request.
func (f *httpFilter) Finish(x *filter.Exchange) { leave(x) }
