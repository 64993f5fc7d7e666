package tracing

import (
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

// otelResource is what we are: service.name, the SDK, and what the detectors find, later ones over earlier ones.
func buildOTelResource(c *tracev3.OpenTelemetryConfig, o *Options) (*resourcepb.Resource, error) {
	attributes := map[string]string{}
	if boolDefaultTrue(c.GetSetTelemetrySdkResourceAttributes()) {
		attributes["telemetry.sdk.name"], attributes["telemetry.sdk.language"], attributes["telemetry.sdk.version"] = "opentelemetry", "go", otel.Version()
	}
	if boolDefaultTrue(c.GetSetServiceNameResourceAttribute()) {
		attributes["service.name"] = firstNonEmpty(c.GetServiceName(), "unknown_service:envoy") // Envoy's default
	}
	for _, d := range c.GetResourceDetectors() {
		detect := lookupResourceDetector(d)
		if detect == nil {
			continue // reportOTel has said so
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
			Key: toValidUTF8(name), Value: toOTLPValue(spanTag{value: attributes[name]}),
		})
	}
	return r, nil
}

// detector finds one of Envoy's resource detectors by the type of its configuration, or, where that is left out, by its name. nil:
// there is none.
func lookupResourceDetector(
	c *corev3.TypedExtensionConfig,
) func(*corev3.TypedExtensionConfig, *Options) ([][2]string, error) {
	name := strings.TrimPrefix(c.GetName(), "envoy.tracers.opentelemetry.resource_detectors.")
	is := func(m proto.Message, short string) bool {
		return c.GetTypedConfig().MessageIs(m) || c.GetTypedConfig() == nil && name == short
	}
	switch {
	case is((*detectorsv3.EnvironmentResourceDetectorConfig)(nil), "environment"):
		return detectEnvironment
	case is((*detectorsv3.DynatraceResourceDetectorConfig)(nil), "dynatrace"):
		return detectDynatrace
	case is((*detectorsv3.StaticConfigResourceDetectorConfig)(nil), "static_config"):
		return detectStatic
	}
	return nil
}

// detectEnvironment reads OTEL_RESOURCE_ATTRIBUTES.
func detectEnvironment(_ *corev3.TypedExtensionConfig, o *Options) ([][2]string, error) {
	if o.Format.Env == nil {
		return nil, nil
	}
	list, _ := o.Format.Env("OTEL_RESOURCE_ATTRIBUTES")
	return parseKeyValuePairs(list, ","), nil
}

// dynatraceFiles are there where Dynatrace's agent or operator is. What the first contains is another file's name.
var dynatraceFiles = [...]string{
	"dt_metadata_e617c525669e072eebe3d0f08212e8f2.properties",
	"/var/lib/dynatrace/enrichment/dt_metadata.properties",
	"/var/lib/dynatrace/enrichment/dt_host_metadata.properties",
}

// detectDynatrace reads the files. Which of them there are depends on how Dynatrace was installed: a missing one is no error.
func detectDynatrace(_ *corev3.TypedExtensionConfig, o *Options) (found [][2]string, _ error) {
	read := o.ReadFile
	if read == nil {
		read = os.ReadFile
	}
	for i, name := range dynatraceFiles {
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

// detectStatic takes what the configuration says.
func detectStatic(c *corev3.TypedExtensionConfig, _ *Options) (found [][2]string, _ error) {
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

// pairs reads a list of name=value. As in Envoy, one that is not of that form is left out, be it for a second "=".
func parseKeyValuePairs(list, separator string) (all [][2]string) {
	for pair := range strings.SplitSeq(list, separator) {
		k, v, ok := strings.Cut(pair, "=")
		if k, v = strings.TrimSpace(k), strings.TrimSpace(v); ok && k != "" && v != "" && !strings.Contains(v, "=") {
			all = append(all, [2]string{k, v})
		}
	}
	return all
}
