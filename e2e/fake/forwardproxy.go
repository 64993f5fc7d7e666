package fake

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
)

// forwardProxy accepts a CONNECT request, writes its method and target into the
// tunnel, and then echoes the client's bytes.
func forwardProxy(_ *Pod, l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer func() { _ = c.Close() }()
			b := bufio.NewReader(c)
			r, err := http.ReadRequest(b)
			if err != nil {
				_, _ = io.WriteString(c, "no request;")
				return
			}
			fmt.Fprintf(c, "HTTP/1.1 200 OK\r\n\r\n%s %s;", r.Method, r.Host)
			_, _ = io.Copy(c, b)
		}()
	}
}

