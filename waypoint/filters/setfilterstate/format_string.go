package setfilterstate

import (
	"errors"

	"github.com/gowaypoint/gowaypoint/telemetry/format"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// compileFormat compiles the text_format or text_format_source of a
// SubstitutionFormatString. It ignores the formatters field, which lists Envoy
// extensions that define extra %OPERATOR%s. That is safe because each such
// operator is either built into this proxy or causes an error.
func compileFormat(s *corev3.SubstitutionFormatString, o format.Options) (*format.Format, error) {
	o.OmitEmpty = s.GetOmitEmptyValues()
	// An unknown operator must be an error, because its empty value could be
	// used as a principal.
	o.Report = nil
	var text string
	switch s.GetFormat().(type) {
	case *corev3.SubstitutionFormatString_TextFormat:
		text = s.GetTextFormat()
	case *corev3.SubstitutionFormatString_TextFormatSource:
		src, ok := s.GetTextFormatSource().GetSpecifier().(*corev3.DataSource_InlineString)
		if !ok {
			return nil, errors.New("text_format_source: only inline_string is supported")
		}
		text = src.InlineString
	case *corev3.SubstitutionFormatString_JsonFormat:
		return nil, errors.New("json_format: not supported; use text_format_source")
	default:
		return nil, errors.New("text_format or text_format_source is required")
	}
	return format.Compile(text, o)
}
