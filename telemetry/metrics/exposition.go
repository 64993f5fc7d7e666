package metrics

import (
	"bufio"
	"cmp"
	"io"
	"slices"
	"strconv"
)

// buildInfoMetric is the name of Istio's gauge that reports the version.
const buildInfoMetric = "istio_build"

// WritePrometheus writes Istio's metrics to w in the Prometheus text format. As
// in Envoy's output, each family has a "# TYPE" line but no "# HELP" line.
// Series are sorted by their labels.
func (m *Mesh) WritePrometheus(w io.Writer) error { return m.writeIstioMetrics(w, false) }

// writeIstioMetrics removes expired series and writes Istio's metrics to w in
// the Prometheus text format. If exemplars is true, the output includes
// exemplars and must be converted to OpenMetrics.
func (m *Mesh) writeIstioMetrics(w io.Writer, exemplars bool) error {
	m.sweepIdleSeries(m.opts.Now())
	var families [numStandardMetrics][]*metricValue
	m.mu.Lock()
	for id, c := range m.values {
		families[id.metricIndex] = append(families[id.metricIndex], c)
	}
	count := len(m.seriesByLabels)
	m.mu.Unlock()

	// Write in 64 KiB chunks, because a scrape can be many megabytes.
	b := bufio.NewWriterSize(w, 64<<10)
	for metric, family := range families {
		if _, err := b.Write(nil); err != nil {
			// The scraper has disconnected. Stop early, because the rest may be
			// hundreds of megabytes.
			return err
		}
		writeMetricFamily(&promWriter{w: b, withExemplars: exemplars}, metric, family)
	}
	e := &promWriter{w: b}
	m.customMetricSeries.writePrometheus(e, m.opts.Now())
	e.writeStrings("# TYPE ", buildInfoMetric, " gauge\n", buildInfoMetric, "{",
		renderLabels([]labelPair{{"component", "proxy"}, {"tag", m.opts.Version}}), "} 1\n")
	e.writeStrings("# TYPE waypoint_telemetry_series gauge\nwaypoint_telemetry_series ")
	e.writeValueLine(uint64(count))
	e.writeStrings("# TYPE waypoint_telemetry_series_overflow_total counter\nwaypoint_telemetry_series_overflow_total ")
	e.writeValueLine(m.seriesOverflowCount.Load())
	return b.Flush() // also returns the first write error
}

func writeMetricFamily(w *promWriter, metric int, family []*metricValue) {
	if len(family) == 0 {
		return
	}
	slices.SortFunc(family, func(x, y *metricValue) int {
		return cmp.Compare(x.metricAndLabels.renderedLabels, y.metricAndLabels.renderedLabels)
	})
	name := metricNames[metric]
	if !isHistogram(metric) {
		w.writeStrings("# TYPE ", name, " counter\n")
		for _, c := range family {
			w.writeStrings(name, "{", c.metricAndLabels.renderedLabels, "} ")
			w.writeValueLine(c.sum.Load())
		}
		return
	}
	w.writeStrings("# TYPE ", name, " histogram\n")
	for _, c := range family {
		var list *bucketExemplars
		if w.withExemplars {
			list = c.exemplars.Load()
		}
		w.writeHistogram(name, c.metricAndLabels.renderedLabels, &c.histogram, list)
	}
}

// A promWriter writes the Prometheus text format without allocating for each
// line. Write errors are retained by the bufio.Writer and returned by its Flush
// method.
type promWriter struct {
	w       *bufio.Writer
	scratch [32]byte
	// withExemplars enables writing exemplars after the buckets of duration
	// histograms.
	withExemplars bool
}

func (w *promWriter) writeStrings(parts ...string) {
	for _, p := range parts {
		_, _ = w.w.WriteString(p) // Flush returns the error
	}
}

// writeValueLine writes a sample's value followed by a newline.
func (w *promWriter) writeValueLine(v uint64) {
	_, _ = w.w.Write(strconv.AppendUint(w.scratch[:0], v, 10))
	_ = w.w.WriteByte('\n')
}

// writeHistogram writes the cumulative buckets, the sum and the count of h. If
// list is non-nil, each bucket is followed by its exemplar.
func (w *promWriter) writeHistogram(name, labels string, h *histogram, list *bucketExemplars) {
	var cumulative uint64
	for i := range len(h.bucketBounds) + 1 {
		cumulative += h.bucketCounts[i].Load()
		le := "+Inf"
		if i < len(h.bucketBounds) {
			le = string(strconv.AppendFloat(w.scratch[:0], h.bucketBounds[i], 'f', -1, 64))
		}
		comma := ","
		if labels == "" {
			comma = ""
		}
		w.writeStrings(name, "_bucket{", labels, comma, `le="`, le, `"} `)
		_, _ = w.w.Write(strconv.AppendUint(w.scratch[:0], cumulative, 10))
		w.writeExemplar(i, list)
		_ = w.w.WriteByte('\n')
	}
	w.writeStrings(name, "_sum{", labels, "} ")
	w.writeValueLine(h.sum.Load())
	w.writeStrings(name, "_count{", labels, "} ")
	w.writeValueLine(cumulative)
}
