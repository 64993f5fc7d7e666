package fake

import (
	"context"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync"
)

// sendBeforeSettings makes the new client c write the headers of req before it
// reads anything from the server, and returns the request to send.
//
// Go's HTTP/2 client does not send headers that exceed the limit in the
// server's SETTINGS frame. Without this function, whether such a request
// reaches the proxy would depend on how soon that frame arrives.
func sendBeforeSettings(c *http.Client, req *http.Request) *http.Request {
	ready := make(chan struct{})
	allowReads := sync.OnceFunc(func() { close(ready) })
	transport := c.Transport.(*http.Transport)
	dial := transport.DialContext
	transport.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return &delayedReadConn{Conn: conn, ready: ready, allowReads: allowReads}, nil
	}
	return req.WithContext(httptrace.WithClientTrace(req.Context(), &httptrace.ClientTrace{WroteHeaders: allowReads}))
}

// delayedReadConn is a connection whose reads block until ready is closed.
type delayedReadConn struct {
	net.Conn
	ready      <-chan struct{}
	allowReads func()
}

func (c *delayedReadConn) Read(p []byte) (int, error) {
	<-c.ready
	return c.Conn.Read(p)
}

func (c *delayedReadConn) Close() error {
	c.allowReads()
	return c.Conn.Close()
}
