package metrics

import (
	"bufio"
	"cmp"
	"io"
	"slices"
	"strconv"
)

// buildInfo is Istio's gauge that tells the version.
const buildInfoMetric = "istio_build"

// WritePrometheus writes the standard metrics in the text format: families with "# TYPE" and, as from Envoy, no "# HELP".
// Series appear in the order of their labels.
func (m *Mesh) WritePrometheus(w io.Writer) error { return m.write(w, false) }

// write writes the text format; with exemplars it is to become OpenMetrics.
func (m *Mesh) write(w io.Writer, exemplars bool) error {
	m.sweep(m.opts.Now())
	var families [numMetrics][]*metricCell
	m.mu.Lock()
	for id, c := range m.cells {
		families[id.metric] = append(families[id.metric], c)
	}
	count := len(m.byLabels)
	m.mu.Unlock()

	b := bufio.NewWriterSize(w, 64<<10) // one write per 64 KiB: a scrape may be many megabytes
	for metric, family := range families {
		if _, err := b.Write(nil); err != nil {
			return err // whoever scrapes has gone: the rest may be hundreds of megabytes
		}
		writeFamily(&promWriter{w: b, withExemplars: exemplars}, metric, family)
	}
	e := &promWriter{w: b}
	m.custom.write(e, m.opts.Now())
	e.writeStrings("# TYPE ", buildInfoMetric, " gauge\n", buildInfoMetric, "{",
		renderLabels([]labelPair{{"component", "proxy"}, {"tag", m.opts.Version}}), "} 1\n")
	e.writeStrings("# TYPE waypoint_telemetry_series gauge\nwaypoint_telemetry_series ")
	e.writeValueLine(uint64(count))
	e.writeStrings("# TYPE waypoint_telemetry_series_overflow_total counter\nwaypoint_telemetry_series_overflow_total ")
	e.writeValueLine(m.overflowCount.Load())
	return b.Flush() // a bufio.Writer keeps the first error until here
}

func writeFamily(e *promWriter, metric int, family []*metricCell) {
	if len(family) == 0 {
		return
	}
	slices.SortFunc(family, func(x, y *metricCell) int { return cmp.Compare(x.id.labels, y.id.labels) })
	name := metricNames[metric]
	if !isHistogram(metric) {
		e.writeStrings("# TYPE ", name, " counter\n")
		for _, c := range family {
			e.writeStrings(name, "{", c.id.labels, "} ")
			e.writeValueLine(c.sum.Load())
		}
		return
	}
	e.writeStrings("# TYPE ", name, " histogram\n")
	for _, c := range family {
		var list *bucketExemplars
		if e.withExemplars {
			list = c.exemplars.Load()
		}
		e.writeHistogram(name, c.id.labels, &c.histogram, list)
	}
}

// emitter writes without allocating per line. Errors stay in the bufio.Writer.
type promWriter struct {
	w       *bufio.Writer
	scratch [32]byte
	// exemplars are written behind the buckets of durations.
	withExemplars bool
}

func (e *promWriter) writeStrings(parts ...string) {
	for _, p := range parts {
		_, _ = e.w.WriteString(p) // the error is kept for Flush
	}
}

// line writes a value and ends the line.
func (e *promWriter) writeValueLine(v uint64) {
	_, _ = e.w.Write(strconv.AppendUint(e.scratch[:0], v, 10))
	_ = e.w.WriteByte('\n')
}

// buckets writes a histogram, and behind its buckets the exemplars.
func (e *promWriter) writeHistogram(name, labels string, h *histogram, list *bucketExemplars) {
	var cumulative uint64
	for i := range len(h.bounds) + 1 {
		cumulative += h.counts[i].Load()
		le := "+Inf"
		if i < len(h.bounds) {
			le = string(strconv.AppendFloat(e.scratch[:0], h.bounds[i], 'f', -1, 64))
		}
		comma := ","
		if labels == "" {
			comma = ""
		}
		e.writeStrings(name, "_bucket{", labels, comma, `le="`, le, `"} `)
		_, _ = e.w.Write(strconv.AppendUint(e.scratch[:0], cumulative, 10))
		e.writeExemplar(i, list)
		_ = e.w.WriteByte('\n')
	}
	e.writeStrings(name, "_sum{", labels, "} ")
	e.writeValueLine(h.sum.Load())
	e.writeStrings(name, "_count{", labels, "} ")
	e.writeValueLine(cumulative)
}
