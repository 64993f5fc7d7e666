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
		Name:    name,
		Help:    help,
		Type:    prometheus.CounterValue,
		Collect: func(emit EmitFunc) { emit(float64(value())) },
	}
}

// Gauge returns a Prometheus gauge without labels. The callback provides its
// current value.
func Gauge[N metricValue](name string, value func() N, help string) Metric {
	return Metric{
		Name:    name,
		Help:    help,
		Type:    prometheus.GaugeValue,
		Collect: func(emit EmitFunc) { emit(float64(value())) },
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
	c := &Collector{metrics: metrics}
	for _, f := range metrics {
		c.descs = append(c.descs, prometheus.NewDesc(prefix+f.Name, f.Help, f.Labels, nil))
	}
	return c
}

// Describe implements prometheus.Collector.
func (c *Collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range c.descs {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c *Collector) Collect(ch chan<- prometheus.Metric) {
	for i, f := range c.metrics {
		f.Collect(func(value float64, labels ...string) {
			ch <- prometheus.MustNewConstMetric(c.descs[i], f.Type, value, labels...)
		})
	}
}
