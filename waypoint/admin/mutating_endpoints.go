package admin

import (
	"net/http"
)

// serveDrainListeners starts draining. Without ?graceful, Envoy closes its
// listeners immediately but leaves connections open. gowaypoint drains in both
// cases, because closing the port first would only lose connections that are
// already arriving. ?inboundonly has no effect, because all of a waypoint's
// traffic is inbound.
func (s *Server) serveDrainListeners(w http.ResponseWriter, r *http.Request) {
	writeOK(w)
	s.dataSources.StartDrain(r.URL.Query().Has("skip_exit"))
}

// quitHandler returns a handler that logs logMessage, which identifies the port
// that received the request, and terminates the process.
func (s *Server) quitHandler(logMessage string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		writeOK(w)
		s.log.Info(logMessage)
		s.dataSources.Quit()
	}
}

// healthcheckHandler returns a handler that makes /ready and /server_info
// report DRAINING if healthy is false, and undoes that if healthy is true. As
// with Istio's agent, the pod's readiness on port 15021 is not affected.
func (s *Server) healthcheckHandler(healthy bool) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		s.healthcheckFailed.Store(!healthy)
		writeOK(w)
	}
}

// serveReopenLogs reopens the access log files, typically for logrotate's
// postrotate script. Logs on standard output do not need it.
func (s *Server) serveReopenLogs(w http.ResponseWriter, _ *http.Request) {
	if err := s.dataSources.ReopenLogs(); err != nil {
		s.log.Warn("failed to reopen some access logs", "error", err)
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	writeOK(w)
}
