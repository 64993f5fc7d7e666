package extension

import (
	"maps"
	"net/http"
	"strings"
)

// headerWithoutTrailers returns the headers that the middleware has set. The caller
// must not modify them.
func (s *responseState) headerWithoutTrailers() http.Header {
	isTrailer := func(key string, _ []string) bool { return strings.HasPrefix(key, http.TrailerPrefix) }
	for key, values := range s.header {
		if isTrailer(key, values) {
			h := maps.Clone(s.header)
			maps.DeleteFunc(h, isTrailer)
			return h
		}
	}
	return s.header
}

// trailers returns the trailers that the middleware has set. As in net/http, those
// are the keys with [http.TrailerPrefix] and the keys that the Trailer header names.
func (s *responseState) trailers() http.Header {
	trailers := http.Header{}
	for key, values := range s.header {
		if name, ok := strings.CutPrefix(key, http.TrailerPrefix); ok {
			trailers[name] = values
		}
	}
	for _, names := range s.header["Trailer"] {
		for name := range strings.SplitSeq(names, ",") {
			name = http.CanonicalHeaderKey(strings.TrimSpace(name))
			if values := s.header[name]; len(values) > 0 {
				trailers[name] = values
			}
		}
	}
	return trailers
}
