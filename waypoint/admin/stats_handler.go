package admin

import (
	"net/http"
)

// serveStats serves /stats. The usedonly parameter has no effect, because a
// statistic is created on first use. Istio's metrics have labels, so they
// appear only in the Prometheus format.
func (s *Server) serveStats(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	if q.Get("format") == "prometheus" {
		withSeriesFilter(s.dataSources.MetricsRegistry().ProxyHandler()).ServeHTTP(w, r)
		return
	}
	re, ok := parseFilterParam(w, r)
	if !ok {
		return
	}
	keep := func(name string) bool { return re == nil || re.MatchString(name) }
	write := s.dataSources.MetricsRegistry().Stats.WriteText
	contentType := contentTypeText
	switch format := q.Get("format"); format {
	case "", "text":
	case "json":
		write = s.dataSources.MetricsRegistry().Stats.WriteJSON
		contentType = contentTypeJSON
	default:
		http.Error(w, "unknown format "+format+"; usage: /stats?format=(text|json|prometheus)", http.StatusBadRequest)
		return
	}
	w.Header().Set("Content-Type", contentType)
	_ = write(w, keep) // fails only if the client disconnected
}
