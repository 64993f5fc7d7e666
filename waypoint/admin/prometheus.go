package admin

import (
	"bytes"
	"net/http"
	"regexp"
)

// prometheusHandler answers on 15090: the proxy's metrics and nothing else.
func (s *Server) prometheusHandler() http.Handler {
	h := s.filtered(s.src.Registry().ProxyHandler())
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
func (s *Server) filtered(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		text := r.URL.Query().Get("filter")
		if text == "" {
			next.ServeHTTP(w, r)
			return
		}
		re, err := regexp.Compile(text)
		if err != nil {
			http.Error(w, "filter: "+err.Error(), http.StatusBadRequest)
			return
		}
		plain := r.Clone(r.Context())
		plain.Header.Del("Accept")          // a person asks, who has no use for exemplars
		plain.Header.Del("Accept-Encoding") // filtered first, and then too small to be worth it
		f := &filterWriter{ResponseWriter: w, re: re}
		next.ServeHTTP(f, plain)
		f.flush()
	})
}

// filterWriter keeps the series that match, and the "# TYPE" lines of families that have any left. It holds a line and a family's
// comments, never the whole: ten thousand label sets are hundreds of megabytes of text.
type filterWriter struct {
	http.ResponseWriter
	re       *regexp.Regexp
	rest     []byte // of a line that has not ended yet
	comments []byte // of the family that has begun, until a series of it is kept
	series   bool   // the last line was one
	out      []byte
}

// Write takes part of the text.
func (f *filterWriter) Write(b []byte) (int, error) {
	f.rest = append(f.rest, b...)
	text := f.rest
	for {
		i := bytes.IndexByte(text, '\n')
		if i < 0 {
			break
		}
		f.line(text[:i+1])
		text = text[i+1:]
	}
	f.rest = append(f.rest[:0], text...)
	if len(f.out) > 0 {
		if _, err := f.ResponseWriter.Write(f.out); err != nil {
			return 0, err
		}
		f.out = f.out[:0]
	}
	return len(b), nil
}

// line takes one with its end.
func (f *filterWriter) line(line []byte) {
	if line[0] == '#' {
		if f.series {
			f.comments = f.comments[:0]
		}
		f.series = false
		f.comments = append(f.comments, line...)
		return
	}
	f.series = true
	if !f.re.Match(line[:max(bytes.LastIndexByte(line, ' '), 0)]) {
		return
	}
	f.out = append(append(f.out, f.comments...), line...)
	f.comments = f.comments[:0]
}

// flush takes a last line that did not end.
func (f *filterWriter) flush() {
	if len(f.rest) > 0 {
		_, _ = f.Write([]byte("\n")) // fails only if the client has gone
	}
}
