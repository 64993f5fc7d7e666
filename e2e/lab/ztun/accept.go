package ztun

import (
	"context"
	"errors"
	"net"
	"sync"
)

// accept serves each connection of a listener, until that is closed: then it cuts them, and waits for their ends.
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
			stop := context.AfterFunc(ctx, func() { _ = conn.Close() }) // cuts what is open
			defer stop()
			serve(ctx, conn)
		})
	}
}

// refuse ends a connection as a ztunnel does that takes none: by a reset.
func resetConn(conn net.Conn) error {
	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // without it, the client sees an end
	}
	return conn.Close()
}
