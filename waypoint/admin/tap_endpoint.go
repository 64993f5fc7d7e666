package admin

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/tap"
)

// tapHeartbeatInterval is how often /tap writes a line even without requests,
// so that a disconnected client is noticed.
const tapHeartbeatInterval = 5 * time.Second

// A TapStreamMessage is one JSON line of the /tap admin endpoint, which streams
// completed requests. Request is nil for a heartbeat. DroppedRequestCount is
// the number of requests that were dropped since the previous line because
// there were too many.
type TapStreamMessage struct {
	*tap.Request
	DroppedRequestCount uint64 `json:"missed,omitempty"`
	// Explain holds the arguments that make "waypoint authz explain" evaluate a
	// denied request, quoted for a POSIX shell.
	Explain string `json:"explain,omitempty"`
	// Pod names the replica in a stream that merges several.
	Pod string `json:"pod,omitempty"`
}

func parseTapFilter(q url.Values) tap.Filter {
	return tap.Filter{
		Service: q.Get("service"),
		Path:    q.Get("path"),
		Status:  q.Get("status"),
		Client:  q.Get("client"),
		Cause:   q.Get("cause"),
		Exact:   q.Get("match") == "exact",
	}
}

// serveTap serves /tap, streaming completed requests until the client
// disconnects.
func (s *Server) serveTap(w http.ResponseWriter, r *http.Request) {
	f := parseTapFilter(r.URL.Query())
	if err := f.Check(); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	watcher, err := s.dataSources.LiveRequestTap().Watch(f)
	if err != nil {
		http.Error(w, err.Error(), http.StatusTooManyRequests)
		return
	}
	defer watcher.Close()
	w.Header().Set("Content-Type", "application/x-ndjson")
	out, flush := json.NewEncoder(w), http.NewResponseController(w)
	heartbeat := time.NewTicker(tapHeartbeatInterval)
	defer heartbeat.Stop()
	line := TapStreamMessage{}
	for {
		if err := errors.Join(out.Encode(line), flush.Flush()); err != nil {
			return // the client disconnected
		}
		select {
		case <-r.Context().Done():
			return
		case request := <-watcher.Requests:
			line = TapStreamMessage{Request: request, DroppedRequestCount: watcher.Missed()}
			line.Explain = explainArgs(request)
		case <-heartbeat.C:
			line = TapStreamMessage{DroppedRequestCount: watcher.Missed()}
		}
	}
}
