package metrics

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Cardinality says how many label sets Istio's metrics have, and which labels make them many.
type Cardinality struct {
	// LabelSets exist; at most Max do. One stands for all metrics of a kind of traffic (HTTP, gRPC messages, TCP).
	LabelSets int `json:"label_sets"`
	Max       int `json:"max"`
	// Refused label sets found no room; their requests were counted together.
	Refused uint64 `json:"refused"`
	// Idle is how long one stays without use, IdleWhenMany how long when there are more than half of Max.
	Idle         time.Duration `json:"idle_ns"`
	IdleWhenMany time.Duration `json:"idle_when_many_ns"`
	// Labels by the number of their values, the largest first.
	Labels []LabelValues `json:"labels"`
}

// LabelValues is how many values a label has.
type LabelValues struct {
	Name   string `json:"name"`
	Values int    `json:"values"`
}

// Cardinality counts. It takes some milliseconds when there are thousands of label sets; requests meanwhile go on.
func (m *Mesh) Cardinality() Cardinality {
	m.mu.Lock()
	c := Cardinality{
		LabelSets: len(m.byLabels), Max: m.opts.MaxSeries, Refused: m.overflowCount.Load(), Idle: m.opts.Idle,
		IdleWhenMany: min(m.opts.Idle, shortIdleTimeout),
	}
	var texts []string
	for id := range m.byLabels {
		for i, text := range id.labels[:len(metricsByKind[id.kind])] {
			if text != droppedLabels && (i == 0 || text != id.labels[i-1]) {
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

// eachLabel takes apart what renderLabels wrote. Values stay escaped.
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
