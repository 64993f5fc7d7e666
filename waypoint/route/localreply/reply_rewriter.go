// Package localreply customizes the status, body and headers of local replies,
// for example to serve custom error pages. It implements local_reply_config of
// envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager.
package localreply

import (
	"cmp"
	"fmt"
	"slices"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/accesslog"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"
)

// A Rewriter is a compiled local_reply_config. It is safe for concurrent use.
type Rewriter struct {
	mappers       []responseMapper
	defaultFormat *bodyFormat
}

// A responseMapper rewrites the local replies that match its access log filter.
// Only the first matching mapper applies.
type responseMapper struct {
	matches        func(*telemetry.Record) bool
	statusOverride int         // 0 keeps the status
	bodyOverride   *string     // nil keeps the body
	format         *bodyFormat // nil selects the default format
	headers        route.HeaderOps
}

// A bodyFormat renders the body of a local reply from the request's telemetry
// record.
type bodyFormat struct {
	template    format.Line
	contentType string
}

// Compile compiles the local_reply_config c of an HTTP connection manager. It
// also returns a warning for each setting that it ignores. It returns a nil
// Rewriter if c is nil.
func Compile(c *hcmv3.LocalReplyConfig, o route.Options) (*Rewriter, []string, error) {
	if c == nil {
		return nil, nil, nil
	}
	out := &Rewriter{}
	var notes []string
	var err error
	if out.defaultFormat, err = compileBodyFormat(c.GetBodyFormat(), o); err != nil {
		return nil, nil, fmt.Errorf("body_format: %w", err)
	}
	for i, m := range c.GetMappers() {
		fieldPath := fmt.Sprintf("mappers[%d]", i)
		compiledMapper := responseMapper{statusOverride: int(m.GetStatusCode().GetValue())}
		var filterNotes []string
		if compiledMapper.matches, filterNotes, err = accesslog.CompileFilter(m.GetFilter(), o.Format.CEL); err != nil {
			return nil, nil, fmt.Errorf("%s.filter: %w", fieldPath, err)
		}
		if m.GetBody() != nil {
			text, err := xdsvalue.InlineData(m.GetBody())
			if err != nil {
				return nil, nil, fmt.Errorf("%s.body: %w", fieldPath, err)
			}
			compiledMapper.bodyOverride = new(string(text))
		}
		if compiledMapper.format, err = compileBodyFormat(m.GetBodyFormatOverride(), o); err != nil {
			return nil, nil, fmt.Errorf("%s.body_format_override: %w", fieldPath, err)
		}
		ops, more, err := route.CompileHeaders("headers", m.GetHeadersToAdd(), o)
		if err != nil {
			return nil, nil, fmt.Errorf("%s.%w", fieldPath, err)
		}
		compiledMapper.headers = ops
		for _, note := range append(filterNotes, more...) {
			notes = append(notes, fieldPath+": "+note)
		}
		out.mappers = append(out.mappers, compiledMapper)
	}
	return out, notes, nil
}

func compileBodyFormat(f *corev3.SubstitutionFormatString, o route.Options) (*bodyFormat, error) {
	if f == nil {
		return nil, nil //nolint:nilnil // the body is not formatted
	}
	line, err := format.FromProto(f, o.Format)
	p := &bodyFormat{template: line, contentType: f.GetContentType()}
	if p.contentType == "" {
		p.contentType = "text/plain"
		if f.GetJsonFormat() != nil {
			p.contentType = "application/json"
		}
	}
	return p, err
}

// Rewrite applies the configuration to the local reply with headers h and the
// given body. It modifies h and returns the new body. The request's telemetry
// record rec temporarily holds the reply's status, headers and body, so that
// access log filters and formats can use them.
func (r *Rewriter) Rewrite(h *message.Head, body string, rec *telemetry.Record) string {
	status, headers := rec.ResponseCode, rec.ResponseHeaders
	rec.ResponseCode = h.Status
	rec.ResponseHeaders = h
	defer func() {
		rec.ResponseCode = status
		rec.ResponseHeaders = headers
		rec.LocalReplyBody = ""
	}()
	use := r.defaultFormat
	text := body
	oldType := h.Fields.Value(header.ContentType)
	if i := slices.IndexFunc(r.mappers, func(m responseMapper) bool { return m.matches(rec) }); i >= 0 {
		m := &r.mappers[i]
		m.headers.Apply(h, rec) // the headers see the original status
		if m.statusOverride != 0 {
			h.Status = m.statusOverride
			rec.ResponseCode = m.statusOverride
		}
		if m.bodyOverride != nil {
			text = *m.bodyOverride
		}
		use = cmp.Or(m.format, use)
	}
	contentType := "text/plain"
	if use != nil {
		rec.LocalReplyBody = text
		text = string(use.template.Append(nil, rec))
		contentType = use.contentType
	}
	// The original content type does not apply to a changed body, but one that
	// the mapper has set does.
	if newType := h.Fields.Value(header.ContentType); newType == "" || (text != body && newType == oldType) {
		h.Fields.Set(header.ContentType, contentType)
	}
	return text
}
