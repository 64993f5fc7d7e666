package node

import (
	"fmt"
	"io"
	"net"
	"sync"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// relay copies data between the tunnel t and an application's connection as
// ztunnel does. Whatever ends one direction, the receiver sees a half-close. If
// the waypoint is still sending when both have ended, t is reset with code.
func relay(t message.TransportConn, app *net.TCPConn, code message.ResetCode) {
	var wg sync.WaitGroup
	wg.Go(func() {
		_, _ = io.Copy(app, t)
		_ = app.CloseWrite()
	})
	_, _ = io.Copy(t, app)
	_ = t.CloseWrite()
	wg.Wait()
	t.Reset(code)
	_ = app.Close()
}

// socketPair returns the two ends of a TCP connection on loopback.
func socketPair() (app, node *net.TCPConn, err error) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = l.Close() }()
	app, err = net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
	if err != nil {
		return nil, nil, err
	}
	node, err = l.AcceptTCP()
	if err == nil && node.RemoteAddr().String() != app.LocalAddr().String() {
		_ = node.Close()
		err = fmt.Errorf("another program connected to %v", l.Addr())
	}
	if err != nil {
		_ = app.Close()
		return nil, nil, err
	}
	return app, node, nil
}
