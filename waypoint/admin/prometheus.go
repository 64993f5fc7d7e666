package admin

import (
	"bytes"
	"net/http"
	"regexp"
)

// prometheusHandler answers on 15090: the proxy's metrics and nothing else.
func (s *Server) prometheusHandler() http.Handler {
	h := withSeriesFilter(s.sources.Registry().ProxyHandler())
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if normalizeSlashes(r.URL.Path) != "/stats/prometheus" {
			w.WriteHeader(http.StatusNotFound)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// filtered adds the parameter filter, a regular expression that a series has to match somewhere in "name{labels}". (Envoy matches
// its own dotted names, which Istio's metrics do not have here.) The other parameters change nothing: every series here has been
// used, and there are no text readouts.
func withSeriesFilter(next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		switch keep, ok := parseFilterParam(w, r); {
		case !ok:
		case keep == nil:
			next.ServeHTTP(w, r)
		default:
			plain := r.Clone(r.Context())
			plain.Header.Del("Accept")          // a person asks, who has no use for exemplars
			plain.Header.Del("Accept-Encoding") // filtered first, and then too small to be worth it
			f := &seriesFilterWriter{ResponseWriter: w, pattern: keep}
			next.ServeHTTP(f, plain)
			if len(f.partialLine) > 0 { // the last one did not end
				_, _ = f.Write([]byte("\n")) // fails only if the client has gone
			}
		}
	}
}

// filterOf compiles the parameter filter; nil: there is none. If it is not valid, the client has been told so.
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

// filterWriter keeps the series that match, and the "# TYPE" lines of families that have any left. It holds a line and a family's
// comments, never the whole: ten thousand label sets are hundreds of megabytes of text.
type seriesFilterWriter struct {
	http.ResponseWriter
	pattern         *regexp.Regexp
	partialLine     []byte // that has not ended yet
	pendingComments []byte // of the family that has begun, until a series of it is kept
	lastWasSeries   bool   // the last line was one
}

// Write takes part of the text.
func (f *seriesFilterWriter) Write(b []byte) (int, error) {
	for part := range bytes.Lines(b) {
		if f.partialLine = append(f.partialLine, part...); part[len(part)-1] != '\n' {
			break
		}
		if err := f.filterLine(f.partialLine); err != nil {
			return 0, err
		}
		f.partialLine = f.partialLine[:0]
	}
	return len(b), nil
}

// take takes a line with its end.
func (f *seriesFilterWriter) filterLine(line []byte) (err error) {
	if line[0] == '#' {
		if f.lastWasSeries {
			f.pendingComments = f.pendingComments[:0]
		}
		f.lastWasSeries = false
		f.pendingComments = append(f.pendingComments, line...)
		return nil
	}
	f.lastWasSeries = true
	if f.pattern.Match(line[:max(bytes.LastIndexByte(line, ' '), 0)]) {
		_, err = f.ResponseWriter.Write(append(f.pendingComments, line...))
		f.pendingComments = f.pendingComments[:0]
	}
	return err
}
