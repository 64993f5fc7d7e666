package config

import (
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	casev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/http/header_formatters/preserve_case/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// compileHeaderCase compiles header_key_format, which sets the casing of header
// names in HTTP/1.1. istiod sends preserve_case for both upstream and
// downstream if ProxyConfig sets proxyHeaders.preserveHttp1HeaderCase. Any
// other stateful formatter is reported as unsupported, and names are written in
// lower case.
func (d *anyDecoder) compileHeaderCase(o *corev3.Http1ProtocolOptions) header.CaseFormat {
	switch f := o.GetHeaderKeyFormat().GetHeaderFormat().(type) {
	case *corev3.Http1ProtocolOptions_HeaderKeyFormat_ProperCaseWords_:
		return header.CaseFormat{ProperCase: true}
	case *corev3.Http1ProtocolOptions_HeaderKeyFormat_StatefulFormatter:
		e, err := d.unpack(f.StatefulFormatter.GetTypedConfig())
		if c, ok := e.Message.(*casev3.PreserveCaseFormatterConfig); ok && err == nil {
			proper := casev3.PreserveCaseFormatterConfig_PROPER_CASE
			return header.CaseFormat{
				Preserve:               true,
				ProperCaseAddedHeaders: c.GetFormatterTypeOnEnvoyHeaders() == proper,
			}
		}
	}
	return header.CaseFormat{}
}

// compileHTTP1Options compiles the options that change how HTTP/1.1 requests
// are parsed.
func (c *chainCompiler) compileHTTP1Options(o *corev3.Http1ProtocolOptions, h *compiled.HTTPManager) {
	h.RejectAbsoluteURL = !xdsvalue.ValueOr(o.GetAllowAbsoluteUrl(), true)
	if patterns := o.GetIgnoreHttp_11Upgrade(); len(patterns) > 0 {
		names, err := route.CompileNameMatcher(&matcherv3.ListStringMatcher{Patterns: patterns})
		if err != nil {
			c.addError("http_protocol_options.ignore_http_11_upgrade: %w", err)
		}
		h.IgnoredUpgrades = &names
	}
}
