package protocol

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"

	"golang.org/x/net/http2"
)

// roundTripSmallRequest sends a request for /small on c and checks the
// response.
func roundTripSmallRequest(c hbonepeer.Tunnel) error {
	if _, err := io.WriteString(c, "GET /small HTTP/1.1\r\nHost: helloworld\r\n\r\n"); err != nil {
		return err
	}
	return readSmallResponse(c)
}

// readSmallResponse reads and checks the response to a request for /small. It
// resets the tunnel if the response takes longer than a minute.
func readSmallResponse(c hbonepeer.Tunnel) error {
	late := time.AfterFunc(6*defaultTimeout, func() { c.Reset(http2.ErrCodeCancel) })
	defer late.Stop()
	resp, err := http.ReadResponse(bufio.NewReaderSize(c, 512), nil)
	if err != nil {
		return err
	}
	body, err := io.ReadAll(resp.Body)
	if err == nil && (resp.StatusCode != http.StatusOK || string(body) != "small") {
		err = fmt.Errorf(`response = %d %q, want 200 "small"`, resp.StatusCode, body)
	}
	return errors.Join(err, resp.Body.Close())
}

const (
	largeBodySize = 150_000_000
	// endlessBodySize is the declared length of a slow transfer. The body must
	// outlast the test, however slow the machine is.
	endlessBodySize = 100 * largeBodySize

	slowTransferChunkSize = 16 << 10
	slowTransferPause     = 50 * time.Millisecond
)

// bodyPattern is the byte sequence that is repeated to form bodies. Its length
// is not a multiple of any buffer size.
var bodyPattern = func() []byte {
	b := make([]byte, 65_521)
	for i := range b {
		b[i] = byte(i*7 + i>>8)
	}
	return b
}()

// beginLargeTransfer writes the request headers for path: a GET for a download,
// or otherwise a POST with a Content-Length of largeBodySize, or of
// endlessBodySize for a slow upload.
func beginLargeTransfer(c io.Writer, path string) error {
	method, length := "POST", fmt.Sprintf("Content-Length: %d\r\n", largeBodySize)
	switch path {
	case "/download", "/endless-download", "/slow-download":
		method = "GET"
		length = ""
	case "/swallow", "/slow-upload":
		length = fmt.Sprintf("Content-Length: %d\r\n", endlessBodySize)
	}
	_, err := fmt.Fprintf(c, "%s %s HTTP/1.1\r\nHost: helloworld\r\n%s\r\n", method, path, length)
	return err
}

// transferLargeBody downloads, uploads or echoes a whole large body, depending
// on path, and verifies the result.
func transferLargeBody(c hbonepeer.Tunnel, path string) error {
	if err := beginLargeTransfer(c, path); err != nil {
		return err
	}
	sent := make(chan error, 1)
	go func() {
		if path == "/download" {
			sent <- nil
			return
		}
		sent <- writeLargePatternBody(c)
	}()
	resp, err := http.ReadResponse(bufio.NewReaderSize(c, 64<<10), nil)
	if err != nil {
		return err
	}
	if path == "/upload" {
		body, readErr := io.ReadAll(resp.Body)
		if string(body) != strconv.Itoa(largeBodySize) {
			err = fmt.Errorf("the pod received %q bytes, want %d", body, largeBodySize)
		}
		err = errors.Join(err, readErr)
	} else {
		err = verifyLargePatternBody(resp.Body)
	}
	return errors.Join(err, <-sent, resp.Body.Close())
}

func writeLargePatternBody(w io.Writer) error {
	for left := largeBodySize; left > 0; left -= len(bodyPattern) {
		if _, err := w.Write(bodyPattern[:min(left, len(bodyPattern))]); err != nil {
			return err
		}
	}
	return nil
}

func verifyLargePatternBody(r io.Reader) error {
	buf := make([]byte, len(bodyPattern))
	for left := largeBodySize; left > 0; left -= len(bodyPattern) {
		p := buf[:min(left, len(buf))]
		if _, err := io.ReadFull(r, p); err != nil {
			return fmt.Errorf("reading with %d bytes left: %w", left, err)
		}
		if !bytes.Equal(p, bodyPattern[:len(p)]) {
			return fmt.Errorf("the body differs from the one sent, with %d bytes left", left)
		}
	}
	return nil
}

// typicalResponseBytes is the size in bytes of a typical response body.
const typicalResponseBytes = 50_000

// newTransferBackend returns a pod application that serves small responses and
// large or slow transfers.
func newTransferBackend(t *testing.T) func(net.Conn) {
	mux := http.NewServeMux()
	mux.HandleFunc("/small", func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // the client detects a failure
		_, _ = io.WriteString(w, "small")
	})
	mux.HandleFunc("/page", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(typicalResponseBytes))
		_, _ = w.Write(bodyPattern[:typicalResponseBytes]) // the client detects a failure
	})
	mux.HandleFunc("/download", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(largeBodySize))
		_ = writeLargePatternBody(w)
	})
	mux.HandleFunc("/upload", func(w http.ResponseWriter, r *http.Request) {
		if err := verifyLargePatternBody(r.Body); err != nil {
			_, _ = io.WriteString(w, err.Error())
			return
		}
		_, _ = io.WriteString(w, strconv.Itoa(largeBodySize))
	})
	mux.HandleFunc("/echo", func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).EnableFullDuplex() // the client detects a failure
		w.Header().Set("Content-Length", strconv.Itoa(largeBodySize))
		_, _ = io.Copy(w, r.Body)
	})
	mux.HandleFunc("/swallow", func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) })
	mux.HandleFunc("/endless-download", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(endlessBodySize))
		for {
			if _, err := w.Write(bodyPattern); err != nil {
				return
			}
		}
	})
	mux.HandleFunc("/slow-download", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(endlessBodySize))
		for {
			if _, err := w.Write(bodyPattern[:slowTransferChunkSize]); err != nil {
				return
			}
			time.Sleep(slowTransferPause)
		}
	})
	mux.HandleFunc("/slow-upload", func(_ http.ResponseWriter, r *http.Request) {
		buf := make([]byte, slowTransferChunkSize)
		for {
			if _, err := r.Body.Read(buf); err != nil {
				return
			}
			time.Sleep(slowTransferPause)
		}
	})
	return backendFromHandler(t, mux)
}

// backendFromHandler returns a pod application that serves h on each connection
// passed to it.
func backendFromHandler(t *testing.T, h http.Handler) func(net.Conn) {
	l := &chanListener{conns: make(chan net.Conn), closed: make(chan struct{})}
	server := &http.Server{Handler: h, ReadHeaderTimeout: time.Minute}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = server.Serve(l) // returns after Close
	}()
	t.Cleanup(func() {
		_ = server.Close()
		<-done
	})
	return l.deliver
}

// A chanListener is a [net.Listener] that accepts the connections passed to its
// deliver method.
type chanListener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l *chanListener) deliver(c net.Conn) {
	select {
	case l.conns <- c:
	case <-l.closed:
		_ = c.Close() // the test has ended
	}
}

func (l *chanListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *chanListener) Close() error {
	close(l.closed)
	return nil
}
func (l *chanListener) Addr() net.Addr { return &net.TCPAddr{} }
