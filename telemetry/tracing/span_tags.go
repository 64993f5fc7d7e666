package tracing

import (
	"cmp"
	"net/netip"
	"strconv"
	"strings"

	tracingv3 "github.com/envoyproxy/go-control-plane/envoy/type/tracing/v3"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// A spanTag is a name and value attached to a span. valueType is the type to
// which the value is converted by exporters that support typed attributes.
type spanTag struct {
	name, value string
	valueType   tracingv3.CustomTag_ValueType
}

// buildTags returns the span tags for the request that the telemetry record r
// describes. As in Envoy, custom tags override standard tags with the same
// name, and the gRPC status tags override both, so each name appears once. The
// result failed reports whether an OpenTelemetry span should have the error
// status.
func (t *Tracer) buildTags(r *telemetry.Record) (tags []spanTag, failed bool) {
	tags = make([]spanTag, 0, 24+len(t.customTags))
	add := func(name, value string) { tags = append(tags, spanTag{name: name, value: value}) }
	header := func(h telemetry.Headers, name string) string {
		if h == nil {
			return ""
		}
		v, _ := h.Get(name)
		return v
	}
	ifSet := func(name, value string) {
		if value != "" {
			add(name, value)
		}
	}
	dash := func(v string) string {
		if v == "" {
			return "-"
		}
		return v
	}

	ifSet("node_id", t.provider.opts.NodeID)
	ifSet("zone", t.provider.opts.Zone)
	ifSet("guid:x-request-id", r.RequestID)
	add("http.url", t.urlTagValue(r, r.OriginalPath()))
	add("http.method", r.Method)
	add("downstream_cluster", dash(header(r.RequestHeaders, "x-envoy-downstream-service-cluster")))
	add("user_agent", dash(header(r.RequestHeaders, "user-agent")))
	add("http.protocol", dash(string(r.Protocol)))
	if a := directPeerAddress(r); a.IsValid() {
		add("peer.address", a.Addr().String())
	}
	ifSet("guid:x-client-trace-id", header(r.RequestHeaders, "x-client-trace-id"))
	if r.GRPC {
		add("grpc.path", r.Path)
		add("grpc.authority", r.Authority)
		add("grpc.content_type", header(r.RequestHeaders, "content-type"))
		ifSet("grpc.timeout", header(r.RequestHeaders, "grpc-timeout"))
	}
	add("request_size", strconv.FormatUint(r.BytesReceived, 10))
	add("component", "proxy")
	if r.UpstreamHost != "" {
		upstream := r.UpstreamHost
		if r.UpstreamAddress.IsValid() && !strings.Contains(upstream, "://") {
			upstream = r.UpstreamAddress.String()
		}
		add("upstream_address", upstream)
	}
	if r.UpstreamCluster != "" {
		add("upstream_cluster", r.UpstreamCluster)
		add("upstream_cluster.name", cmp.Or(r.UpstreamClusterAlt, r.UpstreamCluster))
	}
	add("http.status_code", strconv.Itoa(r.ResponseCode))
	add("response_size", strconv.FormatUint(r.BytesSent, 10))
	add("response_flags", r.Flags.String())
	if r.Authz.Verdict != nil { // not in Envoy; see telemetry.AuthzNamespace
		add("authz.policy", r.Authz.Policy)
		ifSet("authz.rule", r.Authz.Rule)
		add("authz.reason", r.Authz.Reason())
	}
	if r.Failure != nil { // not in Envoy; see telemetry.FailureNamespace
		add("failure.cause", r.Failure.Cause.String())
		add("failure.reason", r.Failure.Reason())
		add("failure.look_at", r.Failure.Hint())
	}
	const errorTag, yes = "error", "true"
	failed = r.ResponseCode >= 500
	if failed || r.ResponseCode == 0 {
		add(errorTag, yes)
	}
	for i := range t.customTags {
		if v, ok := t.customTags[i].Value(r); ok {
			custom := spanTag{t.customTags[i].Name, v, t.customTags[i].Type}
			tags = setTag(tags, custom)
			failed = custom.computeSpanErrorStatus(failed)
		}
	}
	statusBlock := r.ResponseTrailers
	if header(statusBlock, "grpc-status") == "" {
		statusBlock = r.ResponseHeaders
	}
	// This applies to any response with a grpc-status, including gRPC-Web.
	if status := header(statusBlock, "grpc-status"); status != "" {
		code := spanTag{name: "grpc.status_code", value: status}
		tags = setTag(tags, code)
		failed = code.computeSpanErrorStatus(failed)
		if message := header(statusBlock, "grpc-message"); message != "" {
			// Unlike the header, the record's copy has none of the request's values.
			tags = setTag(tags, spanTag{name: "grpc.message", value: cmp.Or(r.GRPCMessage, message)})
		}
		if code, err := strconv.Atoi(status); err == nil && telemetry.ServerError(code) {
			tags = setTag(tags, spanTag{name: errorTag, value: yes})
		}
	}
	return tags, failed
}

// computeSpanErrorStatus returns the error status of an OpenTelemetry span
// after the tag t is added to it. wasFailed is the status before that.
//
// Envoy derives the error status from the HTTP and gRPC status code tags,
// including custom ones. It ignores the "error" tag, which is also set when a
// client disconnects before the response. Such a disconnect is not a server
// failure.
func (t *spanTag) computeSpanErrorStatus(wasFailed bool) bool {
	switch t.name {
	case "http.status_code":
		code, err := strconv.Atoi(t.value)
		return wasFailed || (err == nil && code >= 500)
	case "grpc.status_code":
		code, err := strconv.Atoi(t.value)
		// ResourceExhausted (8) may be the client's fault.
		return err == nil && telemetry.ServerError(code) && code != 8
	}
	return wasFailed
}

func setTag(tags []spanTag, t spanTag) []spanTag {
	for i := range tags {
		if tags[i].name == t.name {
			tags[i] = t
			return tags
		}
	}
	return append(tags, t)
}

// urlTagValue returns the value of the http.url tag. It uses originalPath, the
// path before any rewrite, if that is not empty, and truncates the path to
// max_path_tag_length.
func (t *Tracer) urlTagValue(r *telemetry.Record, originalPath string) string {
	path := cmp.Or(originalPath, r.Path)
	if len(path) > t.maxPathTagLength {
		path = path[:t.maxPathTagLength]
	}
	return r.Scheme + "://" + r.Authority + path
}

func directPeerAddress(r *telemetry.Record) netip.AddrPort {
	if r.DownstreamDirectRemote.IsValid() {
		return r.DownstreamDirectRemote
	}
	return r.DownstreamRemote
}
