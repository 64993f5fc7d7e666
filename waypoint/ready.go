package waypoint

import (
	"errors"
	"fmt"

	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// Ready returns nil when the pod may be sent traffic: clusters and listeners have been accepted once, the first
// configuration is in force with its ports bound and the certificates that it needs, and the server is not draining. Once it
// was ready, an istiod that goes away does not change that; a certificate that is about to end does.
func (s *Server) Ready() error {
	if s.Draining() {
		return errors.New("server is terminated: draining")
	}
	if err := s.certMonitor.CheckExpiry(); err != nil {
		return err
	}
	if s.wasReady.Load() {
		return nil
	}
	cds, lds := s.xds.Stats(xdsclient.TypeCluster), s.xds.Stats(xdsclient.TypeListener)
	p := s.activeConfig.Load()
	// An answer is a NACK for one bad part; the others are in force all the same.
	if cds.Accepted == 0 && len(p.Clusters) == 0 || lds.Accepted == 0 && len(p.Listeners) == 0 {
		counts := fmt.Sprintf("cds updates: %d successful, %d rejected; lds updates: %d successful, %d rejected",
			cds.Accepted, cds.Rejected, lds.Accepted, lds.Rejected)
		if cds.Rejected+lds.Rejected > 0 {
			return errors.New("config received from XDS server, but was rejected: " + counts)
		}
		return errors.New("config not received from XDS server (is Istiod running?): " + counts)
	}
	if len(p.Listeners) == 0 {
		return errors.New("server is not live: no listener is active yet")
	}
	for _, l := range p.Listeners {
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
		if err := ctx.Ready(); err != nil {
			return fmt.Errorf("server is not live: listener %q is waiting for its secrets: %w", l.Name, err)
		}
	}
	if err := s.updater.BindError(); err != nil {
		return fmt.Errorf("server is not live: %w", err)
	}
	if !s.tunnels.IsListening(p) {
		return errors.New("server is not live: its ports are not open yet")
	}
	s.wasReady.Store(true)
	return nil
}
