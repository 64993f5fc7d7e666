package extendtest_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/extend/extendtest"
)

// These handlers simulate upstream endpoints that fail in different ways. The
// handlers that block do so until the waypoint cancels the request.
var (
	unresponsiveEndpoint = http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	stallingEndpoint     = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		writePartialResponse(w)
		<-r.Context().Done()
	})
	abortingEndpoint = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		writePartialResponse(w)
		panic(http.ErrAbortHandler)
	})
)

func writePartialResponse(w http.ResponseWriter) {
	_, _ = io.WriteString(w, "half")
	_ = http.NewResponseController(w).Flush()
}

const shortTimeout = 50 * time.Millisecond

func extensionUsingHTTPTimeoutHandler(d time.Duration) extend.Extension {
	return extensionFromMiddleware(func(next http.Handler) http.Handler {
		return http.TimeoutHandler(next, d, "too late")
	})
}

// deadlineExtension returns a middleware that calls next with a context that
// expires after shortTimeout. If wrapWriter is true, it also wraps the
// ResponseWriter.
func deadlineExtension(wrapWriter bool) extend.Extension {
	return extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), shortTimeout)
		defer cancel()
		if wrapWriter {
			w = uppercaseWriter{w}
		}
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

// earlyReturnExtension is a middleware that does not wait for the next handler.
// It runs that handler on a goroutine that does not recover from panics, and
// sends its own response after shortTimeout.
var earlyReturnExtension = extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
	go next.ServeHTTP(httptest.NewRecorder(), r)
	time.Sleep(shortTimeout)
	http.Error(w, "not today", http.StatusTeapot)
})

// backgroundExtension returns a middleware that runs the next handler on another
// goroutine and waits for it. It cancels that handler's context at the first
// write of the body, as a timeout might. If send is not nil, the middleware buffers
// the response, and calls send after the handler has returned.
func backgroundExtension(send func(http.ResponseWriter, *httptest.ResponseRecorder)) extend.Extension {
	return extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), time.Hour)
		defer cancel()
		recorder := httptest.NewRecorder()
		inner := cancelingWriter{w, cancel}
		if send != nil {
			inner.ResponseWriter = recorder
		}
		var wg sync.WaitGroup
		wg.Go(func() { next.ServeHTTP(inner, r.WithContext(ctx)) })
		wg.Wait()
		if send != nil {
			send(w, recorder)
		}
	})
}

// A cancelingWriter cancels a context after each write.
type cancelingWriter struct {
	http.ResponseWriter
	cancel context.CancelFunc
}

func (w cancelingWriter) Write(p []byte) (int, error) {
	defer w.cancel()
	return w.ResponseWriter.Write(p)
}

// A failingWriter passes each write on, and then reports that it failed.
type failingWriter struct{ http.ResponseWriter }

func (w failingWriter) Write(p []byte) (int, error) {
	n, _ := w.ResponseWriter.Write(p)
	return n, io.ErrShortWrite
}

// statusAborted is the status that sendGet returns if the response or the
// connection ends prematurely.
const statusAborted = 0

// sendGet sends a GET request to h and returns the status and body that the
// client receives.
func sendGet(h http.Handler) (status int, body string) {
	defer func() {
		if v := recover(); v != nil && v != http.ErrAbortHandler { //nolint:errorlint // compare the exact panic value
			panic(v)
		}
	}()
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://shop.test/", nil))
	return w.Code, w.Body.String()
}

