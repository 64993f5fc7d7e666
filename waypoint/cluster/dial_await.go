package cluster

import (
	"context"
	"errors"
)

// maxAbandonedDials is the number of dials per host that may continue without a
// caller. Clients that keep giving up on a dead node would otherwise hold a
// socket per request until the connect timeout.
const maxAbandonedDials = 100

// awaitDial calls dial on a new goroutine and returns its result. If ctx is
// done first, awaitDial returns a *ConnectError. The dial then continues until
// the connect timeout, as in Envoy, and its connection is passed to release.
//
// A caller with a timeout shorter than a handshake would otherwise never get a
// connection. Examples are an impatient client of a distant node, and a call to
// a rate limit service with a timeout of 20 ms.
func awaitDial[Conn any](
	ctx context.Context, h *Host, dial func(context.Context) (Conn, error), release func(Conn),
) (Conn, error) {
	var conn, none Conn
	var err error
	dialCtx, cancel := context.WithCancel(h.cluster.manager.ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer cancel()
		conn, err = dial(dialCtx)
	}()
	select {
	case <-done:
		return conn, err
	case <-ctx.Done():
	}

	continues := h.abandonedDials.Add(1) <= maxAbandonedDials
	if !continues {
		cancel()
	}
	go func() {
		defer h.abandonedDials.Add(-1)
		<-done
		if err == nil {
			release(conn)
		} else if _, failed := errors.AsType[*ConnectError](err); failed && continues {
			h.ReportOutcome(OutcomeConnectFailed)
		}
	}()
	return none, poolWaitError(ctx)
}
