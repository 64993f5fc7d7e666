package extendtest_test

import (
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/extend/extendtest"
)

// echoEndpoint responds with a description of the request that it received.
var echoEndpoint = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	w.Header().Set("X-Endpoint", "yes")
	w.WriteHeader(http.StatusCreated)
	_, _ = fmt.Fprintf(w, "%s %s %s x=%q body=%q %v", r.Method, r.Host, r.URL, r.Header["X-Test"], body, err)
})

// extensionFromMiddleware returns an extension that runs the standard net/http
// middleware m and needs no configuration.
func extensionFromMiddleware(m func(http.Handler) http.Handler) extend.Extension {
	return extend.Middleware("test", func(struct{}) func(http.Handler) http.Handler { return m })
}

func extensionFromFunc(f func(next http.Handler, w http.ResponseWriter, r *http.Request)) extend.Extension {
	return extensionFromMiddleware(func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { f(next, w, r) })
	})
}

// An uppercaseWriter converts the response body to uppercase. It represents
// middleware that wraps the ResponseWriter.
type uppercaseWriter struct{ http.ResponseWriter }

func (u uppercaseWriter) Write(p []byte) (int, error) {
	return u.ResponseWriter.Write([]byte(strings.ToUpper(string(p))))
}

// TestCommonMiddlewareWorksInWaypoint sends POST /a?b with the body "hello"
// through common kinds of middleware and checks the response that the client
// receives.
func TestCommonMiddlewareWorksInWaypoint(t *testing.T) {
	for name, c := range map[string]struct {
		e      extend.Extension
		status int
		body   string // expected substring of the body
		header string // expected header, as "Name: value"
	}{
		"nothing": {
			extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) { next.ServeHTTP(w, r) }),
			201, `POST shop.test /a?b x=[] body="hello"`, "X-Endpoint: yes",
		},
		"changes the request": {extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
			r.Header.Add("X-Test", "1")
			r.Header.Add("X-Test", "2")
			r.Method = "PUT"
			r.Host = "other.test"
			r.URL.Path = "/c d"
			next.ServeHTTP(w, r)
		}), 201, `PUT other.test /c%20d?b x=["1" "2"] body="hello"`, ""},
		"writes into the map of headers": {
			extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
				r.Header["x-test"] = []string{"small"} //nolint:staticcheck // real code uses non-canonical keys
				next.ServeHTTP(w, r)
			}), 201, `x=["small"]`, "",
		},
		"refuses a body while it passes": {
			extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
				r.Body = requestBodyThatRespondsOnRead{r.Body, w}
				next.ServeHTTP(w, r)
			}), 422, "not this one", "",
		},
		"http.StripPrefix": {
			extensionFromMiddleware(func(next http.Handler) http.Handler { return http.StripPrefix("/a", next) }), 201,
			"POST shop.test /?b", "",
		},
		"answers": {extensionFromFunc(func(_ http.Handler, w http.ResponseWriter, r *http.Request) {
			w.Header().Set("X-Why", "because")
			http.Error(w, "no "+r.FormValue("b"), http.StatusTeapot)
		}), 418, "no \n", "X-Why: because"},
		"adds to the answer": {extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Strict-Transport-Security", "max-age=1")
			next.ServeHTTP(w, r)
		}), 201, "POST", "Strict-Transport-Security: max-age=1"},
		"reads the body, and puts it back": {
			extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
				all, _ := io.ReadAll(r.Body)
				r.Header.Set("X-Test", string(all))
				r.Body = io.NopCloser(strings.NewReader(string(all) + "!"))
				r.ContentLength++
				next.ServeHTTP(w, r)
			}), 201, `x=["hello"] body="hello!"`, "",
		},
		"http.MaxBytesHandler": {
			extensionFromMiddleware(func(next http.Handler) http.Handler { return http.MaxBytesHandler(next, 3) }), 413,
			"Payload Too Large", "",
		},
		"changes the answer's body": {
			extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
				next.ServeHTTP(uppercaseWriter{w}, r)
			}), 201, `POST SHOP.TEST /A?B`, "X-Endpoint: yes",
		},
		"compresses": {extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
			z := gzip.NewWriter(w)
			defer func() { _ = z.Close() }()
			w.Header().Set("Content-Encoding", "gzip")
			next.ServeHTTP(compressingWriter{w, z}, r)
		}), 201, "\x1f\x8b", "Content-Encoding: gzip"},
		"panics": {
			extensionFromFunc(func(http.Handler, http.ResponseWriter, *http.Request) { panic("oh") }), 500, "", "",
		},
		"panics at the answer": {extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
			next.ServeHTTP(&panickingWriter{ResponseWriter: w}, r)
		}), 500, "", ""},
		"knows the client": {extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
			q := extend.Of(r)
			r.Header.Set("X-Test", q.Client().Identity+" "+q.Client().Address+" "+q.Route())
			next.ServeHTTP(w, r)
		}), 201, `x=["` + extendtest.Client + ` 10.0.0.9 test"]`, ""},
	} {
		t.Run(name, func(t *testing.T) {
			h := extendtest.Handler(t, c.e, "", echoEndpoint)
			for range 2 {
				w := httptest.NewRecorder()
				r := httptest.NewRequest(http.MethodPost, "http://shop.test/a?b", strings.NewReader("hello"))
				h.ServeHTTP(w, r)
				if w.Code != c.status || !strings.Contains(w.Body.String(), c.body) {
					t.Errorf("response = %d %q, want %d %q", w.Code, w.Body, c.status, c.body)
				}
				if n, v, _ := strings.Cut(c.header, ": "); w.Header().Get(n) != v {
					t.Errorf("header %s = %q, want %q", n, w.Header().Get(n), v)
				}
			}
		})
	}
}

