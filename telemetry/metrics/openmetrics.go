package metrics

import (
	"bytes"
	"io"
	"net/http"

	"github.com/prometheus/common/expfmt"
)

// openMetricsType is the version that Prometheus asks for.
const openMetricsContentType = "application/openmetrics-text; version=1.0.0; charset=utf-8"

// wantsOpenMetrics tells whether a scraper would rather have OpenMetrics, as Prometheus would, unless it is told otherwise.
func wantsOpenMetrics(h http.Header) bool {
	f := expfmt.NegotiateAccept(h, expfmt.FmtText, expfmt.FmtOpenMetrics_1_0_0, expfmt.FmtOpenMetrics_0_0_1) // */* is text
	return f.FormatType() == expfmt.TypeOpenMetrics
}

// openMetrics turns the text format into OpenMetrics as it is written. Samples stay as they are, names and le included, so that it makes
// no difference to queries which of the two a Prometheus has asked for.
//
// OpenMetrics 1.0 wants the names of counters to end in _total. Those of Envoy do not, and dashboards know them so. They are counters all the same: Prometheus and
// the OpenTelemetry collector, which scrapes with Prometheus's code, take them for that, where one of an unknown type would arrive as a gauge. One that would share
// its family's name with a gauge, as go_memstats_alloc_bytes_total would, keeps _total in it.
type openMetricsWriter struct {
	w            io.Writer
	seenFamilies map[string]bool // families that are there
	partialLine  []byte          // of a line that has not ended yet
	pendingHelp  []byte          // of the family to come, whose type is not known yet
	out          []byte
}

// Write takes part of the text.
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
	_, err := o.w.Write(o.out)
	o.out = o.out[:0]
	if err != nil {
		return 0, err
	}
	return len(b), nil
}

// end ends the exposition.
func (o *openMetricsWriter) writeEOF() {
	_, _ = io.WriteString(o.w, "# EOF\n") // fails only if the scraper has gone
}

func (o *openMetricsWriter) convertLine(line []byte) {
	switch {
	case bytes.HasPrefix(line, []byte("# HELP ")):
		o.pendingHelp = append(o.pendingHelp[:0], line...)
	case bytes.HasPrefix(line, []byte("# TYPE ")):
		o.writeFamilyHeader(bytes.TrimSpace(line[len("# TYPE "):]))
	case len(line) > 1 && line[0] != '#':
		o.out = append(o.out, line...)
	}
}

// family writes a family's type, and its help, which is quoted otherwise than in the text format.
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
	if help, ok := bytes.CutPrefix(bytes.TrimSuffix(o.pendingHelp, []byte("\n")),
		append(append([]byte("# HELP "), name...), ' ')); ok {
		o.out = append(append(append(o.out, "# HELP "...), written...), ' ')
		o.out = append(append(o.out, bytes.ReplaceAll(help, []byte(`"`), []byte(`\"`))...), '\n')
	}
	o.pendingHelp = o.pendingHelp[:0]
	o.out = append(append(append(append(append(o.out, "# TYPE "...), written...), ' '), kind...), '\n')
}
