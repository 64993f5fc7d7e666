package xdsvalue

import (
	"errors"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// InlineData returns the inline_string or inline_bytes of d. It returns an
// error for files and environment variables, because they refer to Envoy's
// container.
func InlineData(d *corev3.DataSource) ([]byte, error) {
	switch d := d.GetSpecifier().(type) {
	case *corev3.DataSource_InlineString:
		return []byte(d.InlineString), nil
	case *corev3.DataSource_InlineBytes:
		return d.InlineBytes, nil
	}
	return nil, errors.New("must be inline_string or inline_bytes")
}
