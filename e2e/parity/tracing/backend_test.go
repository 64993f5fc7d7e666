//go:build envoy

package tracing

import (
	"io"
	"net/http"
	"strconv"
	"strings"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
)

// serveBackend runs the backend on a tunnel, using the HTTP version that the
// proxy sends. The request's path selects the response.
func (tr *trafficRecorder) serveBackend(c *sidebyside.Conn) {
	if first, err := c.Peek(3); err == nil && string(first) == "PRI" {
		(&http2.Server{}).ServeConn(c.AsNetConn(), &http2.ServeConnOpts{Handler: tr})
		return
	}
	c.ServeHTTP1(func(r *http.Request) bool {
		tr.recordRequest(r)
		status, headers := "200 OK", ""
		if code, ok := strings.CutPrefix(r.URL.Path, "/status/"); ok {
			status = code + " Told"
		}
		if code, ok := strings.CutPrefix(r.URL.Path, "/grpc/"); ok {
			headers = "content-type: application/grpc\r\ngrpc-status: " + code + "\r\ngrpc-message: so it is\r\n"
		}
		if r.URL.Path == "/hang-up" {
			return false
		}
		_, err := io.WriteString(c, "HTTP/1.1 "+status+"\r\n"+headers+"content-length: 2\r\n\r\nok")
		return err == nil
	})
}

// ServeHTTP is the backend's HTTP/2 handler. Unlike the HTTP/1.1 backend, it
// sends the gRPC status in trailers.
func (tr *trafficRecorder) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	tr.recordRequest(r)
	if code, ok := strings.CutPrefix(r.URL.Path, "/grpc/"); ok {
		w.Header().Set("Content-Type", "application/grpc")
		w.Header().Set(http.TrailerPrefix+"Grpc-Status", code)
		w.Header().Set(http.TrailerPrefix+"Grpc-Message", "so it is")
	}
	if code, ok := strings.CutPrefix(r.URL.Path, "/status/"); ok {
		if status, err := strconv.Atoi(code); err == nil {
			w.WriteHeader(status)
		}
	}
	if r.URL.Path == "/hang-up" {
		panic(http.ErrAbortHandler)
	}
	_, _ = io.WriteString(w, "ok") // the client may have disconnected
}
