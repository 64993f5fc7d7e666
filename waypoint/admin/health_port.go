package admin

import (
	"context"
	"log/slog"
	"net/http"
	"strings"
	"time"
)

// healthHandler returns the handler for port 15021. Like the Envoy listener in
// front of Istio's agent, it serves only the readiness path and responds with
// 404 otherwise.
func (s *Server) healthHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != readyPath {
			w.WriteHeader(http.StatusNotFound)
			return
		}
		s.serveReadiness(w, r)
	})
}

const readyPath = "/healthz/ready"

// serveReadiness serves the readiness probe: 200 without a body, or 503 with
// the reason. Each reason is logged once, because a starting pod is probed
// every second.
func (s *Server) serveReadiness(w http.ResponseWriter, r *http.Request) {
	level, line := slog.LevelInfo, "Envoy proxy is ready"
	if err := s.checkReady(); err != nil {
		level = slog.LevelWarn
		line = "Envoy proxy is NOT ready: " + err.Error()
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	} else if strings.HasPrefix(r.UserAgent(), "kube-probe/") {
		// Traffic begins after this probe, possibly before a running "waypoint
		// top" has connected to the new pod. Count routes for its usual 30
		// seconds, so that top misses no request during a rollout.
		s.onFirstReady.Do(func() { s.dataSources.MetricsRegistry().Routes.Snapshot() })
	}
	if s.lastProbeMessage.Swap(line) != line {
		s.log.Log(context.Background(), level, line)
	}
}

// checkReady returns nil if the pod may receive traffic. The first time it
// does, it records the startup duration.
func (s *Server) checkReady() error {
	err := s.dataSources.Ready()
	if err == nil {
		s.startupDuration.CompareAndSwap(nil, new(time.Since(s.dataSources.StartTime())))
	}
	return err
}
