package hbone

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
)

// slowCloseListener fails Accept as soon as Close is called, but Close returns
// only after release is closed. A TCP listener behaves in the same way.
type slowCloseListener struct {
	net.Listener
	closing, release chan struct{}
}

func (l *slowCloseListener) Accept() (net.Conn, error) {
	<-l.closing
	return nil, net.ErrClosed
}

func (l *slowCloseListener) Close() error {
	close(l.closing)
	<-l.release
	return nil
}

func TestServeReturnsAfterListenerIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &slowCloseListener{closing: make(chan struct{}), release: make(chan struct{})}
		ctx, cancel := context.WithCancel(t.Context())
		served := make(chan error, 1)
		go func() { served <- (&Acceptor{Logger: slog.Default()}).Serve(ctx, l) }()

		cancel()
		synctest.Wait()
		returnedEarly := len(served) > 0
		close(l.release)
		if returnedEarly {
			t.Error("Serve returned while the listener was still open")
		}
		if err := <-served; err != nil {
			t.Errorf("Serve returned %v, want nil", err)
		}
	})
}
