package cluster

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// TestConnectionCloseHeaderClosesGracefully verifies that an endpoint that
// responds with "Connection: close" sees a normal close and not a reset, which
// it would log as an error.
func TestConnectionCloseHeaderClosesGracefully(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	defer func() { _ = l.Close() }()
	ended := make(chan error, 1)
	go func() {
		c, err := l.Accept()
		if err != nil {
			ended <- err
			return
		}
		defer func() { _ = c.Close() }()
		r := bufio.NewReader(c)
		if _, err = http.ReadRequest(r); err == nil {
			fmt.Fprint(c, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
			_, err = io.Copy(io.Discard, r)
		}
		ended <- err
	}()
	_, c := newSingleCluster(t, &compiled.Cluster{
		Endpoints: []*compiled.Endpoint{newTestEndpoint(l.Addr().String(), 1, 0, 0)},
	})
	testutil.NoError(t, sendGet(c.Hosts()[0]))
	if err := <-ended; err != nil {
		t.Error(err)
	}
}