// TestMiddlewareTimeoutsAndAborts verifies that a middleware's timeouts are
// enforced, and that a truncated response never appears complete to the client.
func TestMiddlewareTimeoutsAndAborts(t *testing.T) {
	for name, c := range map[string]struct {
		e        extend.Extension
		endpoint http.Handler
		status   int
		body     string // expected substring of the body
	}{
		"http.TimeoutHandler, in time": {
			extensionUsingHTTPTimeoutHandler(time.Minute), echoEndpoint, 201, "GET shop.test",
		},
		"http.TimeoutHandler, no answer": {
			extensionUsingHTTPTimeoutHandler(time.Second), unresponsiveEndpoint, 503, "too late",
		},
		"http.TimeoutHandler, half an answer": {
			extensionUsingHTTPTimeoutHandler(time.Second), stallingEndpoint, 503, "too late",
		},
		"http.TimeoutHandler, an answer that is cut": {
			extensionUsingHTTPTimeoutHandler(time.Minute), abortingEndpoint, 502, "",
		},
		"a deadline, no answer": {
			deadlineExtension(false), unresponsiveEndpoint, 504, "upstream request timeout",
		},
		"a deadline and its own writer, no answer": {
			deadlineExtension(true), unresponsiveEndpoint, 504, "UPSTREAM REQUEST TIMEOUT",
		},
		"a goroutine of its own, no answer":      {earlyReturnExtension, unresponsiveEndpoint, 418, "not today"},
		"a goroutine of its own, half an answer": {earlyReturnExtension, stallingEndpoint, 418, "not today"},
		"streams on another goroutine, and times out in the body": {
			backgroundExtension(nil), stallingEndpoint, statusAborted, "",
		},
		"its own writer, and an answer that is cut off": {
			extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
				next.ServeHTTP(uppercaseWriter{w}, r)
			}), abortingEndpoint, statusAborted, "",
		},
		"recovers from everything, and an answer that is cut off": {
			extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
				defer func() { _ = recover() }()
				next.ServeHTTP(uppercaseWriter{w}, r)
			}), abortingEndpoint, statusAborted, "",
		},
		"fails a write": {
			extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
				next.ServeHTTP(failingWriter{w}, r)
			}), stallingEndpoint, statusAborted, "",
		},
		"returns in the middle of the body": {
			extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
				wrote, notify := context.WithCancel(context.Background())
				go next.ServeHTTP(cancelingWriter{w, notify}, r)
				<-wrote.Done()
			}), stallingEndpoint, statusAborted, "",
		},
		"aborts": {
			extensionFromFunc(func(http.Handler, http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }),
			echoEndpoint, statusAborted, "",
		},
		"an answer of its own that is too long": {
			extensionFromFunc(func(_ http.Handler, w http.ResponseWriter, _ *http.Request) {
				for range 1025 {
					_, _ = w.Write(make([]byte, 1<<10))
				}
			}), echoEndpoint, 500, "",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := extendtest.Handler(t, c.e, "", c.endpoint)
			for range 3 { // a failure must not affect later requests
				if status, body := sendGet(h); status != c.status || !strings.Contains(body, c.body) {
					t.Errorf("response = %d %.40q, want %d %q", status, body, c.status, c.body)
				}
			}
		})
	}
}

// TestCutResponseNeverSucceeds has a middleware buffer a body until its timeout,
// and then send that part with any status. Only a status that reports a failure
// of the middleware's own may reach the client.
func TestCutResponseNeverSucceeds(t *testing.T) {
	const silent = 0 // the middleware writes nothing
	for _, upstream := range []int{200, 201, 404, 500} {
		for _, sent := range []int{silent, 200, 201, 302, 404, 500, 503} {
			h := extendtest.Handler(t, backgroundExtension(func(w http.ResponseWriter, got *httptest.ResponseRecorder) {
				if sent != silent {
					w.WriteHeader(sent)
					_, _ = w.Write(got.Body.Bytes())
				}
			}), "", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.WriteHeader(upstream)
				stallingEndpoint(w, r)
			}))
			want := sent
			if sent < 300 || sent == upstream {
				want = http.StatusBadGateway
			}
			if got, _ := sendGet(h); got != want {
				t.Errorf("the endpoint sent %d and the middleware %d: status = %d, want %d", upstream, sent, got, want)
			}
		}
	}
}

// TestTimeoutRaceYieldsCompleteResponse lets the timeout expire at many
// different points in a request. The client must receive either the complete
// response or a timeout error.
func TestTimeoutRaceYieldsCompleteResponse(t *testing.T) {
	whole := strings.Repeat("x", 100<<10)
	h := extendtest.Handler(t, extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
		d, _ := time.ParseDuration(r.Header.Get("Limit"))
		http.TimeoutHandler(next, d, "too late").ServeHTTP(w, r)
	}), "", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, whole) }))
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			for i := range 100 {
				w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "http://shop.test/", nil)
				r.Header.Set("Limit", (time.Duration(i*i) * time.Microsecond).String())
				h.ServeHTTP(w, r)
				body := w.Body.String()
				if (w.Code == http.StatusOK && body != whole) ||
					(w.Code != http.StatusOK && w.Code < http.StatusBadGateway) {
					t.Errorf("got status %d with %d bytes, want a complete 200 or a gateway error", w.Code, len(body))
				}
			}
		})
	}
	all.Wait()
}

// TestReadingBodyAfterNextFails has a middleware read the request body after
// the next handler has forwarded it. The read must return an error, not data
// from the response body.
func TestReadingBodyAfterNextFails(t *testing.T) {
	read := make(chan error, 1)
	h := extendtest.Handler(t, extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
		next.ServeHTTP(uppercaseWriter{w}, r)
		_, err := io.ReadAll(r.Body)
		read <- err
	}), "", echoEndpoint)
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "http://shop.test/", strings.NewReader("hello")))
	if err := <-read; !errors.Is(err, http.ErrBodyReadAfterClose) || !strings.Contains(w.Body.String(), "HELLO") {
		t.Errorf(`Read() = %v with response %q, want ErrBodyReadAfterClose and "HELLO"`, err, w.Body)
	}
}
