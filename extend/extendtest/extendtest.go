// Package extendtest runs an extension in a test, much as httptest runs a
// handler. Requests pass through the waypoint's real request handling code, but
// no mesh is needed.
//
//	h := extendtest.Handler(t, tenant, `{"header": "x-tenant"}`, cart)
//	w := httptest.NewRecorder()
//	h.ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
package extendtest

import (
	"context"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/exchange"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/extension"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// Client is the default client identity of the requests that are sent through
// [Handler]. Use [From] to set another identity.
const Client = "spiffe://cluster.local/ns/default/sa/client"

type clientIdentityKey struct{}

// From returns a copy of ctx that carries the given SPIFFE ID. [Handler] treats
// a request with that context as sent by a client with that identity.
func From(ctx context.Context, client string) context.Context {
	return context.WithValue(ctx, clientIdentityKey{}, client)
}

// Handler returns a handler that passes each request through the extension e
// and then to endpoint. config is the extension's pluginConfig as JSON, and may
// be empty. If the extension rejects config, the test fails. The handler's
// resources are released when the test ends.
func Handler(t testing.TB, e extend.Extension, config string, endpoint http.Handler) http.Handler {
	t.Helper()
	f, err := extension.New(e.Name(), e.Name(), e, []byte(config), slog.New(slog.NewTextHandler(t.Output(), nil)))
	if err != nil {
		t.Fatal(err)
	}
	rc := &routev3.RouteConfiguration{}
	if err := protojson.Unmarshal(
		[]byte(`{"virtual_hosts":[{"name":"test","domains":["*"],"routes":[{"name":"test","match":{"prefix":"/"},"route":{"cluster":"endpoint"}}]}]}`),
		rc); err != nil {
		t.Fatal(err)
	}
	routes, _, err := route.Compile(rc, route.Options{})
	if err != nil {
		t.Fatal(err)
	}
	w := &testWaypoint{
		compiledFilterChain: &compiled.Chain{HTTP: &compiled.HTTPManager{
			Routes:                routes,
			Filters:               []compiled.Filter{compiled.NewFilter(f)},
			MaxRequestHeaders:     100,
			MaxRequestHeaderBytes: 60 << 10,
			ServerHeader:          hcmv3.HttpConnectionManager_PASS_THROUGH,
			SuppressEnvoyHeaders:  true,
		}},
		endpointServer: &http.Server{Handler: endpoint}, // only the test waypoint connects to it
	}
	clusters := cluster.NewManager(cluster.Options{Dialer: w})
	const unlimited = 1 << 30
	clusters.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"endpoint": {
		Name: "endpoint",
		CircuitBreakers: compiled.CircuitBreakers{
			MaxConnections: unlimited,
			MaxPending:     unlimited,
			MaxRequests:    unlimited,
			MaxRetries:     unlimited,
		},
		Endpoints: []*compiled.Endpoint{
			{
				Key:         "endpoint",
				DisplayName: "endpoint",
				Address:     netip.MustParseAddrPort("10.0.0.1:80"),
				Weight:      1,
				Hops:        []compiled.Hop{{Dial: "10.0.0.1:80"}},
			},
		},
	}}})
	w.exchangeEnv = &exchange.Proxy{
		Clusters:   clusters,
		Logger:     slog.New(slog.DiscardHandler),
		LookupPeer: func(*compiled.Endpoint, *hbone.PeerInfo) *telemetry.Peer { return nil },
	}
	t.Cleanup(func() {
		clusters.Close()
		_ = w.endpointServer.Close()
		w.goroutines.Wait()
	})
	return w
}

// A testWaypoint is a minimal in-memory waypoint with one filter chain and one
// endpoint.
type testWaypoint struct {
	compiledFilterChain *compiled.Chain
	exchangeEnv         *exchange.Proxy
	endpointServer      *http.Server
	goroutines          sync.WaitGroup
}

// ChainForNewRequest returns the filter chain for a new request, which is
// always the test waypoint's only chain. It implements
// [exchange.ChainResolver].
func (w *testWaypoint) ChainForNewRequest() *compiled.Chain { return w.compiledFilterChain }

// RecheckChain implements [exchange.ChainResolver]. It returns the test
// waypoint's only filter chain, which never changes.
func (w *testWaypoint) RecheckChain() (*compiled.Chain, recheck.Decision) {
	return w.compiledFilterChain, recheck.Decision{}
}

// DialContext returns an in-memory connection to the endpoint's HTTP server.
func (w *testWaypoint) DialContext(context.Context, string, string) (net.Conn, error) {
	proxySide, endpointSide := net.Pipe()
	l := &singleConnListener{conn: make(chan net.Conn, 1), closed: make(chan struct{})}
	l.conn <- endpointSide
	w.goroutines.Go(func() { _ = w.endpointServer.Serve(l) }) // returns when the server is closed
	return proxySide, nil
}

// A singleConnListener is a net.Listener that accepts exactly one connection.
type singleConnListener struct {
	conn      chan net.Conn
	closed    chan struct{}
	closeOnce sync.Once
}

func (l *singleConnListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conn:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}
func (l *singleConnListener) Close() error {
	l.closeOnce.Do(func() { close(l.closed) })
	return nil
}
func (l *singleConnListener) Addr() net.Addr { return &net.TCPAddr{} }

// ServeHTTP sends r through the waypoint on a new in-memory connection and
// copies the response to out.
func (w *testWaypoint) ServeHTTP(out http.ResponseWriter, r *http.Request) {
	info := &filter.Conn{
		LocalAddr:  netip.MustParseAddrPort("10.96.0.1:80"),
		RemoteAddr: netip.MustParseAddrPort("10.0.0.9:1234"),
	}
	from, _ := r.Context().Value(clientIdentityKey{}).(string)
	if from == "" {
		from = Client
	}
	info.FilterState.Set(filter.PeerPrincipalKey, from, filter.NotShared)
	client, server := net.Pipe()
	// The client observes how the connection ends.
	w.goroutines.Go(func() {
		_ = w.exchangeEnv.ServeConn(&exchange.DownstreamConn{
			Conn:          hbone.FromNetConn(server),
			ConnInfo:      info,
			ChainResolver: w,
		})
	})
	tr := &http.Transport{
		DisableCompression: true,
		DialContext:        func(context.Context, string, string) (net.Conn, error) { return client, nil },
	}
	defer tr.CloseIdleConnections()
	q := r.Clone(r.Context())
	q.RequestURI = ""
	q.URL.Scheme = "http"
	q.URL.Host = "endpoint.test"
	resp, err := tr.RoundTrip(q)
	if err != nil {
		panic(http.ErrAbortHandler) // the waypoint closed the connection
	}
	defer func() { _ = resp.Body.Close() }()
	maps.Copy(out.Header(), resp.Header)
	out.WriteHeader(resp.StatusCode)
	if _, err := io.Copy(out, resp.Body); err != nil {
		panic(http.ErrAbortHandler) // the waypoint closed it mid-response
	}
	for name, values := range resp.Trailer {
		out.Header()[http.TrailerPrefix+name] = values
	}
}
