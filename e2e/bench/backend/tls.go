package backend

import (
	"bytes"
	"crypto/tls"
	"fmt"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
)

// RequireTLS makes the application serve HTTPS in later tunnels. It then supports
// only GET /.
func (s *Server) RequireTLS(config *tls.Config) { s.applicationTLS.Store(config) }

// serveTLS serves the requests in a tunnel that carries TLS, until the client
// closes it.
func (s *Server) serveTLS(st *h2.Stream, config *tls.Config) {
	conn := tls.Server(hbone.ToNetConn(st.AsTunnelConn()), config)
	defer func() { _ = conn.Close() }()
	buf := make([]byte, maxRequestHeaderBytes)
	for {
		// Both proxies send a request's headers in one record.
		n, err := conn.Read(buf)
		if n == 0 && err != nil {
			return
		}
		if !bytes.HasPrefix(buf[:n], getRootRequestPrefix) || !bytes.HasSuffix(buf[:n], crlfcrlf) {
			s.failStream(st, fmt.Errorf("unexpected request %q", buf[:n]))
			return
		}
		s.requestCount.Add(1)
		if _, err := conn.Write(defaultResponse); err != nil {
			return
		}
	}
}
