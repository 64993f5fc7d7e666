package config

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/config/common/matcher/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	upstreamv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/upstreams/http/v3"
)

// httpOptionsKey is the key of the HTTP options in
// Cluster.typed_extension_protocol_options.
const httpOptionsKey = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"

// defaultUpstreamIdleTimeout is Envoy's default for
// common_http_protocol_options.idle_timeout.
const defaultUpstreamIdleTimeout = time.Hour

// maxResponseHeadersKiB is the largest max_response_headers_kb that Envoy
// accepts.
const maxResponseHeadersKiB = 8192

// compileUpstreamHTTP compiles the HTTP protocol options of c into out. It
// reads the HttpProtocolOptions extension if present, and otherwise the
// deprecated Cluster fields that the extension replaced.
func (d *anyDecoder) compileUpstreamHTTP(c *clusterv3.Cluster, out *compiled.Cluster) (notes []string, err error) {
	out.IdleTimeout = defaultUpstreamIdleTimeout
	for key := range c.GetTypedExtensionProtocolOptions() {
		if key != httpOptionsKey {
			return notes, fmt.Errorf("typed_extension_protocol_options: %q is not supported", key)
		}
	}
	packed := c.GetTypedExtensionProtocolOptions()[httpOptionsKey]
	if packed == nil {
		//nolint:staticcheck // Like Envoy, fall back to the deprecated fields.
		h1 := c.GetHttpProtocolOptions()
		h2 := c.GetHttp2ProtocolOptions()
		common := c.GetCommonHttpProtocolOptions()
		maxReq := c.GetMaxRequestsPerConnection()
		if h2 != nil {
			out.Protocol = compiled.UpstreamHTTP2
			out.HTTP2 = compileHTTP2Settings(h2)
		}
		out.Headers.Case = d.compileHeaderCase(h1)
		applyCommonHTTPOptions(out, common)
		out.MaxRequests = xdsvalue.ValueOr(maxReq, out.MaxRequests)
		if names := c.GetUpstreamHttpProtocolOptions(); names != nil {
			applyAutoSNI(out, names)
		} else if c.GetClusterType() != nil {
			// Host names that clients choose are verified by default.
			out.AutoSNI = true
			out.AutoSANValidation = true
		}
		return notes, nil
	}
	o, err := decodeAs(d, packed, &upstreamv3.HttpProtocolOptions{})
	if err != nil {
		return notes, fmt.Errorf("typed_extension_protocol_options: %w", err)
	}
	applyCommonHTTPOptions(out, o.GetCommonHttpProtocolOptions())
	if m := o.GetOutlierDetection().GetErrorMatcher(); m != nil {
		statuses := parseErrorStatuses(m)
		if out.Outlier != nil {
			out.Outlier.ErrorStatuses = statuses
		}
		if statuses == nil {
			notes = append(notes,
				"outlier_detection.error_matcher: only a list of status codes is supported; treating 5xx responses as errors")
		}
	}
	applyAutoSNI(out, o.GetUpstreamHttpProtocolOptions())
	if c.GetUpstreamHttpProtocolOptions() != nil {
		notes = append(notes,
			"upstream_http_protocol_options: ignored, "+configwarning.AsInEnvoy+
				", because typed_extension_protocol_options is set")
	}
	switch p := o.GetUpstreamProtocolOptions().(type) {
	case *upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_:
		switch e := p.ExplicitHttpConfig.GetProtocolConfig().(type) {
		case *upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_HttpProtocolOptions:
			out.Headers.Case = d.compileHeaderCase(e.HttpProtocolOptions)
		case *upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_Http2ProtocolOptions:
			out.Protocol = compiled.UpstreamHTTP2
			out.HTTP2 = compileHTTP2Settings(e.Http2ProtocolOptions)
		default:
			return notes, errors.New("explicit_http_config: only HTTP/1.1 and HTTP/2 are supported upstream")
		}
	case *upstreamv3.HttpProtocolOptions_UseDownstreamProtocolConfig:
		out.Protocol = compiled.UseDownstream
		out.HTTP2 = compileHTTP2Settings(p.UseDownstreamProtocolConfig.GetHttp2ProtocolOptions())
		out.Headers.Case = d.compileHeaderCase(p.UseDownstreamProtocolConfig.GetHttpProtocolOptions())
	default:
		return notes,
			errors.New("HttpProtocolOptions: explicit_http_config or use_downstream_protocol_config is required; auto_config is not supported")
	}
	return notes, nil
}

// parseErrorStatuses returns the statuses in the matcher that istiod generates
// for a DestinationRule's outlierDetectionHttpErrorCodes. That matcher is an
// exact match on :status, or an or_match of several. It returns nil for any
// other form.
func parseErrorStatuses(m *matcherv3.MatchPredicate) (out []int) {
	rules := []*matcherv3.MatchPredicate{m}
	if several := m.GetOrMatch(); several != nil {
		rules = several.GetRules()
	}
	for _, r := range rules {
		headers := r.GetHttpResponseHeadersMatch().GetHeaders()
		if len(headers) != 1 || headers[0].GetName() != ":status" || headers[0].GetInvertMatch() {
			return nil
		}
		status, err := strconv.Atoi(headers[0].GetStringMatch().GetExact())
		if err != nil {
			return nil
		}
		out = append(out, status)
	}
	return out
}

// applyAutoSNI copies auto_sni, auto_san_validation and
// override_auto_sni_header from o to the compiled cluster. With these options,
// each request determines the upstream SNI and the name expected in the
// server's certificate.
func applyAutoSNI(out *compiled.Cluster, o *corev3.UpstreamHttpProtocolOptions) {
	out.AutoSNI = o.GetAutoSni()
	out.AutoSANValidation = o.GetAutoSanValidation()
	out.SNIHeader = strings.ToLower(o.GetOverrideAutoSniHeader())
}

func applyCommonHTTPOptions(out *compiled.Cluster, o *corev3.HttpProtocolOptions) {
	out.IdleTimeout = xdsvalue.Timeout(o.GetIdleTimeout(), out.IdleTimeout)
	out.MaxConnectionDuration = o.GetMaxConnectionDuration().AsDuration()
	out.MaxRequests = o.GetMaxRequestsPerConnection().GetValue()
	out.MaxStreamDuration = xdsvalue.Timeout(o.GetMaxStreamDuration(), 0)
	out.Headers.MaxBytes = int(min(o.GetMaxResponseHeadersKb().GetValue(), maxResponseHeadersKiB)) << 10
	out.Headers.MaxCount = int(o.GetMaxHeadersCount().GetValue())
}

func compileHTTP2Settings(o *corev3.Http2ProtocolOptions) compiled.HTTP2Settings {
	return compiled.HTTP2Settings{
		MaxConcurrentStreams:    o.GetMaxConcurrentStreams().GetValue(),
		InitialStreamWindow:     o.GetInitialStreamWindowSize().GetValue(),
		InitialConnectionWindow: o.GetInitialConnectionWindowSize().GetValue(),
		AllowConnect:            o.GetAllowConnect(),
		KeepaliveInterval:       o.GetConnectionKeepalive().GetInterval().AsDuration(),
		KeepaliveTimeout:        o.GetConnectionKeepalive().GetTimeout().AsDuration(),
	}
}
