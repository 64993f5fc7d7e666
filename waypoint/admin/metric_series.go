package admin

import (
	"fmt"
	"net/http"
	"text/tabwriter"
)

// serveMetricCardinality serves /series, which reports the cardinality of
// Istio's metrics, as text or with ?format=json as JSON. The response has the
// number of distinct label sets, how many exceeded the cardinality limit, and
// the labels that have many values. Envoy has neither this endpoint nor such a
// limit.
func (s *Server) serveMetricCardinality(w http.ResponseWriter, r *http.Request) {
	c := s.dataSources.MetricsRegistry().Mesh.Cardinality()
	if r.URL.Query().Get("format") == "json" {
		writeJSONValue(w, c)
		return
	}
	w.Header().Set("Content-Type", contentTypeText)
	_, _ = fmt.Fprintf(w,
		"label sets: %d of %d; unused label sets expire after %v, or after %v when more than half of the limit is in use\n",
		c.LabelSets, c.Max, c.Idle, c.IdleWhenMany)
	_, _ = fmt.Fprintf(w,
		"label sets over the limit since startup: %d; their requests are counted in one series with the label value unknown\n\n", c.Refused)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	_, _ = fmt.Fprintln(t, "label\tvalues")
	for _, l := range c.Labels {
		_, _ = fmt.Fprintf(t, "%s\t%d\n", l.Name, l.Values)
	}
	_ = t.Flush() // fails only if the client disconnected
}
