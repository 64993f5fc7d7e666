package admin

import (
	"net/http"
	"net/http/pprof"
	"strings"
)

// statusHandler returns the handler for port 15020, which imitates
// pilot-agent's status port.
func (s *Server) statusHandler() http.Handler {
	merged := withSeriesFilter(s.dataSources.MetricsRegistry().MergedHandler())
	mux := map[string]http.Handler{
		readyPath:           http.HandlerFunc(s.serveReadiness),
		"/stats/prometheus": merged,
		"/metrics":          merged,
		"/quitquitquit": requireLocalClient(
			requirePOST(s.quitHandler("handling /quitquitquit, notifying pilot-agent to exit"))),
		"/drain": requireLocalClient(requirePOST(http.HandlerFunc(s.serveAgentDrain))),
		// This endpoint dumps the agent's DNS proxy, which a waypoint does not
		// run.
		"/debug/ndsz": requireLocalClient(staticHandler(http.StatusNotFound, contentTypeJSON, "{}")),
	}
	// A form on another site must not post to a forwarded port.
	return http.NewCrossOriginProtection().Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		path := normalizeSlashes(r.URL.Path)
		h := mux[path]
		switch {
		case h != nil:
			h.ServeHTTP(w, r)
		case strings.HasPrefix(path+"/", pprofPrefix):
			requireLocalClient(pprofHandler()).ServeHTTP(w, r)
		case strings.HasPrefix(path+"/", "/app-health/"), strings.HasPrefix(path+"/", "/app-lifecycle/"):
			// A waypoint has no application whose probes the agent would proxy.
			http.Error(w, "app prober config does not exists for "+path, http.StatusBadRequest)
		default:
			http.NotFound(w, r)
		}
	}))
}

func (s *Server) serveAgentDrain(w http.ResponseWriter, _ *http.Request) {
	writeOK(w)
	s.log.Info("handling /drain, starting drain")
	s.dataSources.StartDrain(true)
}

// writeOK sends a complete "OK" response before an action that may terminate
// the process. It sets Content-Length and flushes, because the process may exit
// before it could finish a response in chunked encoding.
func writeOK(w http.ResponseWriter) {
	w.Header().Set("Content-Length", "3")
	writeResponse(w, http.StatusOK, contentTypeText, "OK\n")
	_ = http.NewResponseController(w).Flush()
}

const pprofPrefix = "/debug/pprof/"

// pprofHandler returns a handler for net/http/pprof that does not rely on
// http.DefaultServeMux.
func pprofHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc(pprofPrefix, pprof.Index)
	mux.HandleFunc(pprofPrefix+"cmdline", pprof.Cmdline)
	mux.HandleFunc(pprofPrefix+"profile", pprof.Profile)
	mux.HandleFunc(pprofPrefix+"symbol", pprof.Symbol)
	mux.HandleFunc(pprofPrefix+"trace", pprof.Trace)
	return mux
}
