package hbone

import (
	"crypto/tls"
	"io"
	"testing"
	"time"
)

func TestErrorAfterHandshakeIsReported(t *testing.T) {
	withTestAcceptor(t, func(a *testAcceptor) {
		a.OnError = func(c *Conn, err error) { a.recordEvent(c.RemoteAddr, " failed: ", err != nil) }
	}, func(a *testAcceptor) {
		client := tls.Client(a.dial("10.0.0.1"), &tls.Config{InsecureSkipVerify: true})
		go func() { _, _ = io.Copy(io.Discard, client) }()
		_, _ = io.WriteString(client, "GET /this-is-not-http2 HTTP/1.1\r\n\r\n")
		time.Sleep(time.Minute)
		a.checkEvents("10.0.0.1:1 failed: true")
	})
}
