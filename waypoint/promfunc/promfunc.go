// Package figures has tables of metrics whose values are asked for when somebody scrapes them.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package promfunc

import (
	"github.com/prometheus/client_golang/prometheus"
)

// Figure is one metric.
type Metric struct {
	Name, Help string
	Labels     []string
	Type       prometheus.ValueType
	// Values shows each value, with those of the labels; none, if there is nothing to show at the moment.
	Collect func(emit EmitFunc)
}

// Show takes a value.
type EmitFunc func(value float64, labels ...string)

type number interface {
	~int | ~int64 | ~uint64 | ~float64
}

// Counter is a figure that only grows.
func Counter[N number](name string, value func() N, help string) Metric {
	return Metric{
		Name: name, Help: help, Type: prometheus.CounterValue, Collect: func(emit EmitFunc) { emit(float64(value())) },
	}
}

// Gauge is a figure that has a value at any time.
func Gauge[N number](name string, value func() N, help string) Metric {
	return Metric{
		Name: name, Help: help, Type: prometheus.GaugeValue, Collect: func(emit EmitFunc) { emit(float64(value())) },
	}
}

// Truth is 1 for what is true.
func BoolValue(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// Table implements [prometheus.Collector].
type Collector struct {
	metrics []Metric
	descs   []*prometheus.Desc
}

// NewTable returns a table whose metrics have names with a prefix.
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
