package ztun

import (
	"context"
	"errors"
	"net"
	"sync"
)

// acceptLoop calls serve in a new goroutine for each connection on listener.
// When the listener is closed, it closes the open connections and waits for
// their goroutines.
func acceptLoop(listener net.Listener, serve func(context.Context, net.Conn)) error {
	ctx, cancel := context.WithCancel(context.Background())
	var connections sync.WaitGroup
	defer connections.Wait()
	defer cancel()
	for {
		conn, err := listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err != nil {
			return err
		}
		connections.Go(func() {
			// Unblocks serve on shutdown.
			stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
			defer stop()
			serve(ctx, conn)
		})
	}
}

// resetConn closes conn with a TCP reset, as ztunnel does when it rejects a
// connection.
func resetConn(conn net.Conn) error {
	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // otherwise the client would see EOF
	}
	return conn.Close()
}
