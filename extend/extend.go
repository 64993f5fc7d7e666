// Package extend is for filters of one's own: Go code that a waypoint runs for the requests of the Services that a WasmPlugin names.
//
//	func main() {
//		program.Main(extend.Middleware("tenant", func(c struct{ Header string }) func(http.Handler) http.Handler {
//			return func(next http.Handler) http.Handler {
//				return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
//					if r.Header.Get(c.Header) == "" {
//						http.Error(w, "which tenant?", http.StatusBadRequest)
//						return
//					}
//					next.ServeHTTP(w, r)
//				})
//			}
//		}))
//	}
//
// Package extend/program has the whole command line with these filters in it; extendtest runs one in a test. docs/guides/extensions.md shows how an object of Kubernetes
// chooses and configures them.
//
// [Middleware] takes what is written for net/http. [Filter] is cheaper, and sees heads only. Both know the client: see [Of].
//
// A filter sees each request exactly once. When a filter is added or its
// configuration changes, the Service's in-flight requests may continue for the
// drain time, 45 seconds by default, and are then reset.
package extend

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
)

// Extension is a filter that a program has, by its name. It is immutable.
type Extension struct {
	name        string
	newInstance func(config []byte) (*Instance, error)
	collectors  []prometheus.Collector
}

// Name is what a WasmPlugin calls it: oci://gowaypoint.invalid/NAME.
func (e Extension) Name() string { return e.name }

// WithCollectors returns a copy of e that adds the collectors to the proxy's
// Prometheus endpoints. They are registered once, when the proxy starts, which
// fails if one is invalid or conflicts with another. A [prometheus.Registry] is
// a collector too, so a filter can register metrics with it later.
func (e Extension) WithCollectors(collectors ...prometheus.Collector) Extension {
	e.collectors = slices.Concat(e.collectors, collectors)
	return e
}

// Collectors returns the collectors that WithCollectors has added.
func (e Extension) Collectors() []prometheus.Collector { return slices.Clone(e.collectors) }

// New makes the filter for one place in the configuration, where config, JSON, is its pluginConfig; empty: there is none. It is for the proxy and for
// extendtest.
func (e Extension) New(config []byte) (*Instance, error) { return e.newInstance(config) }

// Instance is a filter in one place. One of its fields is set. It serves many requests at the same time.
type Instance struct {
	Middleware func(http.Handler) http.Handler
	Hooks      Hooks
}

// Hooks see the heads of requests and of their answers.
type Hooks struct {
	// Request sees a request before it is sent on. A Reply ends it: the client gets that answer. nil: it goes on.
	Request func(*Request) *Reply
	// Response sees the head of the answer, be it the endpoint's or one of the proxy's own; nil: nobody looks.
	Response func(*Request, *Response)
}

// Reply is an answer in the place of the endpoint's.
type Reply struct {
	// Status is that of HTTP; 0: 403. A client of gRPC gets the status that gRPC maps it to.
	Status int
	// Body is text/plain, unless Header has another content-type.
	Body   string
	Header http.Header
	// Why goes to the access log, as the details of the answer, with "_" for spaces; empty: the extension's name.
	Why string
	// RateLimited marks the reply as the result of a rate limit. It gets the response
	// flag RL, the details and the failure cause "rate_limited", and the gRPC status
	// RESOURCE_EXHAUSTED. Why then appears only in the proxy's log and the admin UI.
	RateLimited bool
}

// Middleware makes a filter of a middleware for net/http: next is the rest of the waypoint, with the endpoint behind it. name has lower-case letters, digits and
// hyphens. configure is called once for each WasmPlugin, with its pluginConfig: fields are found as by encoding/json, a key that has none refuses the plugin,
// and so does a method Validate() error of C.
//
// What the middleware writes without asking next is sent when it returns; more than 1 MiB is a 500. If it wraps the ResponseWriter, it sees the answer's body. A
// panic is a 500 for its request. r.Context ends with the request.
//
// A panic in configure rejects the plugin. If the request is traced, r.Context
// holds the waypoint's span, so OpenTelemetry instrumentation creates its children
// with the global TracerProvider.
//
// next may be asked once, on any goroutine, with a context that is derived from r's. When a deadline of that context passes, or the middleware returns before next
// has, the endpoint is no longer waited for: [http.TimeoutHandler] works. If the endpoint's answer breaks off, next panics with [http.ErrAbortHandler], as
// httputil.ReverseProxy does; on a goroutine that the middleware has started it returns. The client sees either as a failure.
func Middleware[C any](name string, configure func(C) func(http.Handler) http.Handler) Extension {
	return newExtension(name, func(c C) (*Instance, error) {
		m := configure(c)
		if m == nil {
			return nil, errors.New("the configure function returned a nil middleware")
		}
		return &Instance{Middleware: m}, nil
	})
}

