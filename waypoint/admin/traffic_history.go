package admin

import (
	"fmt"
	"net/http"
	"net/url"

	"github.com/gowaypoint/gowaypoint/waypoint/status/history"
)

// maxHistoryHosts is the maximum number of Service host names in one request to
// /history, which limits the size of the response. The admin UI shows 50
// Services at a time.
const maxHistoryHosts = 100

// parseHistoryHosts returns the request's host parameters. If there are too
// many, it writes an error response and returns false.
func parseHistoryHosts(w http.ResponseWriter, r *http.Request) ([]string, bool) {
	hosts := r.URL.Query()["host"]
	if len(hosts) > maxHistoryHosts {
		http.Error(w, fmt.Sprintf("too many host parameters: got %d, the limit is %d", len(hosts), maxHistoryHosts),
			http.StatusBadRequest)
		return nil, false
	}
	return hosts, true
}

func (s *Server) serveHistory(w http.ResponseWriter, r *http.Request) {
	if hosts, ok := parseHistoryHosts(w, r); ok {
		writeJSONValue(w, s.dataSources.TrafficHistory().Report(hosts))
	}
}

func (d dashboard) serveHistory(w http.ResponseWriter, r *http.Request) {
	hosts, ok := parseHistoryHosts(w, r)
	if !ok {
		return
	}
	if reports, ok := fetchReplicaJSON[history.TrafficReport](d, w, r, "/history?"+url.Values{"host": hosts}.Encode()); ok {
		writeJSONValue(w, history.MergeReports(reports))
	}
}
