package config

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	headerv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/http/original_ip_detection/custom_header/v3"
	xffv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/http/original_ip_detection/xff/v3"
)

// compileOriginalIPDetection compiles original_ip_detection_extensions. Any
// error makes the chain fail closed, because policies depend on the client's
// address.
func (c *chainCompiler) compileOriginalIPDetection(m *hcmv3.HttpConnectionManager, h *compiled.HTTPManager) {
	extensions := m.GetOriginalIpDetectionExtensions()
	if len(extensions) > 0 && (h.UseRemoteAddress || h.XFFTrustedHops > 0) {
		c.addError("original_ip_detection_extensions: cannot be combined with use_remote_address or xff_num_trusted_hops")
	}
	for i, x := range extensions {
		d, err := c.compileAddressDetector(x)
		if err != nil {
			c.addError("original_ip_detection_extensions[%d]: %w", i, err)
			continue
		}
		h.AddressDetectors = append(h.AddressDetectors, d)
	}
}

func (c *chainCompiler) compileAddressDetector(
	x *corev3.TypedExtensionConfig,
) (d compiled.AddressDetector, _ error) {
	e, err := c.unpack(x.GetTypedConfig())
	if err != nil {
		return d, err
	}
	switch m := e.Message.(type) {
	case *headerv3.CustomHeaderConfig:
		d.Header = strings.ToLower(m.GetHeaderName())
		if s := m.GetRejectWithStatus(); s != nil {
			// Envoy replaces a status that is not an error.
			d.RejectStatus = int(s.GetCode())
			if d.RejectStatus < http.StatusBadRequest {
				d.RejectStatus = http.StatusForbidden
			}
		}
		return d, m.Validate()
	case *xffv3.XffConfig:
		d.TrustedHops = int(m.GetXffNumTrustedHops())
		d.AppendPeer = !xdsvalue.ValueOr(m.GetSkipXffAppend(), true)
		for _, r := range m.GetXffTrustedCidrs().GetCidrs() {
			p, err := netip.ParsePrefix(fmt.Sprintf("%s/%d", r.GetAddressPrefix(), r.GetPrefixLen().GetValue()))
			if err != nil {
				return d, fmt.Errorf("xff_trusted_cidrs: %w", err)
			}
			d.TrustedRanges = append(d.TrustedRanges, p)
		}
		if d.TrustedHops > 0 && m.GetXffTrustedCidrs() != nil {
			return d, errors.New("xff_num_trusted_hops and xff_trusted_cidrs cannot both be set")
		}
		return d, nil
	}
	return d, unsupportedTypeError(e)
}
