package admin

import (
	"net/http"
)

// statsPage answers /stats. usedonly changes nothing: a stat is made when it is first used. Istio's metrics have labels and appear
// in the Prometheus format only.
func (s *Server) statsPage(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	if q.Get("format") == "prometheus" {
		filtered(s.src.Registry().ProxyHandler()).ServeHTTP(w, r)
		return
	}
	re, ok := filterOf(w, r)
	if !ok {
		return
	}
	keep := func(name string) bool { return re == nil || re.MatchString(name) }
	write := s.src.Registry().Stats.WriteText
	contentType := plainText
	switch format := q.Get("format"); format {
	case "", "text":
	case "json":
		write, contentType = s.src.Registry().Stats.WriteJSON, jsonText
	default:
		http.Error(w, "unknown format "+format+"; usage: /stats?format=(text|json|prometheus)", http.StatusBadRequest)
		return
	}
	w.Header().Set("Content-Type", contentType)
	_ = write(w, keep) // fails only if the client has gone
}
