package waypoint_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A countingWriter is a middleware's wrapper around an http.ResponseWriter. It
// counts the response body bytes that pass through it.
type countingWriter struct {
	http.ResponseWriter
	bytesWritten *atomic.Int64
}

func (c countingWriter) Write(p []byte) (int, error) {
	c.bytesWritten.Add(int64(len(p)))
	return c.ResponseWriter.Write(p)
}

func (c countingWriter) Unwrap() http.ResponseWriter { return c.ResponseWriter }

// TestMiddlewareUpdateDuringRequests changes a middleware's configuration while
// requests are inside the middleware. It verifies that the requests continue,
// unless a policy denies them. Every call of the middleware must return.
func TestMiddlewareUpdateDuringRequests(t *testing.T) {
	for _, wraps := range []bool{false, true} {
		t.Run(fmt.Sprint("with a writer of its own: ", wraps), func(t *testing.T) {
			var inside, bytes atomic.Int64
			m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts, addWasmPluginFilter)
			m.extensions = append(m.extensions,
				extend.Middleware("gate", func(c struct{ Closed string }) func(http.Handler) http.Handler {
					return func(next http.Handler) http.Handler {
						return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
							inside.Add(1)
							defer inside.Add(-1)
							if r.URL.Path == c.Closed {
								w.WriteHeader(http.StatusForbidden)
								return
							}
							if wraps {
								w = countingWriter{w, &bytes}
							}
							next.ServeHTTP(w, r)
						})
					}
				}))
			m.startHTTPBackend(serveEndlessEcho)
			m.pushWasmPluginConfig("oci://gowaypoint.invalid/gate", `{}`)
			m.startWaypoint()
			c := m.newHBONEClient("sleep")
			begin := func(path string) []echoStream {
				all := []echoStream{
					c.openWebSocket(t, path), openEchoStream(t, c.http1Client(httpServiceAddr), path),
					openEchoStream(t, c.http2Client(httpServiceAddr), path),
				}
				for _, s := range all {
					s.checkEcho(t)
				}
				return all
			}
			deniedStreams, allowed := begin("/hello/refused"), begin("/hello/allowed")

			m.pushConfigAndWait(t, func() {
				m.pushWasmPluginConfig("oci://gowaypoint.invalid/gate", `{"Closed": "/hello/allowed"}`)
			})
			m.pushConfigAndWait(t, func() { m.editMainListener(withDenyPolicyForPath(t, "/hello/refused")) })
			for i, o := range deniedStreams {
				if _, err := o.reader.Read(make([]byte, 1)); err == nil || err == io.EOF {
					t.Errorf("request %d: Read() = %v, want a reset", i, err)
				}
			}
			before := bytes.Load()
			for _, o := range allowed {
				o.checkEcho(t)
			}
			// WebSocket data after a 101 response is not a body, so it is not
			// counted.
			if passed := bytes.Load() - before; wraps && passed != 2*int64(len("tick")) {
				t.Errorf("the middleware saw %d bytes since the push, want 8", passed)
			}
			testutil.Within(t, testutil.WaitLimit, func() error {
				if n := inside.Load(); n != int64(len(allowed)) {
					return fmt.Errorf("%d calls for %d requests", n, len(allowed))
				}
				return nil
			})
		})
	}
}

// TestCustomRateLimitFilterOverridesBuiltIn verifies that a custom filter named
// "ratelimit" takes precedence over the built-in one.
func TestCustomRateLimitFilterOverridesBuiltIn(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, addWasmPluginFilter)
	m.extensions = append(m.extensions, extend.Filter("ratelimit", func(c struct{ Status int }) extend.Hooks {
		return extend.Hooks{Request: func(*extend.Request) *extend.Reply { return &extend.Reply{Status: c.Status} }}
	}))
	m.pushWasmPluginConfig("oci://gowaypoint.invalid/ratelimit", `{"Status": 418}`)
	m.startWaypoint()
	status, _ := doRequest(t, m.newHBONEClient("sleep").http1Client(httpServiceAddr), "GET",
		"http://helloworld/hello",
		"")
	if status != 418 {
		t.Errorf("got status %d, want the custom filter's 418", status)
	}
}

