package testmesh

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// telemetryTemplate holds the configuration that istiod adds for
// "accessLogFile: /dev/stdout" with the default format, and for a Zipkin
// provider that samples all requests. It contains the access loggers for each
// location, and the tracer with its cluster.
//
//go:embed testdata/telemetry.json
var telemetryTemplate string

// ZipkinCollectorPort is the port of the Zipkin collector.
const ZipkinCollectorPort = 9411

// TelemetryOptions describes the settings of the mesh's Telemetry resources and
// MeshConfig. The zero value enables only metrics.
type TelemetryOptions struct {
	// EnableAccessLog makes the proxy write a line for each request to standard
	// output, in Istio's default format.
	EnableAccessLog bool
	// ZipkinCollectorAddr is the address of a Zipkin collector that receives
	// spans as JSON on ZipkinCollectorPort. If it is the zero Addr, no tracer
	// is configured.
	ZipkinCollectorAddr netip.Addr
	// SamplePercent is the percentage of requests that are traced. Zero means
	// all requests.
	SamplePercent float64
	// DisableMetrics removes the istio.stats filters.
	DisableMetrics bool
}

// EffectiveSamplePercent returns the percentage of requests that are traced if
// a collector is configured.
func (t TelemetryOptions) EffectiveSamplePercent() float64 {
	if t.SamplePercent == 0 {
		return 100
	}
	return t.SamplePercent
}

// applyToResources adds the access log, tracing and metrics settings of t to
// the xDS resources r, as istiod would. The resources must have the default
// telemetry settings.
func (t TelemetryOptions) applyToResources(r *XDSResources) error {
	var parts struct {
		AccessLog struct{ Request, Listener, Terminate, Originate []any } `json:"access_log"`
		Tracing   struct{ Provider, Cluster, Endpoints jsonObject }       `json:"tracing"`
	}
	text := strings.ReplaceAll(telemetryTemplate, "@COLLECTOR@", t.ZipkinCollectorAddr.String())
	if err := json.Unmarshal([]byte(text), &parts); err != nil {
		return fmt.Errorf("testdata/telemetry.json: %w", err)
	}
	if t.EnableAccessLog {
		for _, l := range r.Listeners {
			l["access_log"] = parts.AccessLog.Listener
		}
		r.ForEachJSONObject(func(o jsonObject) {
			prefix, _ := o["stat_prefix"].(string)
			switch {
			case prefix == "connect_terminate":
				o["access_log"] = parts.AccessLog.Terminate
			case prefix == "connect_originate":
				o["access_log"] = parts.AccessLog.Originate
			case strings.HasPrefix(prefix, "inbound"):
				o["access_log"] = parts.AccessLog.Request
			}
		})
	}
	if t.DisableMetrics {
		r.ForEachJSONObject(func(o jsonObject) {
			for _, key := range []string{"filters", "http_filters"} {
				if list, ok := o[key].([]any); ok {
					o[key] = slices.DeleteFunc(list, func(f any) bool {
						return f.(jsonObject)["name"] == "istio.stats"
					})
				}
			}
		})
	}
	if t.ZipkinCollectorAddr.IsValid() {
		r.ForEachJSONObject(func(o jsonObject) {
			if tracing, ok := o["tracing"].(jsonObject); ok {
				tracing["provider"] = parts.Tracing.Provider
				tracing["random_sampling"] = jsonObject{"value": t.EffectiveSamplePercent()}
			}
		})
		r.Clusters = append(r.Clusters, parts.Tracing.Cluster)
		r.Endpoints = append(r.Endpoints, parts.Tracing.Endpoints)
	}
	return nil
}
