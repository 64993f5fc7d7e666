package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
)

// MultiReplicaDataSource provides the data of all pods of a waypoint to a
// [NewMultiReplicaUIHandler]. Its methods are called concurrently.
type MultiReplicaDataSource interface {
	// WaypointName returns the waypoint's name.
	WaypointName() string
	// MergedTopSnapshot returns the merged /top response.
	MergedTopSnapshot(ctx context.Context) *TopResponse
	// GetFromAllPods sends a GET request for path to every pod and returns the
	// responses by pod name.
	GetFromAllPods(ctx context.Context, path string) (map[string][]byte, error)
	// Recent returns the merged /recent response for query. If last is
	// positive, it has at most that many requests.
	Recent(ctx context.Context, query url.Values, last int) (*RecentResponse, error)
	// Tap calls emit for each line of every pod's /tap stream, and report when
	// the coverage changes, until ctx is canceled.
	Tap(
		ctx context.Context, filter url.Values, emit func(*TapStreamMessage) error,
		report func(*ReplicaSummary),
	) error
}

// ReplicaSummary describes how many of a waypoint's pods contributed to an
// admin response that combines data from all pods, and which pods are missing.
type ReplicaSummary struct {
	IncludedPodCount int                          `json:"covered"`
	TotalPodCount    int                          `json:"total"`
	MissingPods      []ReplicaMissingFromResponse `json:"missing,omitempty"`
	// PodListError is set if the list of pods, and so TotalPodCount, may be out
	// of date.
	PodListError string `json:"error,omitempty"`
}

// ReplicaMissingFromResponse names a waypoint pod whose data is missing from a
// combined admin response, and gives the reason.
type ReplicaMissingFromResponse struct {
	Pod    string `json:"pod"`
	Reason string `json:"reason"`
}

// String returns a summary of how many replicas are included, followed by one
// line for each missing replica.
func (s *ReplicaSummary) String() string {
	lines := []string{fmt.Sprintf("%d of %d replicas", s.IncludedPodCount, s.TotalPodCount)}
	for _, m := range s.MissingPods {
		lines = append(lines, "pod "+m.Pod+" is not included: "+m.Reason)
	}
	if s.PodListError != "" {
		lines = append(lines, s.PodListError)
	}
	return strings.Join(lines, "\n")
}

// NewMultiReplicaUIHandler returns a handler that serves the admin UI with the
// merged data of all replicas. It serves only the read-only endpoints that the
// UI uses. Like the admin port, it rejects requests from other hosts and other
// sites.
func NewMultiReplicaUIHandler(replicas MultiReplicaDataSource) http.Handler {
	d := dashboard{replicas}
	pages := []adminEndpoint{
		{"/census", "report of unsupported configuration (?format=json)", false, d.serveUnsupportedConfigReport},
		{"/certs", "certificates of all replicas", false, d.serveCerts},
		{"/history", historyHelp, false, d.serveHistory},
		{"/policies", policiesHelp, false, d.servePolicies},
		{"/recent", recentHelp, false, d.serveRecent},
		{"/services", servicesHelp, false, d.serveServices},
		{"/stats/prometheus", "metrics of all replicas, with a replica label (?filter=)", false, d.serveMetrics},
		{"/tap", "live stream of completed requests as JSON lines", false, d.serveTap},
		{"/top", "request totals by route and decisions by policy", false, d.serveTopSnapshot},
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) {
		writeIndex(w, r, indexPage{name: replicas.WaypointName(), endpoints: pages})
	})
	for _, name := range uiAssetNames {
		mux.Handle("GET /"+name, assetHandler(name))
	}
	for _, p := range pages {
		mux.Handle("GET "+p.path, p.handler)
	}
	return requireLocalClient(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "no-cache, max-age=0")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			w.Header().Set("Allow", "GET, HEAD")
			http.Error(w, "The dashboard is read-only", http.StatusMethodNotAllowed)
			return
		}
		mux.ServeHTTP(w, r)
	}))
}

type dashboard struct{ replicas MultiReplicaDataSource }

func (d dashboard) serveTopSnapshot(w http.ResponseWriter, r *http.Request) {
	writeJSONValue(w, d.replicas.MergedTopSnapshot(r.Context()))
}

func (d dashboard) serveTap(w http.ResponseWriter, r *http.Request) {
	filter := parseTapFilter(r.URL.Query())
	if err := filter.Check(); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	w.Header().Set("Content-Type", "application/x-ndjson")
	out := json.NewEncoder(w)
	controller := http.NewResponseController(w)
	started := false
	err := d.replicas.Tap(r.Context(), r.URL.Query(), func(line *TapStreamMessage) error {
		started = true
		return errors.Join(out.Encode(line), controller.Flush())
	}, func(*ReplicaSummary) {})
	if err != nil && !started {
		http.Error(w, err.Error(), http.StatusBadGateway)
	}
}
