// Package localreply gives the proxy's own answers another status, text and headers, as a configuration wants them: error pages of one's own
// (local_reply_config of envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager).
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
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
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
)

// Pages are compiled. They may be used by many requests at the same time.
type Pages struct {
	mappers []mapper
	format  *page
}

// mapper is for the answers that a filter of access logs picks. The first that does counts.
type mapper struct {
	picks   func(*telemetry.Record) bool
	status  int     // 0: as it is
	body    *string // nil: as it is
	format  *page   // nil: that of all
	headers route.HeaderOps
}

// page makes a body of a record.
type page struct {
	line        format.Line
	contentType string
}

// Compile compiles a configuration; nil in, nil out. Notes name what is left out.
func Compile(c *hcmv3.LocalReplyConfig, o route.Options) (*Pages, []string, error) {
	if c == nil {
		return nil, nil, nil
	}
	out := &Pages{}
	var notes []string
	var err error
	if out.format, err = compilePage(c.GetBodyFormat(), o); err != nil {
		return nil, nil, fmt.Errorf("body_format: %w", err)
	}
	for i, m := range c.GetMappers() {
		here := fmt.Sprintf("mappers[%d]", i)
		one := mapper{status: int(m.GetStatusCode().GetValue())}
		var missed []string
		if one.picks, missed, err = accesslog.CompileFilter(m.GetFilter(), o.Format.CEL); err != nil {
			return nil, nil, fmt.Errorf("%s.filter: %w", here, err)
		}
		if m.GetBody() != nil {
			text, err := callout.Inline(m.GetBody())
			if err != nil {
				return nil, nil, fmt.Errorf("%s.body: %w", here, err)
			}
			one.body = new(string(text))
		}
		if one.format, err = compilePage(m.GetBodyFormatOverride(), o); err != nil {
			return nil, nil, fmt.Errorf("%s.body_format_override: %w", here, err)
		}
		ops, more, err := route.CompileHeaders("headers", m.GetHeadersToAdd(), o)
		if err != nil {
			return nil, nil, fmt.Errorf("%s.%w", here, err)
		}
		one.headers = ops
		for _, note := range append(missed, more...) {
			notes = append(notes, here+": "+note)
		}
		out.mappers = append(out.mappers, one)
	}
	return out, notes, nil
}

func compilePage(f *corev3.SubstitutionFormatString, o route.Options) (*page, error) {
	if f == nil {
		return nil, nil //nolint:nilnil // the text stays
	}
	line, err := format.FromProto(f, o.Format)
	p := &page{line: line, contentType: f.GetContentType()}
	if p.contentType == "" {
		p.contentType = "text/plain"
		if f.GetJsonFormat() != nil {
			p.contentType = "application/json"
		}
	}
	return p, err
}

// Rewrite changes an answer whose status is in h, and returns its body. rec is the request's record, which has the answer's head and text while the pages are made.
func (p *Pages) Rewrite(h *message.Head, body string, rec *telemetry.Record) string {
	status, headers := rec.ResponseCode, rec.ResponseHeaders
	rec.ResponseCode, rec.ResponseHeaders = h.Status, h
	defer func() { rec.ResponseCode, rec.ResponseHeaders, rec.LocalReplyBody = status, headers, "" }()
	use, text, was := p.format, body, h.Fields.Value(header.ContentType)
	if i := slices.IndexFunc(p.mappers, func(m mapper) bool { return m.picks(rec) }); i >= 0 {
		m := &p.mappers[i]
		m.headers.Apply(h, rec) // they can tell what the status was
		if m.status != 0 {
			h.Status, rec.ResponseCode = m.status, m.status
		}
		if m.body != nil {
			text = *m.body
		}
		use = cmp.Or(m.format, use)
	}
	contentType := "text/plain"
	if use != nil {
		rec.LocalReplyBody = text
		text, contentType = string(use.line.Append(nil, rec)), use.contentType
	}
	// The type that an answer had is not that of another text, and one that the mapper has set is meant for it.
	if now := h.Fields.Value(header.ContentType); now == "" || text != body && now == was {
		h.Fields.Set(header.ContentType, contentType)
	}
	return text
}
