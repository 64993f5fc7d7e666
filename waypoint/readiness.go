package waypoint

import (
	"errors"
	"fmt"

	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// Ready returns nil if the pod can receive traffic, or an error that explains
// why it cannot. The server is ready when all of these are true:
//   - Clusters and listeners have been accepted at least once.
//   - The first configuration is active, its ports are bound, and the
//     certificates that it needs are available.
//   - The server is not draining.
//
// Once the server is ready, losing the connection to istiod does not make it
// unready. A workload certificate that is about to expire does.
func (s *Server) Ready() error {
	if s.Draining() {
		return errors.New("server is terminated: draining")
	}
	if err := s.certMonitor.CheckExpiry(); err != nil {
		return err
	}
	if s.hasBeenReady.Load() {
		return nil
	}
	cds, lds := s.xds.Stats(xdsclient.TypeCluster), s.xds.Stats(xdsclient.TypeListener)
	config := s.activeConfig.Load()
	// One invalid resource causes a NACK of the whole response, but the other
	// resources are still applied. So also check the active configuration.
	if (cds.Accepted == 0 && len(config.Clusters) == 0) || (lds.Accepted == 0 && len(config.Listeners) == 0) {
		counts := fmt.Sprintf("cds updates: %d successful, %d rejected; lds updates: %d successful, %d rejected",
			cds.Accepted, cds.Rejected, lds.Accepted, lds.Rejected)
		if cds.Rejected+lds.Rejected > 0 {
			return errors.New("config received from XDS server, but was rejected: " + counts)
		}
		return errors.New("config not received from XDS server (is Istiod running?): " + counts)
	}
	if len(config.Listeners) == 0 {
		return errors.New("server is not live: no listener is active yet")
	}
	for _, l := range config.Listeners {
		if l.ConfigErr != nil {
			return fmt.Errorf("server is not live: listener %q was rejected: %w", l.Name, l.ConfigErr)
		}
		if l.TLS == nil {
			continue
		}
		ctx, err := s.tlsContexts.Server(l.TLS.Key, l.TLS.Context)
		if err != nil {
			return fmt.Errorf("server is not live: listener %q: %w", l.Name, err)
		}
		if err := ctx.CheckSecrets(); err != nil {
			return fmt.Errorf("server is not live: listener %q is waiting for its secrets: %w", l.Name, err)
		}
	}
	if err := s.configUpdater.BindError(); err != nil {
		return fmt.Errorf("server is not live: %w", err)
	}
	if !s.tunnelServer.IsListening(config) {
		return errors.New("server is not live: its ports are not open yet")
	}
	s.hasBeenReady.Store(true)
	return nil
}
