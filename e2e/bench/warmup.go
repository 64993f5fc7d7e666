package bench

import (
	"context"
	"errors"

	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
)

// warmRequests is enough for every upstream connection's handshake and SETTINGS to be over, and for lazy set-up.
const warmupRequestCount = 200

// warm is the one slow client. It also shows that policy is in force: a proxy that lets everything through has it easy.
func (s *measurement) warmUp(ctx context.Context, warmTunnel func(*measurement, *load.Tunnel) error) error {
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
		warmTunnel = warmHTTP1
	}
	return warmTunnel(s, t)
}

func warmHTTP1(s *measurement, t *load.Tunnel) error {
	for range warmupRequestCount {
		if err := t.Do(s.request); err != nil {
			return err
		}
	}
	return errors.Join(t.Do(s.target.DeniedPost("/")), t.Close())
}

// warmUpload sends small uploads; a GET is what policy must refuse.
func warmUpload(s *measurement, t *load.Tunnel) error {
	small := s.target.Upload(1)
	for range warmupRequestCount {
		if err := t.Do(small); err != nil {
			return err
		}
	}
	return errors.Join(t.Do(s.target.DeniedGet("/")), t.Close())
}
