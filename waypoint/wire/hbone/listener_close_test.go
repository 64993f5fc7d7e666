package hbone

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
)

// A slowCloseListener is a listener whose Close blocks until the test closes
// unblockClose. Accept fails as soon as Close is called. A TCP listener can
// also fail Accept before Close returns.
type slowCloseListener struct {
	net.Listener
	closeStarted, unblockClose chan struct{}
}

func (l *slowCloseListener) Accept() (net.Conn, error) {
	<-l.closeStarted
	return nil, net.ErrClosed
}

func (l *slowCloseListener) Close() error {
	close(l.closeStarted)
	<-l.unblockClose
	return nil
}

func TestServeReturnsAfterListenerIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &slowCloseListener{closeStarted: make(chan struct{}), unblockClose: make(chan struct{})}
		ctx, cancel := context.WithCancel(t.Context())
		served := make(chan error, 1)
		go func() { served <- (&Acceptor{Logger: slog.Default()}).Serve(ctx, l) }()

		cancel()
		synctest.Wait()
		returnedEarly := len(served) > 0
		close(l.unblockClose)
		if returnedEarly {
			t.Error("Serve returned while the listener was still open")
		}
		if err := <-served; err != nil {
			t.Errorf("Serve returned %v, want nil", err)
		}
	})
}
