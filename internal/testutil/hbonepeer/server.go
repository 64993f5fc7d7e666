package hbonepeer

import (
	"context"
	"net"

	"golang.org/x/net/http2"
)

// Serve calls [NewServerConn] for each connection of l, which is usually a TLS
// listener. When l is closed, Serve closes the connections and returns.
func Serve(l net.Listener, handler func(*Stream, string), opts ...Option) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	for {
		nc, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			stop := context.AfterFunc(ctx, func() { _ = nc.Close() })
			defer stop()
			if c, err := NewServerConn(nc, handler, opts...); err == nil {
				<-c.Done()
			}
			_ = nc.Close()
		}()
	}
}

// Socket returns an application's end of a new TCP connection, whose other end
// is relayed to the tunnel with [Tunnel.Relay]. On error, it resets the tunnel.
func (t Tunnel) Socket() (*net.TCPConn, error) {
	near, far, err := socketPair()
	if err != nil {
		t.Reset(http2.ErrCodeConnect)
		return nil, err
	}
	go t.Relay(near)
	return far, nil
}

func socketPair() (near, far *net.TCPConn, err error) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = l.Close() }() // only one connection is accepted
	if near, err = net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr)); err != nil {
		return nil, nil, err
	}
	if far, err = l.AcceptTCP(); err != nil {
		_ = near.Close() // the Accept error is returned instead
	}
	return near, far, err
}
