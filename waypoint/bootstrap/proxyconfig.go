package bootstrap

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	meshv1 "istio.io/api/mesh/v1alpha1"
	"sigs.k8s.io/yaml"
)

const (
	defaultServiceCluster   = "istio-proxy"
	defaultDiscoveryAddress = "istiod.istio-system.svc:15012"
)

// defaultProxyConfig returns Istio's built-in ProxyConfig defaults
// (pkg/config/mesh).
func defaultProxyConfig() *meshv1.ProxyConfig {
	return &meshv1.ProxyConfig{
		ConfigPath:    "./etc/istio/proxy",
		BinaryPath:    "/usr/local/bin/envoy",
		ClusterName:   &meshv1.ProxyConfig_ServiceCluster{ServiceCluster: defaultServiceCluster},
		DrainDuration: durationpb.New(45 * time.Second), // Envoy's --drain-time-s
		// This is long enough for GOAWAY to move clients, and shorter than the
		// pod's 30 s grace period.
		TerminationDrainDuration: durationpb.New(5 * time.Second),
		ProxyAdminPort:           15000,
		ControlPlaneAuthPolicy:   meshv1.AuthenticationPolicy_MUTUAL_TLS,
		DiscoveryAddress:         defaultDiscoveryAddress,
		StatNameLength:           189,
		StatusPort:               15020,
	}
}

// mergeProxyConfig parses text as a ProxyConfig in YAML or JSON, and merges it
// into dst. A field that is present replaces the whole field of dst, even a
// list or a message. As in Istio, proxyMetadata and proxyHeaders are merged one
// level deeper.
//
// Unknown fields are added to rep rather than rejected, because the control
// plane may be newer. source names the origin of the text in those reports.
func mergeProxyConfig(dst *meshv1.ProxyConfig, source string, text []byte, rep *settingReportList) error {
	js, err := yaml.YAMLToJSON(text)
	if err != nil {
		return fmt.Errorf("%s: %w", source, err)
	}
	var present map[string]json.RawMessage
	if err := json.Unmarshal(js, &present); err != nil {
		return fmt.Errorf("%s: must be a ProxyConfig object: %w", source, err)
	}
	overlay := &meshv1.ProxyConfig{}
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(js, overlay); err != nil {
		return fmt.Errorf("%s: %w", source, err)
	}
	reportUnknownFields(js, overlay.ProtoReflect().Descriptor(), source, "ProxyConfig", rep)
	metadata, headers := dst.GetProxyMetadata(), dst.GetProxyHeaders()
	to, from := dst.ProtoReflect(), overlay.ProtoReflect()
	for _, name := range slices.Sorted(maps.Keys(present)) {
		fd := fieldByJSONName(to.Descriptor(), name)
		if fd == nil || string(present[name]) == "null" {
			continue
		}
		if !from.Has(fd) { // an explicit zero or an empty list also overrides
			to.Clear(fd)
			continue
		}
		to.Set(fd, from.Get(fd))
	}
	if len(metadata) > 0 {
		merged := maps.Clone(metadata)
		maps.Copy(merged, dst.GetProxyMetadata())
		dst.ProxyMetadata = merged
	}
	if headers != nil && overlay.GetProxyHeaders() != nil {
		merged := proto.Clone(headers).(*meshv1.ProxyConfig_ProxyHeaders)
		proto.Merge(merged, overlay.GetProxyHeaders())
		dst.ProxyHeaders = merged
	}
	return nil
}

// meshDefaultConfig returns the defaultConfig of a mesh configuration file as
// JSON, or nil if it has none.
func meshDefaultConfig(text []byte) ([]byte, error) {
	var mesh struct {
		DefaultConfig json.RawMessage `json:"defaultConfig"`
	}
	if err := yaml.Unmarshal(text, &mesh); err != nil {
		return nil, err
	}
	return mesh.DefaultConfig, nil
}

