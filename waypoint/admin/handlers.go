package admin

import (
	"net/http"
	"strings"
)

const (
	contentTypeText = "text/plain; charset=UTF-8"
	contentTypeJSON = "application/json"
	contentTypeHTML = "text/html; charset=UTF-8"
)

const (
	historyHelp  = "request rate, errors and P99 latency of the last 15 minutes (?host=, repeatable)"
	servicesHelp = "services with their endpoints, policies and routes (?host= selects one)"
)

// An adminEndpoint is one path of the admin port.
type adminEndpoint struct {
	path         string
	helpText     string
	mutatesState bool // requires POST
	handler      http.HandlerFunc
}

// adminEndpoints returns the endpoints of the admin port, sorted by path. /help
// and / are generated from this list.
func (s *Server) adminEndpoints() []adminEndpoint {
	// Envoy's profilers write to a file, which is impossible on a read-only
	// root file system.
	noProfiler := staticHandler(http.StatusNotImplemented, contentTypeText,
		"not supported: use GET /debug/pprof/profile?seconds=30 or /debug/pprof/heap instead\n")
	// Return an error rather than do nothing. The counters cannot be reset,
	// because Prometheus would interpret a decrease as a restart.
	noReset := staticHandler(http.StatusNotImplemented, contentTypeText,
		"counters cannot be reset: compare two readings, or restart the pod\n")
	// gowaypoint has no runtime layers.
	noRuntime := staticHandler(http.StatusOK, contentTypeJSON, "{\n \"layers\": [],\n \"entries\": {}\n}\n")
	return []adminEndpoint{
		{"/census", "report of unsupported configuration (?format=json)", false, s.serveUnsupportedConfigReport},
		{"/certs", "certificates in use", false, s.serveCerts},
		{"/clusters", "upstream clusters and their endpoints (?format=json)", false, s.serveClusters},
		{
			"/config_dump", "configuration received from istiod (?resource, ?mask, ?name_regex, ?include_eds)", false,
			s.serveConfigDump,
		},
		{"/contention", "time spent waiting for locks", false, s.serveLockContention},
		{"/cpuprofiler", "not supported; use /debug/pprof/profile", true, noProfiler},
		{"/debug/pprof/", "Go runtime profiles", false, pprofHandler().ServeHTTP},
		{"/drain_listeners", "drain the listeners (?graceful, ?skip_exit, ?inboundonly)", true, s.serveDrainListeners},
		{"/healthcheck/fail", "make /ready report DRAINING", true, s.healthcheckHandler(false)},
		{"/healthcheck/ok", "undo /healthcheck/fail", true, s.healthcheckHandler(true)},
		{"/heapprofiler", "not supported; use /debug/pprof/heap", true, noProfiler},
		{"/help", "list of admin endpoints", false, s.serveHelp},
		{"/history", historyHelp, false, s.serveHistory},
		{
			"/hot_restart_version", "always the same value, because hot restart is not supported", false,
			staticHandler(http.StatusOK, contentTypeText, hotRestartVersion+"\n"),
		},
		{"/init_dump", "resources that startup is still waiting for", false, s.serveInitDump},
		{"/listeners", "bound listeners (?format=json)", false, s.serveListeners},
		{"/logging", "show or change log levels (?level=, ?<logger>=, ?paths=)", true, s.serveLogging},
		{"/memory", "memory usage", false, s.serveMemory},
		{"/policies", policiesHelp, false, s.servePolicies},
		{"/quitquitquit", "exit without draining", true, s.quitHandler("handling /quitquitquit on the admin port")},
		{"/ready", "server state; status 200 when LIVE", false, s.serveReady},
		{"/recent", recentHelp, false, s.serveRecent},
		{"/reopen_logs", "reopen access log files after rotation", true, s.serveReopenLogs},
		{"/reset_counters", "not supported; Prometheus counters are never reset", true, noReset},
		{"/runtime", "Envoy runtime values (always empty)", false, noRuntime},
		{
			"/series", "number of label sets in Istio's metrics, and their high-cardinality labels (?format=json)",
			false, s.serveMetricCardinality,
		},
		{"/server_info", "version, state, options and node", false, s.serveServerInfo},
		{"/services", servicesHelp, false, s.serveServices},
		{"/stats", "counters and gauges (?filter=, ?usedonly, ?format=text|json|prometheus)", false, s.serveStats},
		{
			"/stats/prometheus", "all metrics in Prometheus format (?filter=)", false,
			withSeriesFilter(s.dataSources.MetricsRegistry().ProxyHandler()),
		},
		{
			"/tap", "live stream of completed requests as JSON lines (?service, ?path, ?status, ?client, ?cause)",
			false, s.serveTap,
		},
		{"/top", "request totals by route and decisions by policy, used by waypoint top", false, s.serveTop},
	}
}

// adminHandler returns the handler for the admin port, 15000.
func (s *Server) adminHandler() http.Handler {
	byPath := map[string]http.Handler{"/": http.HandlerFunc(s.serveIndex)}
	for _, name := range uiAssetNames {
		byPath["/"+name] = assetHandler(name)
	}
	for _, p := range s.adminEndpoints() {
		h := http.Handler(p.handler)
		if p.mutatesState {
			h = requirePOST(h)
		}
		byPath[p.path] = h
	}
	dispatch := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		path := normalizeSlashes(r.URL.Path)
		h := byPath[path]
		if h == nil && strings.HasPrefix(path+"/", pprofPrefix) {
			h = byPath[pprofPrefix]
		}
		w.Header().Set("Cache-Control", "no-cache, max-age=0")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		switch {
		case h == nil:
			writeResponse(w, http.StatusNotFound, contentTypeText, "invalid path. admin commands are:\n"+s.helpText())
		case r.Method != http.MethodGet && r.Method != http.MethodHead && r.Method != http.MethodPost:
			http.Error(w, "Method "+r.Method+" not allowed.", http.StatusMethodNotAllowed)
		default:
			h.ServeHTTP(w, r)
		}
	})
	return requireLocalClient(http.NewCrossOriginProtection().Handler(dispatch))
}

// normalizeSlashes collapses repeated slashes in path and removes a trailing
// one. istioctl requests //stats/prometheus and treats any status but 200 as a
// failure, so the redirect of http.ServeMux would break it.
func normalizeSlashes(path string) string {
	for strings.Contains(path, "//") {
		path = strings.ReplaceAll(path, "//", "/")
	}
	if path == pprofPrefix || len(path) <= 1 {
		return path
	}
	return strings.TrimSuffix(path, "/")
}
