package metrics

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Cardinality describes how many label sets Istio's metrics have and which
// labels contribute the most values.
type Cardinality struct {
	// LabelSets is the current number of label sets, and Max is the limit. One
	// label set covers all metrics for one kind of traffic (HTTP, gRPC messages
	// or TCP).
	LabelSets int `json:"label_sets"`
	Max       int `json:"max"`
	// Refused counts the label sets that exceeded the limit. Their requests
	// were counted in the overflow series.
	Refused uint64 `json:"refused"`
	// Idle is how long an unused label set is kept. IdleWhenMany applies
	// instead while the number of label sets exceeds half of Max.
	Idle         time.Duration `json:"idle_ns"`
	IdleWhenMany time.Duration `json:"idle_when_many_ns"`
	// Labels lists the labels by their number of distinct values, in descending
	// order.
	Labels []LabelValues `json:"labels"`
}

// LabelValues is the number of distinct values of one label.
type LabelValues struct {
	Name   string `json:"name"`
	Values int    `json:"values"`
}

// Cardinality computes the current cardinality of Istio's metrics. With
// thousands of label sets this takes a few milliseconds, during which requests
// continue to be served.
func (m *Mesh) Cardinality() Cardinality {
	m.mu.Lock()
	c := Cardinality{
		LabelSets:    len(m.seriesByLabels),
		Max:          m.opts.MaxSeries,
		Refused:      m.seriesOverflowCount.Load(),
		Idle:         m.opts.Idle,
		IdleWhenMany: min(m.opts.Idle, highCardinalityIdleTimeout),
	}
	var texts []string
	for id := range m.seriesByLabels {
		for i, text := range id.labelTextPerMetric[:len(metricsByTrafficType[id.kind])] {
			if text != droppedMetricMarker && (i == 0 || text != id.labelTextPerMetric[i-1]) {
				texts = append(texts, text)
			}
		}
	}
	m.mu.Unlock()
	values := map[string]map[string]struct{}{}
	for _, text := range texts {
		forEachLabel(text, func(name, value string) {
			if values[name] == nil {
				values[name] = map[string]struct{}{}
			}
			values[name][value] = struct{}{}
		})
	}
	for name, set := range values {
		c.Labels = append(c.Labels, LabelValues{name, len(set)})
	}
	slices.SortFunc(c.Labels, func(a, b LabelValues) int {
		return cmp.Or(cmp.Compare(b.Values, a.Values), strings.Compare(a.Name, b.Name))
	})
	return c
}

// forEachLabel calls f for each label in text, which must be the output of
// renderLabels. The values passed to f are still escaped.
func forEachLabel(text string, f func(name, value string)) {
	for text != "" {
		name, rest, ok := strings.Cut(text, `="`)
		if !ok {
			return
		}
		end := 0
		for end < len(rest) && rest[end] != '"' {
			if rest[end] == '\\' {
				end++
			}
			end++
		}
		end = min(end, len(rest))
		f(name, rest[:end])
		text = strings.TrimPrefix(strings.TrimPrefix(rest[end:], `"`), ",")
	}
}
