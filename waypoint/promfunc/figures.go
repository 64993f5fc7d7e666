// Package figures has tables of metrics whose values are asked for when somebody scrapes them.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package promfunc

import (
	"github.com/prometheus/client_golang/prometheus"
)

// Figure is one metric.
type Figure struct {
	Name, Help string
	Labels     []string
	Type       prometheus.ValueType
	// Values shows each value, with those of the labels; none, if there is nothing to show at the moment.
	Values func(show Show)
}

// Show takes a value.
type Show func(value float64, labels ...string)

type number interface {
	~int | ~int64 | ~uint64 | ~float64
}

// Counter is a figure that only grows.
func Counter[N number](name string, value func() N, help string) Figure {
	return Figure{Name: name, Help: help, Type: prometheus.CounterValue, Values: func(show Show) { show(float64(value())) }}
}

// Gauge is a figure that has a value at any time.
func Gauge[N number](name string, value func() N, help string) Figure {
	return Figure{Name: name, Help: help, Type: prometheus.GaugeValue, Values: func(show Show) { show(float64(value())) }}
}

// Truth is 1 for what is true.
func Truth(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// Table implements [prometheus.Collector].
type Table struct {
	figures []Figure
	descs   []*prometheus.Desc
}

// NewTable returns a table whose metrics have names with a prefix.
func NewTable(prefix string, figures []Figure) *Table {
	t := &Table{figures: figures}
	for _, f := range figures {
		t.descs = append(t.descs, prometheus.NewDesc(prefix+f.Name, f.Help, f.Labels, nil))
	}
	return t
}

// Describe implements prometheus.Collector.
func (t *Table) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range t.descs {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (t *Table) Collect(ch chan<- prometheus.Metric) {
	for i, f := range t.figures {
		f.Values(func(value float64, labels ...string) {
			ch <- prometheus.MustNewConstMetric(t.descs[i], f.Type, value, labels...)
		})
	}
}
