package tracing

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	detectorsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/tracers/opentelemetry/resource_detectors/v3"
	"go.opentelemetry.io/otel"
	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	resourcepb "go.opentelemetry.io/proto/otlp/resource/v1"
	"google.golang.org/protobuf/proto"
)

// buildOTelResource returns the OpenTelemetry resource that identifies this
// proxy. It contains service.name, the SDK attributes, and the attributes found
// by the configured resource detectors. Later attributes override earlier ones
// with the same name.
func buildOTelResource(c *tracev3.OpenTelemetryConfig, o *Options) (*resourcepb.Resource, error) {
	attributes := map[string]string{}
	if isTrueOrUnset(c.GetSetTelemetrySdkResourceAttributes()) {
		attributes["telemetry.sdk.name"] = "opentelemetry"
		attributes["telemetry.sdk.language"] = "go"
		attributes["telemetry.sdk.version"] = otel.Version()
	}
	if isTrueOrUnset(c.GetSetServiceNameResourceAttribute()) {
		// Envoy's default.
		attributes["service.name"] = cmp.Or(c.GetServiceName(), "unknown_service:envoy")
	}
	for _, d := range c.GetResourceDetectors() {
		detect := lookupResourceDetector(d)
		if detect == nil {
			continue // reported by reportUnsupportedOTel
		}
		found, err := detect(d, o)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", d.GetName(), err)
		}
		for _, kv := range found {
			attributes[kv[0]] = kv[1]
		}
	}
	r := &resourcepb.Resource{}
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		r.Attributes = append(r.Attributes, &commonpb.KeyValue{
			Key:   toValidUTF8(name),
			Value: toOTLPAttributeValue(spanTag{value: attributes[name]}),
		})
	}
	return r, nil
}

// lookupResourceDetector returns the implementation of the Envoy resource
// detector c. It selects by the type of c's configuration, or by c's name if
// there is no configuration. It returns nil if the detector is not supported.
func lookupResourceDetector(
	c *corev3.TypedExtensionConfig,
) func(*corev3.TypedExtensionConfig, *Options) ([][2]string, error) {
	name := strings.TrimPrefix(c.GetName(), "envoy.tracers.opentelemetry.resource_detectors.")
	is := func(m proto.Message, short string) bool {
		return c.GetTypedConfig().MessageIs(m) || (c.GetTypedConfig() == nil && name == short)
	}
	switch {
	case is((*detectorsv3.EnvironmentResourceDetectorConfig)(nil), "environment"):
		return detectEnvAttributes
	case is((*detectorsv3.DynatraceResourceDetectorConfig)(nil), "dynatrace"):
		return detectDynatraceAttributes
	case is((*detectorsv3.StaticConfigResourceDetectorConfig)(nil), "static_config"):
		return detectStaticAttributes
	}
	return nil
}

// detectEnvAttributes returns the resource attributes in the environment
// variable OTEL_RESOURCE_ATTRIBUTES.
func detectEnvAttributes(_ *corev3.TypedExtensionConfig, o *Options) ([][2]string, error) {
	if o.Format.Env == nil {
		return nil, nil
	}
	list, _ := o.Format.Env("OTEL_RESOURCE_ATTRIBUTES")
	return parseKeyValuePairs(list, ","), nil
}

// dynatraceMetadataFiles lists the files in which the Dynatrace agent or
// operator provides resource attributes. The first file is indirect: it
// contains only the name of the file that holds the attributes.
var dynatraceMetadataFiles = [...]string{
	"dt_metadata_e617c525669e072eebe3d0f08212e8f2.properties",
	"/var/lib/dynatrace/enrichment/dt_metadata.properties",
	"/var/lib/dynatrace/enrichment/dt_host_metadata.properties",
}

// detectDynatraceAttributes returns the resource attributes in
// dynatraceMetadataFiles. A missing file is not an error, because the set of
// files depends on how Dynatrace was installed.
func detectDynatraceAttributes(_ *corev3.TypedExtensionConfig, o *Options) (found [][2]string, _ error) {
	read := o.ReadFile
	if read == nil {
		read = os.ReadFile
	}
	for i, name := range dynatraceMetadataFiles {
		text, err := read(name)
		if err == nil && i == 0 {
			text, err = read(strings.TrimSpace(string(text)))
		}
		if err == nil {
			found = append(found, parseKeyValuePairs(string(text), "\n")...)
		}
	}
	return found, nil
}

// detectStaticAttributes returns the resource attributes that are listed in the
// detector's configuration.
func detectStaticAttributes(c *corev3.TypedExtensionConfig, _ *Options) (found [][2]string, _ error) {
	m := &detectorsv3.StaticConfigResourceDetectorConfig{}
	if c.GetTypedConfig() != nil {
		if err := c.GetTypedConfig().UnmarshalTo(m); err != nil {
			return nil, err
		}
	}
	for k, v := range m.GetAttributes() {
		found = append(found, [2]string{k, v})
	}
	return found, nil
}

// parseKeyValuePairs parses a list of name=value pairs that are delimited by
// separator. As in Envoy, it skips malformed pairs, including those with a
// second "=".
func parseKeyValuePairs(list, separator string) (all [][2]string) {
	for pair := range strings.SplitSeq(list, separator) {
		k, v, ok := strings.Cut(pair, "=")
		k = strings.TrimSpace(k)
		v = strings.TrimSpace(v)
		if ok && k != "" && v != "" && !strings.Contains(v, "=") {
			all = append(all, [2]string{k, v})
		}
	}
	return all
}
