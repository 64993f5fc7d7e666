// Package promfunc provides a Prometheus collector whose metric values are
// computed by callbacks at scrape time.
package promfunc

import (
	"github.com/prometheus/client_golang/prometheus"
)

// A Metric describes one Prometheus metric and the callback that produces its
// values.
type Metric struct {
	Name, Help string
	Labels     []string
	Type       prometheus.ValueType
	// Collect calls emit once for each current sample of the metric. It need
	// not call emit at all if the metric currently has no value.
	Collect func(emit EmitFunc)
}

// An EmitFunc receives one sample, with its label values in the order of
// [Metric.Labels].
type EmitFunc func(value float64, labels ...string)

type metricValue interface {
	~int | ~int64 | ~uint64 | ~float64
}

// Counter returns a Prometheus counter without labels. The callback provides
// its current value.
func Counter[N metricValue](name string, value func() N, help string) Metric {
	return Metric{
		Name: name, Help: help, Type: prometheus.CounterValue, Collect: func(emit EmitFunc) { emit(float64(value())) },
	}
}

// Gauge returns a Prometheus gauge without labels. The callback provides its
// current value.
func Gauge[N metricValue](name string, value func() N, help string) Metric {
	return Metric{
		Name: name, Help: help, Type: prometheus.GaugeValue, Collect: func(emit EmitFunc) { emit(float64(value())) },
	}
}

// BoolValue returns 1 if b is true, and 0 otherwise.
func BoolValue(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// A Collector is a [prometheus.Collector] for a fixed list of metrics.
type Collector struct {
	metrics []Metric
	descs   []*prometheus.Desc
}

// NewCollector returns a Collector for metrics that prepends prefix to each
// metric name.
func NewCollector(prefix string, metrics []Metric) *Collector {
	t := &Collector{metrics: metrics}
	for _, f := range metrics {
		t.descs = append(t.descs, prometheus.NewDesc(prefix+f.Name, f.Help, f.Labels, nil))
	}
	return t
}

// Describe implements prometheus.Collector.
func (t *Collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range t.descs {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (t *Collector) Collect(ch chan<- prometheus.Metric) {
	for i, f := range t.metrics {
		f.Collect(func(value float64, labels ...string) {
			ch <- prometheus.MustNewConstMetric(t.descs[i], f.Type, value, labels...)
		})
	}
}
