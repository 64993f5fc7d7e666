package format

import (
	"errors"
	"fmt"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/telemetry"
)

// A Line is a compiled text or JSON access log format. Its Append method
// appends the log line for one request or connection to dst.
type Line interface {
	Append(dst []byte, r *telemetry.Record) []byte
}

// FromProto compiles an envoy.config.core.v3.SubstitutionFormatString. As in
// Envoy, a text format is used unchanged, and a JSON format is followed by a
// newline. omit_empty_values overrides o.OmitEmpty.
//
// The list of formatter extensions is ignored. An operator that an extension
// would add is either built in (such as CEL or METADATA) or unknown.
// json_format_options.sort_properties is also ignored, because Envoy
// sorts JSON keys either way.
func FromProto(s *corev3.SubstitutionFormatString, o Options) (Line, error) {
	o.OmitEmpty = s.GetOmitEmptyValues()
	switch s.GetFormat().(type) {
	case *corev3.SubstitutionFormatString_TextFormat:
		return formatAsLine(Compile(s.GetTextFormat(), o))
	case *corev3.SubstitutionFormatString_TextFormatSource:
		text, err := readDataSource(s.GetTextFormatSource(), o)
		if err != nil {
			return nil, fmt.Errorf("text_format_source: %w", err)
		}
		return formatAsLine(Compile(text, o))
	case *corev3.SubstitutionFormatString_JsonFormat:
		j, err := CompileJSON(s.GetJsonFormat(), o)
		if err != nil {
			return nil, err
		}
		return jsonLine{j}, nil
	}
	return nil, errors.New("format: text_format, text_format_source or json_format is required")
}

// formatAsLine converts the results of [Compile] to a Line. On error it returns
// a nil Line instead of a Line that holds a nil *Format.
func formatAsLine(f *Format, err error) (Line, error) {
	if err != nil {
		return nil, err
	}
	return f, nil
}

// NewlineJSON returns a Line that appends j's JSON object followed by a
// newline.
func NewlineJSON(j *JSON) Line { return jsonLine{j} }

// IsJSON reports whether l produces a JSON object followed by a newline.
func IsJSON(l Line) bool {
	_, ok := l.(jsonLine)
	return ok
}

type jsonLine struct{ *JSON }

func (j jsonLine) Append(dst []byte, r *telemetry.Record) []byte {
	return append(j.JSON.Append(dst, r), '\n')
}

func readDataSource(d *corev3.DataSource, o Options) (string, error) {
	switch d.GetSpecifier().(type) {
	case *corev3.DataSource_InlineString:
		return d.GetInlineString(), nil
	case *corev3.DataSource_InlineBytes:
		return string(d.GetInlineBytes()), nil
	case *corev3.DataSource_EnvironmentVariable:
		if o.Env != nil {
			if v, ok := o.Env(d.GetEnvironmentVariable()); ok {
				return v, nil
			}
		}
		return "", fmt.Errorf("environment variable %q is not set", d.GetEnvironmentVariable())
	case *corev3.DataSource_Filename:
		return "", errors.New("filename " + configwarning.IsUnsupported + "; use inline_string")
	}
	return "", errors.New("no source is set")
}
