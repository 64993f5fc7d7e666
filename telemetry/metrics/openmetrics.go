package metrics

import (
	"bytes"
	"io"
	"net/http"

	"github.com/prometheus/common/expfmt"
)

// openMetricsContentType is the content type of the OpenMetrics version that
// Prometheus requests.
const openMetricsContentType = "application/openmetrics-text; version=1.0.0; charset=utf-8"

// wantsOpenMetrics reports whether the Accept header in h prefers OpenMetrics
// to the text format. Prometheus prefers it by default.
func wantsOpenMetrics(h http.Header) bool {
	// */* selects the text format.
	f := expfmt.NegotiateAccept(h, expfmt.FmtText, expfmt.FmtOpenMetrics_1_0_0, expfmt.FmtOpenMetrics_0_0_1)
	return f.FormatType() == expfmt.TypeOpenMetrics
}

// An openMetricsWriter is an io.Writer that converts the Prometheus text format
// to OpenMetrics. Sample lines are not changed, including their names and "le"
// labels, so queries work with either format.
//
// OpenMetrics 1.0 requires counter names to end in _total. Envoy's counters do
// not, and cannot be renamed because dashboards use them. The writer declares
// them as counters anyway, which Prometheus and the OpenTelemetry Collector
// accept. If their type were "unknown", the Collector would import them as
// gauges.
//
// The suffix _total is normally removed from a counter's metric family name. It
// is kept if the shorter name belongs to a gauge, as with
// go_memstats_alloc_bytes_total.
type openMetricsWriter struct {
	w               io.Writer
	seenFamilies    map[string]bool
	partialLine     []byte // input after the last newline
	pendingHelpLine []byte // HELP line waiting for its TYPE line
	outputBuf       []byte
}

// Write converts the complete lines of the text format in b and writes them to
// the underlying writer. It buffers an incomplete last line until the next
// call.
func (o *openMetricsWriter) Write(b []byte) (int, error) {
	text := b
	if len(o.partialLine) > 0 {
		o.partialLine = append(o.partialLine, b...)
		text = o.partialLine
	}
	for {
		i := bytes.IndexByte(text, '\n')
		if i < 0 {
			break
		}
		o.convertLine(text[:i+1])
		text = text[i+1:]
	}
	o.partialLine = append(o.partialLine[:0], text...)
	_, err := o.w.Write(o.outputBuf)
	o.outputBuf = o.outputBuf[:0]
	if err != nil {
		return 0, err
	}
	return len(b), nil
}

// writeEOF writes the marker that ends an OpenMetrics exposition.
func (o *openMetricsWriter) writeEOF() {
	_, _ = io.WriteString(o.w, "# EOF\n") // fails only if the scraper disconnected
}

func (o *openMetricsWriter) convertLine(line []byte) {
	switch {
	case bytes.HasPrefix(line, []byte("# HELP ")):
		o.pendingHelpLine = append(o.pendingHelpLine[:0], line...)
	case bytes.HasPrefix(line, []byte("# TYPE ")):
		o.writeFamilyHeader(bytes.TrimSpace(line[len("# TYPE "):]))
	case len(line) > 1 && line[0] != '#':
		o.outputBuf = append(o.outputBuf, line...)
	}
}

// writeFamilyHeader appends the OpenMetrics HELP and TYPE lines for one metric
// to the output. declared is the text after "# TYPE " in the Prometheus input,
// such as "requests_total counter". Quotes in the help text are escaped, as
// OpenMetrics requires.
func (o *openMetricsWriter) writeFamilyHeader(declared []byte) {
	name, kind, _ := bytes.Cut(declared, []byte(" "))
	written := name
	switch string(kind) {
	case "counter":
		if short, ok := bytes.CutSuffix(name, []byte("_total")); ok && !o.seenFamilies[string(short)] {
			written = short
		}
	case "untyped":
		kind = []byte("unknown")
	}
	o.seenFamilies[string(written)] = true
	help, ok := bytes.CutPrefix(bytes.TrimSuffix(o.pendingHelpLine, []byte("\n")),
		append(append([]byte("# HELP "), name...), ' '))
	if ok {
		o.outputBuf = append(append(append(o.outputBuf, "# HELP "...), written...), ' ')
		o.outputBuf = append(append(o.outputBuf, bytes.ReplaceAll(help, []byte(`"`), []byte(`\"`))...), '\n')
	}
	o.pendingHelpLine = o.pendingHelpLine[:0]
	o.outputBuf = append(append(append(append(append(o.outputBuf, "# TYPE "...), written...), ' '), kind...), '\n')
}
