package callout

import (
	"errors"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// Inline returns what a data source holds itself. Files and variables are those of Envoy's container.
func InlineData(d *corev3.DataSource) ([]byte, error) {
	switch d := d.GetSpecifier().(type) {
	case *corev3.DataSource_InlineString:
		return []byte(d.InlineString), nil
	case *corev3.DataSource_InlineBytes:
		return d.InlineBytes, nil
	}
	return nil, errors.New("must be inline_string or inline_bytes")
}