func fieldByJSONName(d protoreflect.MessageDescriptor, name string) protoreflect.FieldDescriptor {
	if fd := d.Fields().ByJSONName(name); fd != nil {
		return fd
	}
	return d.Fields().ByTextName(name)
}

// reportUnknownFields recursively reports the members of the JSON object js
// that are not fields of the message type d.
func reportUnknownFields(js []byte, d protoreflect.MessageDescriptor, source, path string, rep *settingReportList) {
	var members map[string]json.RawMessage
	if json.Unmarshal(js, &members) != nil { // a well-known type in scalar form
		return
	}
	for _, name := range slices.Sorted(maps.Keys(members)) {
		fd := fieldByJSONName(d, name)
		switch {
		case fd == nil:
			rep.add(true, path+"."+name, string(members[name]), "unknown field ("+source+")")
		case fd.IsMap() || fd.Message() == nil || fd.Message().ParentFile().Package() == "google.protobuf":
		case fd.IsList():
			var items []json.RawMessage
			if json.Unmarshal(members[name], &items) == nil {
				for i, item := range items {
					reportUnknownFields(item, fd.Message(), source, fmt.Sprintf("%s.%s[%d]", path, name, i), rep)
				}
			}
		default:
			reportUnknownFields(members[name], fd.Message(), source, path+"."+name, rep)
		}
	}
}

// proxyConfigFieldSupport records, for each field of Istio's ProxyConfig,
// whether the field takes effect. If the entry's reason is empty, the proxy or
// istiod applies the field. Otherwise the reason explains why the field is
// ignored. A test requires an entry for every field.
var proxyConfigFieldSupport = map[string]struct {
	reason string
	warn   bool
}{
	"service_cluster":                     {},
	"tracing_service_name":                {},
	"termination_drain_duration":          {},
	"discovery_address":                   {},
	"proxy_admin_port":                    {},
	"status_port":                         {},
	"concurrency":                         {},
	"control_plane_auth_policy":           {},
	"proxy_metadata":                      {},
	"proxy_stats_matcher":                 {},
	"extra_stat_tags":                     {},
	"ca_certificates_pem":                 {},
	"proxy_headers":                       {}, // istiod applies it to the connection manager
	"image":                               {}, // istiod uses it to deploy the pod
	"mesh_id":                             {}, // sent to istiod in PROXY_CONFIG
	"config_path":                         {reason: "gowaypoint does not run Envoy"},
	"binary_path":                         {reason: "gowaypoint does not run Envoy"},
	"stat_name_length":                    {reason: "stat names are never truncated"},
	"discovery_refresh_delay":             {reason: "istiod pushes configuration, so gowaypoint does not poll"},
	"availability_zone":                   {reason: "istiod derives the locality from the node's labels"},
	"interception_mode":                   {reason: "does not apply to a waypoint"},
	"hold_application_until_proxy_starts": {reason: "does not apply to a waypoint"},
	"readiness_probe":                     {reason: "does not apply to a waypoint"},
	"sds":                                 {reason: "no longer used by Istio"},
	"gateway_topology": {
		reason: "passed to istiod in PROXY_CONFIG; the waypoint does not apply it directly",
	},
	"tracing":                  {}, // applied by istiod and ReadCollectors
	"envoy_access_log_service": {},
	"drain_duration":           {},
	"zipkin_address":           {reason: "Istio does not use this field; set tracing.zipkin.address", warn: true},
	"statsd_udp_address": {
		reason: "not supported; metrics are only exposed for Prometheus",
		warn:   true,
	},
	"envoy_metrics_service_address": {
		reason: "not supported; metrics are only exposed for Prometheus",
		warn:   true,
	},
	"envoy_metrics_service": {
		reason: "not supported; metrics are only exposed for Prometheus",
		warn:   true,
	},
	"custom_config_file": {
		reason: "gowaypoint does not use an Envoy bootstrap configuration",
		warn:   true,
	},
	"proxy_bootstrap_template_path": {
		reason: "gowaypoint does not use an Envoy bootstrap configuration",
		warn:   true,
	},
	"runtime_values": {reason: "Envoy runtime values are not supported", warn: true},
	"private_key_provider": {
		reason: "private key providers are not supported; keys are generated in the process without acceleration",
		warn:   true,
	},
	"file_flush_interval":    {reason: "access log lines are written immediately"},
	"file_flush_min_size_kb": {reason: "access log lines are written immediately"},
	"stats_compression":      {reason: "compression depends on the scraper's Accept-Encoding header"},
	"connection_settings":    {}, // applied by istiod and readMaxConnections
}

