//go:build envoy

package accesslog

import (
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
)

// clientBackendSyncChannels synchronizes the test client with the faulty
// backend. It maps strings to channels, which are closed to signal an event:
//   - The key is a request's query string: the backend has started to hang.
//   - The key is a request's path: the client has received the start of the
//     response.
var clientBackendSyncChannels sync.Map

func getSyncChannelForRequest(ut *sidebyside.ProxyUnderTest, query string) chan struct{} {
	c, _ := clientBackendSyncChannels.LoadOrStore(ut.Name+"?"+query, make(chan struct{}))
	return c.(chan struct{})
}

// signalResponseStarted notifies the pod that the client has received the start
// of the response for path. It may be called several times for the same path.
func signalResponseStarted(ut *sidebyside.ProxyUnderTest, path string) {
	if _, loaded := clientBackendSyncChannels.LoadOrStore(ut.Name+" has "+path, nil); !loaded {
		close(getSyncChannelForRequest(ut, path))
	}
}

// awaitResponseStarted waits until the client that requested path has received
// the start of the response, which shows that the proxy has forwarded it.
func awaitResponseStarted(ut *sidebyside.ProxyUnderTest, path string) {
	select {
	case <-getSyncChannelForRequest(ut, path):
	case <-time.After(responseTimeout): // the log comparison will fail
	}
}

// responseTimeout is how long a client waits for a response.
const responseTimeout = 15 * time.Second

// servePod is the pod's application. The last segment of a request's path
// selects its behavior.
func servePod(ut *sidebyside.ProxyUnderTest, c *sidebyside.Conn) {
	if b, err := c.Peek(1); err == nil && b[0] == 'x' { // a TCP client
		if c.Buffered() == len(tcpResetServiceName)+1 {
			_, _ = io.WriteString(c, "x") // the client may have disconnected
			_, _ = c.Discard(c.Buffered())
			_, _ = c.Peek(1) // wait until the client has received it
			c.ResetTunnel()
			return
		}
		_, _ = io.Copy(c, c.Reader) // the client may have disconnected
		return
	}
	c.ServeHTTP1(func(r *http.Request) bool {
		write := func(text string) bool {
			_, err := io.WriteString(c, text)
			return err == nil
		}
		switch behavior := r.URL.Path[strings.LastIndexByte(r.URL.Path, '/')+1:]; behavior {
		case "hang": // until the proxy closes the connection
			if r.URL.RawQuery != "" {
				close(getSyncChannelForRequest(ut, r.URL.RawQuery))
			}
			_, _ = c.Peek(1)
			return false
		case "close":
			return false
		case "reset":
			c.ResetTunnel()
			return false
		case "cut":
			write("HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\nhalf")
			return false
		case "cut-reset":
			write("HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\nhalf")
			awaitResponseStarted(ut, r.URL.Path)
			c.ResetTunnel()
			return false
		case "garbage":
			return write("HELLO\r\n\r\n")
		case "hang-in-body":
			write("HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\nhalf")
			if r.URL.RawQuery != "" {
				awaitResponseStarted(ut, r.URL.RequestURI())
				close(getSyncChannelForRequest(ut, r.URL.RawQuery))
			}
			_, _ = c.Peek(1)
			return false
		case "page": // an error page from a non-gRPC application
			write("HTTP/1.1 503 No\r\ncontent-type: text/html\r\ncontent-length: 2\r\nconnection: close\r\n\r\nno")
			return false
		case "early":
			write("HTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\nHTTP/1.1 200 OK\r\ntransfer-encoding: " +
				"chunked\r\nconnection: close\r\n\r\n2\r\nok\r\n0\r\nx-sum: 1\r\n\r\n")
			return false
		case "websocket", "websocket-stays":
			write("HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: upgrade\r\n\r\nhello")
			if behavior == "websocket-stays" {
				_, _ = io.Copy(io.Discard, c.Reader) // until the client disconnects
			}
			return false
		case "retried", "503":
			write("HTTP/1.1 503 No\r\ncontent-length: 2\r\nconnection: close\r\n\r\nno")
			return false
		}
		if _, err := io.Copy(io.Discard, r.Body); err == nil {
			write("HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\nok")
		}
		// Do not reuse connections. A request on a reused connection that
		// closes would be retried (see docs/reference/envoy-differences.md),
		// and it is unpredictable which request that affects.
		return false
	})
}

// startHTTP2Server starts a plaintext HTTP/2 upstream server that is reached
// without HBONE, and returns its address.
func startHTTP2Server(ut *sidebyside.ProxyUnderTest) string {
	l := ut.ListenOnPodPort(http2Port)
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	server := &http.Server{Protocols: protocols,
		// A test server needs no timeouts.
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body) // an error shows in the response
			switch r.URL.Path[strings.LastIndexByte(r.URL.Path, '/')+1:] {
			case "hang":
				<-r.Context().Done()
			case "hang-in-body":
				_, _ = io.WriteString(w, "half")
				_ = http.NewResponseController(w).Flush()
				<-r.Context().Done()
			case "reset":
				panic(http.ErrAbortHandler)
			case "cut":
				_, _ = io.WriteString(w, "half")
				_ = http.NewResponseController(w).Flush()
				awaitResponseStarted(ut, r.URL.Path)
				panic(http.ErrAbortHandler)
			case "grpc":
				w.Header().Set("Content-Type", "application/grpc")
				w.Header().Set("Trailer", "Grpc-Status, Grpc-Message")
				_, _ = w.Write([]byte{0, 0, 0, 0, 0})
				w.Header().Set("Grpc-Status", "0")
			case "grpc-fails":
				w.Header().Set("Content-Type", "application/grpc")
				w.Header().Set("Grpc-Status", "14")
				w.Header().Set("Grpc-Message", "busy")
			default:
				_, _ = io.WriteString(w, "ok")
			}
		})}
	go func() { _ = server.Serve(l) }() // returns when the listener closes
	return l.Addr().String()
}
