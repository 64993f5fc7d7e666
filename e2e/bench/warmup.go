package bench

import (
	"context"
	"errors"

	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
)

// warmupRequestCount is enough requests to complete the handshake and the
// SETTINGS exchange of every upstream connection, as well as any lazy
// initialization.
const warmupRequestCount = 200

// warmUp opens a single tunnel and runs warmTunnel on it, or warmUpHTTP1 if
// warmTunnel is nil. Warming up also verifies that the policy is enforced,
// because a proxy that allows everything would have an unfair advantage.
func (s *scenarioRun) warmUp(ctx context.Context, warmTunnel func(*scenarioRun, *load.Tunnel) error) error {
	c, err := load.Dial(ctx, s.target)
	if err != nil {
		return err
	}
	defer c.Close()
	t, err := c.OpenTunnel()
	if err != nil {
		return err
	}
	if warmTunnel == nil {
		warmTunnel = warmUpHTTP1
	}
	return warmTunnel(s, t)
}

func warmUpHTTP1(s *scenarioRun, t *load.Tunnel) error {
	for range warmupRequestCount {
		if err := t.Do(s.request); err != nil {
			return err
		}
	}
	if s.proxyOnlyCopiesBytes {
		return t.Close() // a relay has no policy to verify
	}
	return errors.Join(t.Do(s.target.NewDeniedPostRequest("/")), t.Close())
}

// warmUpWithUploads warms up the proxy with small uploads and verifies that the
// policy denies a GET.
func warmUpWithUploads(s *scenarioRun, t *load.Tunnel) error {
	small := s.target.NewUploadRequest(1)
	for range warmupRequestCount {
		if err := t.Do(small); err != nil {
			return err
		}
	}
	return errors.Join(t.Do(s.target.NewDeniedGetRequest("/")), t.Close())
}