// Filter makes a filter that sees heads only, and costs least. name and configure are as for [Middleware].
func Filter[C any](name string, configure func(C) Hooks) Extension {
	return newExtension(name, func(c C) (*Instance, error) { return &Instance{Hooks: configure(c)}, nil })
}

func newExtension[C any](name string, configure func(C) (*Instance, error)) Extension {
	if name == "" || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789-") != "" {
		panic(fmt.Sprintf("extend: invalid name %q: must contain only lowercase letters, digits and hyphens", name))
	}
	return Extension{name: name, newInstance: func(config []byte) (*Instance, error) {
		var c C
		if len(bytes.TrimSpace(config)) > 0 {
			d := json.NewDecoder(bytes.NewReader(config))
			d.DisallowUnknownFields()
			if err := d.Decode(&c); err != nil {
				return nil, fmt.Errorf("pluginConfig: %w", err)
			}
			if _, err := d.Token(); !errors.Is(err, io.EOF) {
				return nil, errors.New("pluginConfig: unexpected data after the JSON value")
			}
		}
		if v, ok := any(c).(interface{ Validate() error }); ok {
			if err := v.Validate(); err != nil {
				return nil, fmt.Errorf("pluginConfig: %w", err)
			}
		}
		return configure(c)
	}}
}

// Workload is who sends a request, as the mesh knows it. Its fields are empty where that does not.
type Workload struct {
	// Identity is the client's by its certificate, such as spiffe://cluster.local/ns/shop/sa/web.
	Identity string
	// Namespace, Name (of the Deployment, say), Pod, App and Version are those of workload discovery.
	Namespace, Name, Pod, App, Version string
	// Address is the client's IP address.
	Address string
}

// Message is the head of a request or of an answer. Names of headers are found in any letter case. Only the call that gets it may use it.
type Message interface {
	// Header returns all lines of a header, joined by commas; empty: there is none.
	Header(name string) string
	// SetHeader puts one line in the place of all of that name. A value with a line break, and headers that say where a message ends, are left out: the
	// proxy frames messages itself.
	SetHeader(name, value string)
	AddHeader(name, value string)
	DelHeader(name string)
}

// Request is a request on its way. The proxy makes it; it may have more methods in later releases.
type Request struct{ Exchange }

// Exchange is what the proxy knows of a request. Programs only call it; it may grow.
type Exchange interface {
	Message
	Method() string
	// Path has the query, and is as clients send it, after the normalisation that the mesh has configured.
	Path() string
	Host() string
	// SetPath and SetHost change what the endpoint gets, and what policies see that come later. The route stays the one that was chosen, unless Reroute is
	// called.
	SetPath(path string)
	SetHost(host string)
	Reroute()
	// Client is who sent the request.
	Client() Workload
	// Route is the name of the route that the request takes; empty: there is none, or it has none.
	Route() string
	// Logger writes to the proxy's log, with the extension's name.
	Logger() *slog.Logger
}

// Response is the head of an answer.
type Response struct {
	Message
	// Status may be changed.
	Status int
}

// ContextKey is the key of the *Request in the context of an http.Request. It is for the proxy; others call [Of].
type ContextKey struct{}

// Of returns what the proxy knows of a request that a middleware sees, by its context; nil: it came another way. What a middleware changes it changes in the
// http.Request. The result must not be used after the middleware has returned.
func Of(r *http.Request) *Request {
	q, _ := r.Context().Value(ContextKey{}).(*Request)
	return q
}