// These are the two older ways to set the downstream connection limit, from
// before ProxyConfig had connectionSettings. Istio passes the limit to Envoy's
// overload manager at startup.
const (
	// In proxyMetadata or the environment.
	maxConnectionsMetadataKey = "ISTIO_META_GLOBAL_DOWNSTREAM_MAX_CONNECTIONS"
	maxConnectionsRuntimeKey  = "overload.global_downstream_max_connections" // in runtimeValues
)

// readMaxConnections returns the downstream connection limit, or 0 if there is
// none. It checks the sources in the same order as Istio's agent.
func readMaxConnections(pc *meshv1.ProxyConfig, env envReader) int {
	if n := pc.GetConnectionSettings().GetGlobalDownstreamConnectionLimit().GetValue(); n > 0 {
		return int(n)
	}
	for _, source := range []struct{ field, value string }{
		{"ProxyConfig.proxyMetadata." + maxConnectionsMetadataKey, pc.GetProxyMetadata()[maxConnectionsMetadataKey]},
		{"env " + maxConnectionsMetadataKey, env.vars[maxConnectionsMetadataKey]},
		{"ProxyConfig.runtimeValues." + maxConnectionsRuntimeKey, pc.GetRuntimeValues()[maxConnectionsRuntimeKey]},
	} {
		if source.value == "" {
			continue
		}
		n, err := strconv.Atoi(source.value)
		if err == nil && n > 0 {
			return n
		}
		env.settingReports.add(true, source.field, source.value, "is not a valid number of connections and is ignored")
	}
	return 0
}

// reportUnsupportedProxyConfig reports the unsupported fields of pc that are
// set to a non-default value.
func reportUnsupportedProxyConfig(pc *meshv1.ProxyConfig, rep *settingReportList) {
	if _, has := pc.GetRuntimeValues()[maxConnectionsRuntimeKey]; has {
		pc = proto.CloneOf(pc)
		delete(pc.RuntimeValues, maxConnectionsRuntimeKey)
	}
	def := defaultProxyConfig().ProtoReflect()
	pc.ProtoReflect().Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		support, known := proxyConfigFieldSupport[string(fd.Name())]
		if (known && support.reason == "") || v.Equal(def.Get(fd)) {
			return true
		}
		if !known {
			support.reason = "unknown field"
			support.warn = true
		}
		rep.add(support.warn, "ProxyConfig."+fd.JSONName(), formatFieldValue(fd, v), support.reason)
		return true
	})
}

// formatFieldValue formats the value v of the ProxyConfig field fd as compact
// JSON. A string is returned without quotes.
func formatFieldValue(fd protoreflect.FieldDescriptor, v protoreflect.Value) string {
	one := (&meshv1.ProxyConfig{}).ProtoReflect()
	one.Set(fd, v)
	// Re-encode the value, because protojson deliberately varies its spacing
	// and reports are compared.
	var members map[string]any
	js, err := protojson.Marshal(one.Interface())
	if err != nil || json.Unmarshal(js, &members) != nil {
		return "(set)"
	}
	if text, ok := members[fd.JSONName()].(string); ok {
		return text
	}
	if js, err = json.Marshal(members[fd.JSONName()]); err != nil {
		return "(set)"
	}
	return string(js)
}
