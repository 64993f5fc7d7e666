package testmesh

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// telemetry is what istiod adds for accessLogFile: /dev/stdout in the default format, and for a Zipkin provider with all requests
// sampled: the loggers of each place, and the tracer with its cluster.
//
//go:embed testdata/telemetry.json
var telemetryTemplate string

// CollectorPort is the port of the Zipkin collector.
const CollectorPort = 9411

// Telemetry is what the mesh's Telemetry resources and MeshConfig ask for beside the metrics.
type Telemetry struct {
	// AccessLog writes a line for each request to standard output, in Istio's default format.
	AccessLog bool
	// Collector gets a span of each request, in Zipkin's JSON on CollectorPort; not valid: there is no tracer.
	Collector netip.Addr
	// Sampled is the percentage of requests that have a span; 0: all of them.
	SamplePercent float64
	// Silent takes the metrics away.
	DisableMetrics bool
}

// Percent is the percentage of requests that have a span, if there is a collector.
func (t Telemetry) EffectiveSamplePercent() float64 {
	if t.SamplePercent == 0 {
		return 100
	}
	return t.SamplePercent
}

// add changes resources without telemetry into what istiod sends with it.
func (t Telemetry) apply(r *Resources) error {
	var parts struct {
		AccessLog struct{ Request, Listener, Terminate, Originate []any } `json:"access_log"`
		Tracing   struct{ Provider, Cluster, Endpoints jsonObject }       `json:"tracing"`
	}
	text := strings.ReplaceAll(telemetryTemplate, "@COLLECTOR@", t.Collector.String())
	if err := json.Unmarshal([]byte(text), &parts); err != nil {
		return fmt.Errorf("testdata/telemetry.json: %w", err)
	}
	if t.AccessLog {
		for _, l := range r.Listeners {
			l["access_log"] = parts.AccessLog.Listener
		}
		r.EachObject(func(o jsonObject) {
			switch prefix, _ := o["stat_prefix"].(string); {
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
		r.EachObject(func(o jsonObject) {
			for _, key := range []string{"filters", "http_filters"} {
				if list, ok := o[key].([]any); ok {
					o[key] = slices.DeleteFunc(list, func(f any) bool {
						return f.(jsonObject)["name"] == "istio.stats"
					})
				}
			}
		})
	}
	if t.Collector.IsValid() {
		r.EachObject(func(o jsonObject) {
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
