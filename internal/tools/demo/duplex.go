package demo

import (
	"io"
	"net/http"
	"sync/atomic"
)

// serveDuplex passes r to the reverse proxy h, and lets the response start
// while the client is still sending, as it can in the mesh.
func serveDuplex(h http.Handler, w http.ResponseWriter, r *http.Request) {
	duplex := &duplexWriter{ResponseWriter: w}
	if r.ProtoMajor == 1 && r.ContentLength != 0 && http.NewResponseController(w).EnableFullDuplex() == nil {
		duplex.body = &trackedBody{ReadCloser: r.Body}
		r = r.WithContext(r.Context()) // a handler must not change the server's request
		r.Body = duplex.body
	}
	h.ServeHTTP(duplex, r)
}

// A duplexWriter writes a response while the request body is being forwarded.
type duplexWriter struct {
	http.ResponseWriter
	body *trackedBody // nil unless the request is HTTP/1 and has a body
}

func (w *duplexWriter) WriteHeader(status int) {
	if status == http.StatusContinue {
		// The backend's 100 makes the transport read the body, and net/http then
		// sends a 100 of its own.
		return
	}
	if status >= http.StatusOK && w.body != nil && !w.body.ended.Load() {
		// Like the waypoint, do not look for another request after a body that
		// may never be read to its end.
		w.Header().Set("Connection", "close")
	}
	w.ResponseWriter.WriteHeader(status)
}

// Unwrap lets [http.ResponseController] flush and hijack the connection.
func (w *duplexWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// A trackedBody is a request body that records when it has been read to its
// end.
type trackedBody struct {
	io.ReadCloser
	ended atomic.Bool
}

func (b *trackedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err == io.EOF {
		b.ended.Store(true)
	}
	return n, err
}
