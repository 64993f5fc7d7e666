package admin

import (
	"net/http"

	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"

	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// envoyServerState returns the proxy's state as an Envoy server state. LIVE
// means that the readiness probe succeeds.
func (s *Server) envoyServerState() adminv3.ServerInfo_State {
	switch {
	case s.dataSources.Draining(), s.healthcheckFailed.Load():
		return adminv3.ServerInfo_DRAINING
	case s.checkReady() == nil:
		return adminv3.ServerInfo_LIVE
	case s.dataSources.XDSClient().Stats(xdsclient.TypeCluster).Accepted == 0:
		return adminv3.ServerInfo_PRE_INITIALIZING
	}
	return adminv3.ServerInfo_INITIALIZING
}

// serveReady serves the admin port's /ready. It responds with the server state,
// and with status 200 only if that is LIVE.
func (s *Server) serveReady(w http.ResponseWriter, _ *http.Request) {
	state, status := s.envoyServerState(), http.StatusOK
	if state != adminv3.ServerInfo_LIVE {
		status = http.StatusServiceUnavailable
	}
	writeResponse(w, status, contentTypeText, state.String()+"\n")
}
