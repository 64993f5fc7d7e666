package admin

import (
	"bytes"
	"net/http"
	"regexp"
)

// prometheusHandler returns the handler for port 15090, which serves only the
// proxy's metrics.
func (s *Server) prometheusHandler() http.Handler {
	h := withSeriesFilter(s.dataSources.MetricsRegistry().ProxyHandler())
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if normalizeSlashes(r.URL.Path) != "/stats/prometheus" {
			w.WriteHeader(http.StatusNotFound)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// withSeriesFilter wraps a Prometheus metrics handler to support Envoy's
// "filter" query parameter, a regular expression. Only time series whose
// "name{labels}" text contains a match are returned. Envoy matches its dotted
// stat names instead, but Istio's metrics have no such names in gowaypoint.
//
// Envoy's other query parameters, such as usedonly and text_readouts, are
// ignored. They would have no effect, because gowaypoint has neither unused
// series nor string-valued stats.
func withSeriesFilter(next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		keep, ok := parseFilterParam(w, r)
		switch {
		case !ok:
		case keep == nil:
			next.ServeHTTP(w, r)
		default:
			plain := r.Clone(r.Context())
			plain.Header.Del("Accept")          // filters are interactive; omit exemplars
			plain.Header.Del("Accept-Encoding") // the filter needs uncompressed text
			f := &seriesFilterWriter{ResponseWriter: w, pattern: keep}
			next.ServeHTTP(f, plain)
			if len(f.partialLine) > 0 { // the last line had no newline
				_, _ = f.Write([]byte("\n")) // fails only if the client disconnected
			}
		}
	}
}

// parseFilterParam compiles the regular expression in the request's "filter"
// query parameter. It returns nil, true if the parameter is absent. If the
// expression is invalid, it writes a 400 response and returns false.
func parseFilterParam(w http.ResponseWriter, r *http.Request) (keep *regexp.Regexp, ok bool) {
	text := r.URL.Query().Get("filter")
	if text == "" {
		return nil, true
	}
	re, err := regexp.Compile(text)
	if err != nil {
		http.Error(w, "filter: "+err.Error(), http.StatusBadRequest)
		return nil, false
	}
	return re, true
}

// A seriesFilterWriter passes through the Prometheus series that match a
// pattern, along with the comment lines of their families. It buffers only one
// line and one family's comments, because 10,000 label sets produce hundreds of
// megabytes of text.
type seriesFilterWriter struct {
	http.ResponseWriter
	pattern             *regexp.Regexp
	partialLine         []byte
	pendingCommentLines []byte // held until a series of the family matches
	afterSample         bool
}

// Write forwards the lines in b that pass the series filter to the underlying
// ResponseWriter. An incomplete last line is buffered until a later call
// completes it.
func (f *seriesFilterWriter) Write(b []byte) (int, error) {
	for part := range bytes.Lines(b) {
		f.partialLine = append(f.partialLine, part...)
		if part[len(part)-1] != '\n' {
			break
		}
		if err := f.filterLine(f.partialLine); err != nil {
			return 0, err
		}
		f.partialLine = f.partialLine[:0]
	}
	return len(b), nil
}

// filterLine handles one complete line of Prometheus text output, including its
// newline. It writes a series that matches the filter and drops a series that
// does not. It buffers a comment line until a series of the same metric family
// matches.
func (f *seriesFilterWriter) filterLine(line []byte) (err error) {
	if line[0] == '#' {
		if f.afterSample {
			f.pendingCommentLines = f.pendingCommentLines[:0]
		}
		f.afterSample = false
		f.pendingCommentLines = append(f.pendingCommentLines, line...)
		return nil
	}
	f.afterSample = true
	if f.pattern.Match(line[:max(bytes.LastIndexByte(line, ' '), 0)]) {
		_, err = f.ResponseWriter.Write(append(f.pendingCommentLines, line...))
		f.pendingCommentLines = f.pendingCommentLines[:0]
	}
	return err
}