// TestMiddlewareCannotHideBrokenUpload runs middleware that ignores the error
// from reading the request body, as logging middleware often does. The upstream
// must not take the bytes so far for a complete body.
func TestMiddlewareCannotHideBrokenUpload(t *testing.T) {
	t.Parallel()
	for name, replaceBody := range map[string]func(*http.Request){
		"buffered": func(r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			r.Body = io.NopCloser(strings.NewReader(string(body)))
		},
		"buffered with a new length": func(r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			r.Body = io.NopCloser(strings.NewReader(string(body)))
			r.ContentLength = int64(len(body))
		},
		"removed": func(r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			r.Body = http.NoBody
		},
		"streamed": func(r *http.Request) {
			original := r.Body
			out, in := io.Pipe()
			r.Body = out
			go func() {
				_, _ = io.Copy(in, original)
				_ = in.Close()
			}()
		},
	} {
		t.Run(name, func(t *testing.T) {
			entered, left := make(chan struct{}, 2), make(chan struct{}, 2)
			m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts, addWasmPluginFilter)
			m.extensions = append(m.extensions,
				newMiddlewareExtension("log", func(next http.Handler, w http.ResponseWriter, r *http.Request) {
					entered <- struct{}{}
					defer func() { left <- struct{}{} }()
					replaceBody(r)
					// If the request fails early, nothing reads the pipe.
					body := r.Body
					context.AfterFunc(t.Context(), func() { _ = body.Close() })
					next.ServeHTTP(w, r)
				}))
			m.pushWasmPluginConfig("oci://gowaypoint.invalid/log", "")
			completed := make(chan string, 2)
			m.startHTTPBackend(func(_ http.ResponseWriter, r *http.Request) {
				if _, err := io.ReadAll(r.Body); err == nil {
					completed <- r.URL.Path
				}
			})
			m.startWaypoint()
			client := m.newHBONEClient("sleep")
			conn, err := client.openTunnel(httpServiceAddr)
			testutil.NoError(t, err)
			fmt.Fprint(conn, "PUT /hello/broken HTTP/1.1\r\nhost: helloworld\r\ntransfer-encoding: chunked\r\n\r\n"+
				"a\r\nfirst half\r\n")
			<-entered
			_ = conn.Close()
			<-left
			doRequest(t, client.http1Client(httpServiceAddr), http.MethodPut, "http://helloworld/hello/whole", "all")
			if got := <-completed; got != "/hello/whole" {
				t.Errorf("the upstream received a complete body for %s, want only /hello/whole", got)
			}
		})
	}
}

// TestMiddlewareCannotHideLostUpstream closes the connection to the endpoint's
// node during a response that has no Content-Length. The resulting error wraps
// io.EOF, but must not be mistaken for the end of the body.
func TestMiddlewareCannotHideLostUpstream(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts, addWasmPluginFilter)
	m.extensions = append(m.extensions,
		newMiddlewareExtension("wrap", func(next http.Handler, w http.ResponseWriter, r *http.Request) {
			next.ServeHTTP(countingWriter{w, new(atomic.Int64)}, r)
		}))
	m.pushWasmPluginConfig("oci://gowaypoint.invalid/wrap", "")
	pod := m.startHTTPBackend(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, "half")
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	})
	m.startWaypoint()

	resp, err := m.newHBONEClient("sleep").http1Client(httpServiceAddr).Get("http://helloworld/hello")
	testutil.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	_, err = io.ReadFull(resp.Body, make([]byte, len("half")))
	testutil.NoError(t, err)
	testutil.NoError(t, pod.lastSocket.Load().CloseWrite())
	if rest, err := io.ReadAll(resp.Body); err == nil {
		t.Errorf("the response ended normally after %q, want an error", "half"+string(rest))
	}
}
