package wasm

import (
	"errors"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
)

// A pluginMetric is a metric that a plugin has defined. It is a counter, a
// gauge or a histogram. For a histogram, counter holds the sum of the recorded
// values and sampleCount their number.
type pluginMetric struct {
	name        string
	counter     *metrics.Counter
	gauge       *metrics.Gauge
	sampleCount *metrics.Counter
}

// A metricRegistry holds the metrics that Wasm plugins have defined. The ID of
// a metric is its index in definedMetrics plus one. It is safe for concurrent
// use.
type metricRegistry struct {
	mu             sync.RWMutex
	definedMetrics []pluginMetric
	idsByName      map[string]uint32
	totalNameBytes int // includes entryOverheadBytes for each name
}

// maxMetricNameBytes limits the total size of metric names, because a plugin
// may derive them from client input.
const maxMetricNameBytes = 1 << 20

func (r *metricRegistry) findByID(i uint64) (m pluginMetric, ok bool) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if i == 0 || i > uint64(len(r.definedMetrics)) {
		return m, false
	}
	return r.definedMetrics[i-1], true
}

// defineMetric implements proxy_define_metric. As in Envoy, the metric is named
// wasmcustom.NAME.
func defineMetric(in *moduleInstance, a []uint64) abiStatus {
	text := in.readBytes(a[1], a[2])
	name := "wasmcustom." + string(text)
	stats := in.plugin.host.Stats
	r := &in.plugin.host.customMetrics
	m := pluginMetric{name: name}
	r.mu.Lock()
	defer r.mu.Unlock()
	if id := r.idsByName[name]; id != 0 {
		return in.writeUint32(a[3], id)
	}
	r.totalNameBytes += len(name) + entryOverheadBytes
	if r.totalNameBytes > maxMetricNameBytes {
		r.totalNameBytes -= len(name) + entryOverheadBytes
		in.plugin.reportError(errors.New("total size of plugin metric names exceeds 1 MiB"))
		return statusInternalFailure
	}
	switch a[0] {
	case 0:
		m.counter = stats.EnvoyCounter(name)
	case 1:
		m.gauge = stats.Gauge(strings.NewReplacer("{", "_", "}", "_").Replace(name))
	case 2:
		m.counter = stats.EnvoyCounter(name + "_sum")
		m.sampleCount = stats.EnvoyCounter(name + "_count")
	default:
		return statusBadArgument
	}
	r.definedMetrics = append(r.definedMetrics, m)
	if r.idsByName == nil {
		r.idsByName = map[string]uint32{}
	}
	r.idsByName[name] = uint32(len(r.definedMetrics)) // bounded by maxMetricNameBytes
	return in.writeUint32(a[3], r.idsByName[name])
}

func incrementMetric(in *moduleInstance, a []uint64) abiStatus {
	m, ok := in.plugin.host.customMetrics.findByID(a[0])
	by := int64(a[1]) // an i64 argument
	switch {
	case !ok:
		return statusNotFound
	case m.gauge != nil:
		m.gauge.Add(by)
	case m.sampleCount != nil || by <= 0:
		return statusBadArgument
	default:
		m.counter.Add(uint64(by))
	}
	return statusOK
}

func recordMetric(in *moduleInstance, a []uint64) abiStatus {
	m, ok := in.plugin.host.customMetrics.findByID(a[0])
	switch {
	case !ok:
		return statusNotFound
	case m.gauge != nil:
		m.gauge.Set(a[1])
		return statusOK
	case m.sampleCount != nil:
		m.sampleCount.Inc()
	}
	m.counter.Add(a[1])
	return statusOK
}

func getMetric(in *moduleInstance, a []uint64) abiStatus {
	m, ok := in.plugin.host.customMetrics.findByID(a[0])
	switch {
	case !ok:
		return statusNotFound
	case m.gauge != nil:
		return in.writeUint64(a[1], m.gauge.Value())
	case m.sampleCount != nil:
		return statusBadArgument
	}
	return in.writeUint64(a[1], m.counter.Value())
}
