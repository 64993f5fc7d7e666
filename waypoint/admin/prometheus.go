package admin

import (
	"bytes"
	"net/http"
	"regexp"
)

// prometheusHandler answers on 15090: the proxy's metrics and nothing else.
func (s *Server) prometheusHandler() http.Handler {
	h := filtered(s.src.Registry().ProxyHandler())
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if squeeze(r.URL.Path) != "/stats/prometheus" {
			w.WriteHeader(http.StatusNotFound)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// filtered adds the parameter filter, a regular expression that a series has to match somewhere in "name{labels}". (Envoy matches
// its own dotted names, which Istio's metrics do not have here.) The other parameters change nothing: every series here has been
// used, and there are no text readouts.
func filtered(next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		switch keep, ok := filterOf(w, r); {
		case !ok:
		case keep == nil:
			next.ServeHTTP(w, r)
		default:
			plain := r.Clone(r.Context())
			plain.Header.Del("Accept")          // a person asks, who has no use for exemplars
			plain.Header.Del("Accept-Encoding") // filtered first, and then too small to be worth it
			f := &filterWriter{ResponseWriter: w, keep: keep}
			next.ServeHTTP(f, plain)
			if len(f.line) > 0 { // the last one did not end
				_, _ = f.Write([]byte("\n")) // fails only if the client has gone
			}
		}
	}
}

// filterOf compiles the parameter filter; nil: there is none. If it is not valid, the client has been told so.
func filterOf(w http.ResponseWriter, r *http.Request) (keep *regexp.Regexp, ok bool) {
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
type filterWriter struct {
	http.ResponseWriter
	keep     *regexp.Regexp
	line     []byte // that has not ended yet
	comments []byte // of the family that has begun, until a series of it is kept
	series   bool   // the last line was one
}

// Write takes part of the text.
func (f *filterWriter) Write(b []byte) (int, error) {
	for part := range bytes.Lines(b) {
		if f.line = append(f.line, part...); part[len(part)-1] != '\n' {
			break
		}
		if err := f.take(f.line); err != nil {
			return 0, err
		}
		f.line = f.line[:0]
	}
	return len(b), nil
}

// take takes a line with its end.
func (f *filterWriter) take(line []byte) (err error) {
	if line[0] == '#' {
		if f.series {
			f.comments = f.comments[:0]
		}
		f.series = false
		f.comments = append(f.comments, line...)
		return nil
	}
	f.series = true
	if f.keep.Match(line[:max(bytes.LastIndexByte(line, ' '), 0)]) {
		_, err = f.ResponseWriter.Write(append(f.comments, line...))
		f.comments = f.comments[:0]
	}
	return err
}
