package node

import (
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"syscall"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// relay copies data between the tunnel t and an application's connection as
// ztunnel does. A TCP reset from the application becomes CONNECT_ERROR, and a
// stream reset with an error becomes a TCP reset. Whatever else ends one
// direction, the receiver sees a half-close. If the waypoint is still sending
// when both have ended, t is reset with code.
func relay(t message.TransportConn, app *net.TCPConn, code message.ResetCode) {
	abortOn := func(err error) {
		if isAbort(err) {
			t.Reset(message.ConnectError)
			_ = app.SetLinger(0)
			_ = app.Close()
		}
	}
	appEnded := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		_, err := io.Copy(app, t)
		if isSocketReset(err) {
			<-appEnded // A response that came before the reset goes first.
		}
		abortOn(err)
		_ = app.CloseWrite()
	})
	_, err := io.Copy(t, app)
	abortOn(err)
	_ = t.CloseWrite()
	close(appEnded)

	wg.Wait()
	t.Reset(code)
	_ = app.Close()
}

// isAbort reports whether ztunnel ends both directions at once after a copy has
// failed with err. It takes NO_ERROR and CANCEL for a close.
func isAbort(err error) bool {
	if reset, ok := errors.AsType[*message.ResetError](err); ok {
		return reset.ResetByPeer && reset.Code != message.NoError && reset.Code != message.Cancel
	}
	return isSocketReset(err)
}

// isSocketReset reports whether err means that the application has sent a TCP
// reset. After its close, that shows as a broken pipe.
func isSocketReset(err error) bool {
	return errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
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
