package admin

import (
	"net/http"
)

// drainListeners starts the drain. Envoy without ?graceful closes listeners at once and cuts nothing; here both forms drain, since
// closing the port first would only lose what is on its way. ?inboundonly is everything: a waypoint has no other direction.
func (s *Server) serveDrainListeners(w http.ResponseWriter, r *http.Request) {
	writeOK(w)
	s.sources.StartDrain(r.URL.Query().Has("skip_exit"))
}

// quit ends the process, with a line in the log that says on which port it was asked to.
func (s *Server) quitHandler(logMessage string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		writeOK(w)
		s.log.Info(logMessage)
		s.sources.Quit()
	}
}

// healthcheck changes the state that /ready and /server_info show. Like in Istio's agent, the pod's readiness (15021) does not follow.
func (s *Server) healthcheckHandler(passes bool) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		s.unhealthy.Store(!passes)
		writeOK(w)
	}
}

// reopenLogs is what logrotate's postrotate script asks for. Standard output needs none of it.
func (s *Server) serveReopenLogs(w http.ResponseWriter, _ *http.Request) {
	if err := s.sources.ReopenLogs(); err != nil {
		s.log.Warn("failed to reopen some access logs", "error", err)
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	writeOK(w)
}