func TestMiddlewareRunsOncePerRequest(t *testing.T) {
	var seen atomic.Int32
	h := extendtest.Handler(t, extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
		seen.Add(1)
		next.ServeHTTP(w, r)
	}), "", echoEndpoint)
	if status, _ := sendGet(h); status != http.StatusCreated || seen.Load() != 1 {
		t.Errorf("status = %d after %d middleware calls, want 201 after 1", status, seen.Load())
	}
}

type compressingWriter struct {
	http.ResponseWriter
	compressor io.Writer
}

func (w compressingWriter) WriteHeader(status int) {
	w.Header().Del("Content-Length")
	w.ResponseWriter.WriteHeader(status)
}
func (w compressingWriter) Write(b []byte) (int, error) { return w.compressor.Write(b) }

// A requestBodyThatRespondsOnRead is a request body that writes an error
// response when it is read.
type requestBodyThatRespondsOnRead struct {
	io.ReadCloser
	writerForErrorResponse http.ResponseWriter
}

func (r requestBodyThatRespondsOnRead) Read([]byte) (int, error) {
	http.Error(r.writerForErrorResponse, "not this one", http.StatusUnprocessableEntity)
	return 0, errors.New("refused")
}

// A panickingWriter is a ResponseWriter that panics in WriteHeader.
type panickingWriter struct{ http.ResponseWriter }

func (*panickingWriter) WriteHeader(int) { panic("oh") }

type tenantConfig struct {
	Header string `json:"header"`
	Least  int    `json:"least"`
}

func (c tenantConfig) Validate() error {
	if c.Least < 0 {
		return errors.New("least: must not be negative")
	}
	return nil
}

var tenantFilter = extend.Filter("tenant", func(c tenantConfig) extend.Hooks {
	return extend.Hooks{
		Request: func(r *extend.Request) *extend.Reply {
			tenantName := r.Header(c.Header)
			if len(tenantName) <= c.Least {
				return &extend.Reply{
					Status: 400,
					Body:   "which tenant?",
					Why:    "no tenant",
					Header: http.Header{"X-Why": {"a"}},
				}
			}
			r.SetPath("/" + tenantName + r.Path())
			r.SetHeader("X-Test", "yes")
			r.SetHeader("Transfer-Encoding", "none") // framing headers are ignored
			return nil
		},
		Response: func(_ *extend.Request, a *extend.Response) {
			a.SetHeader("X-Was", fmt.Sprint(a.Status))
			a.Status = 202
		},
	}
})

func TestHooksModifyRequestAndResponse(t *testing.T) {
	h := extendtest.Handler(t, tenantFilter, `{"header": "X-Tenant"}`, echoEndpoint)
	for tenantName, want := range map[string]string{
		"": `202 400 "which tenant?"`, "a": `202 201 "GET shop.test /a/x x=[\"yes\"] body=\"\" <nil>"`,
	} {
		w := httptest.NewRecorder()
		r := httptest.NewRequest(http.MethodGet, "http://shop.test/x", nil)
		r.Header.Set("X-Tenant", tenantName)
		h.ServeHTTP(w, r)
		if got := fmt.Sprintf("%d %s %q", w.Code, w.Header().Get("X-Was"), w.Body); got != want {
			t.Errorf("tenant %q: response = %s, want %s", tenantName, got, want)
		}
	}
}

func TestInvalidPluginConfigIsRejected(t *testing.T) {
	for config, wantErr := range map[string]string{
		`{"heeder":"x"}`: `"heeder"`, `{"least":-1}`: "negative", `{"least":"a"}`: "least",
		`{} {}`: "unexpected data after", `{`: "unexpected EOF",
	} {
		if _, err := tenantFilter.New([]byte(config)); err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("compiling %s: error = %v, want it to mention %s", config, err, wantErr)
		}
	}
}
