package exchange

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/limits/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// TestScriptedHTTP1Connections runs the test scripts in testdata/*.txt, with
// simulated time. Each section is a test case, and describes one
// HTTP/1.1 client connection to a cluster with one endpoint.
//
// These lines configure the proxy and the output:
//
//	route JSON            fields of the xDS RouteAction
//	local-route JSON      fields of the xDS Route, for a route that does not forward
//	host JSON             fields of the xDS VirtualHost
//	hcm NAME [VALUE]      a connection manager setting; see scriptSettingFuncsByName
//	cluster NAME [VALUE]  a cluster setting; see scriptSettingFuncsByName
//	filter NAME [VALUE]   an HTTP filter; see testFiltersByName
//	print NAME …          additional response headers to print
//
// These lines are the input:
//
//	> METHOD PATH [NAME:VALUE …] [BODY]
//	                      the client sends a request; a body that ends with "…"
//	                      is never completed, and x*70000 repeats a character
//	endpoint ACTION       how the endpoint handles the next request; see serveEndpoint
//	mirror ACTION         the same for the endpoint of the mirror cluster "m"
//
// These lines are the expected output, which the -update flag rewrites:
//
//	< STATUS [NAME:VALUE …] [BODY]
//	                      the response, with content-length and the "print" headers
//	= CODE FLAGS DETAILS  the log entry, with the number of attempts
//	~ METHOD PATH HOST BODY
//	                      the request that the mirror cluster received
func TestScriptedHTTP1Connections(t *testing.T) {
	golden.RunScripts(t, "testdata/*.txt", runHTTP1Script)
}

// runHTTP1Script runs one section of an HTTP/1.1 test script. It returns the
// section's text with the expected responses and log entries replaced by the
// actual ones.
func runHTTP1Script(t *testing.T, section string) string {
	e := newTestEnv(t)
	var out strings.Builder
	var requests []string
	for line := range strings.Lines(section) {
		word, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch word {
		case "endpoint":
			e.endpointScript = append(e.endpointScript, rest)
		case "mirror":
			e.mirrorScript = append(e.mirrorScript, rest)
		case ">":
			requests = append(requests, rest)
		case "<", "=", "~":
			continue
		default:
			e.applyConfigLine(word, rest)
		}
		if word != "" {
			out.WriteString(line)
		}
	}
	e.compileConfiguredRoute()
	out.WriteString(e.sendRequests(requests))
	return out.String()
}

// applyConfigLine applies one configuration line of a script. It returns false
// if word is not a configuration keyword.
func (e *testEnv) applyConfigLine(word, rest string) bool {
	bare := strings.TrimSuffix(strings.TrimPrefix(rest, "{"), "}")
	switch word {
	case "route":
		e.routeActionJSON = "," + bare
	case "local-route":
		e.routeJSON = bare
	case "host":
		e.virtualHostJSON = "," + bare
	case "hcm", "cluster":
		name, value, _ := strings.Cut(rest, " ")
		scriptSettingFuncsByName[word+" "+name](e, value)
	case "print":
		e.responseHeadersToPrint = strings.Fields(rest)
	case "filter":
		addTestFilterFromSpec(e.httpManager, rest)
	default:
		return false
	}
	return true
}

func testFilterByName(words string) compiled.Filter {
	if f := testFiltersByName[words]; f != nil {
		return compiled.NewFilter(f)
	}
	name, value, _ := strings.Cut(words, " ")
	return compiled.NewFilter(testFilterConstructorsByName[name](value))
}

// compileConfiguredRoute compiles the route and virtual host that the
// configuration lines of the test script have specified.
func (e *testEnv) compileConfiguredRoute() {
	e.compileRoute(cmp.Or(e.routeJSON, `"route":{"cluster":"c"`+e.routeActionJSON+`}`), e.virtualHostJSON)
}

// A testEnv provides the filter chain, the endpoint and the access log for a
// test connection.
type testEnv struct {
	t                      *testing.T
	httpManager            *compiled.HTTPManager
	cluster                *compiled.Cluster
	responseHeadersToPrint []string // response headers to print
	memoryBudget           *h2.MemoryBudget
	retryBudget            *memory.RetryBudget
	chain                  compiled.Chain // wraps http
	clientUsesHTTP2        bool           // the client uses HTTP/2
	onHBONEPort            bool           // the client does not use a tunnel
	memoryExhausted        bool           // no memory for another request
	usesTLS                bool           // the connection itself uses TLS

	routeActionJSON, routeJSON, virtualHostJSON string // parts of the route configuration

	activeConnsWaitGroup sync.WaitGroup
	mu                   sync.Mutex
	endpointScript       []string // remaining actions of the endpoint
	mirrorScript         []string // remaining actions of cluster "m"
	logLines             []string
	mirroredRequestLines []string
}

func newTestEnv(t *testing.T) *testEnv {
	e := &testEnv{t: t}
	e.cluster = &compiled.Cluster{Name: "c",
		CircuitBreakers: compiled.CircuitBreakers{
			MaxConnections: veryHighCircuitBreakerLimit,
			MaxPending:     veryHighCircuitBreakerLimit,
			MaxRequests:    veryHighCircuitBreakerLimit,
			MaxRetries:     veryHighCircuitBreakerLimit,
		},
		Endpoints: []*compiled.Endpoint{{
			Key:         "e",
			DisplayName: "e",
			Address:     netip.MustParseAddrPort("10.0.0.1:80"),
			Weight:      1,
			Hops:        []compiled.Hop{{Dial: "10.0.0.1:80"}},
		}},
	}
	e.httpManager = &compiled.HTTPManager{
		MaxRequestHeaders:     100,
		MaxRequestHeaderBytes: 60 << 10,
		ServerHeader:          hcmv3.HttpConnectionManager_PASS_THROUGH,
		SuppressEnvoyHeaders:  true,
		AccessLogs:            []filter.AccessLogger{e},
	}
	e.chain.HTTP = e.httpManager
	return e
}

// veryHighCircuitBreakerLimit is a circuit breaker limit that tests never
// reach.
const veryHighCircuitBreakerLimit = 1 << 30

// compileRoute compiles a virtual host with one route. action and host are JSON
// fields of the route and the virtual host.
func (e *testEnv) compileRoute(action, host string) {
	rc := &routev3.RouteConfiguration{}
	if !strings.HasPrefix(action, `"match"`) {
		action = `"match":{"prefix":"/"},` + action
	}
	routes := `[{` + action + `}]`
	if err := protojson.Unmarshal([]byte(`{"virtual_hosts":[{"name":"v","domains":["*"],"routes":`+routes+host+`}]}`),
		rc); err != nil {
		e.t.Fatal(err)
	}
	var err error
	if e.httpManager.Routes, _, err = route.Compile(rc, route.Options{}); err != nil {
		e.t.Fatal(err)
	}
}

func (e *testEnv) ChainForNewRequest() *compiled.Chain { return &e.chain }

func (e *testEnv) RecheckChain() (*compiled.Chain, recheck.Decision) {
	return &e.chain, recheck.Decision{}
}

func (e *testEnv) Log(r *telemetry.Record) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.logLines = append(e.logLines, fmt.Sprintf("= %d %v %s attempts=%d received=%d sent=%d",
		r.ResponseCode, r.Flags, r.ResponseCodeDetails, r.Attempts, r.BytesReceived, r.BytesSent))
}

// takeNextScriptedAction removes and returns the first action of script.
func (e *testEnv) takeNextScriptedAction(script *[]string) string {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(*script) == 0 {
		return "nothing was said of this attempt"
	}
	do := (*script)[0]
	*script = (*script)[1:]
	return do
}

// DialContext connects to the scripted endpoint at address.
func (e *testEnv) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	script := &e.endpointScript
	if address == mirrorAddress {
		script = &e.mirrorScript
	}
	e.mu.Lock()
	action := ""
	if len(*script) > 0 {
		action = (*script)[0]
	}
	e.mu.Unlock()
	switch action {
	case "refuses":
		e.takeNextScriptedAction(script)
		return nil, errors.New("connection refused")
	case "hangs":
		e.takeNextScriptedAction(script)
		<-ctx.Done()
		return nil, ctx.Err()
	}
	local, remote := net.Pipe()
	e.activeConnsWaitGroup.Go(func() { e.serveEndpoint(remote, script) })
	return local, nil
}

// serveEndpoint reads requests from c and handles each with the next action of
// script.
func (e *testEnv) serveEndpoint(c net.Conn, script *[]string) {
	defer func() { _ = c.Close() }()
	in := bufio.NewReader(c)
	for {
		r, err := http.ReadRequest(in)
		if err != nil {
			return
		}
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return
		}
		if script == &e.mirrorScript {
			e.mu.Lock()
			e.mirroredRequestLines = append(e.mirroredRequestLines,
				strings.TrimSpace(fmt.Sprintf("~ %s %s %s %s", r.Method,
					r.RequestURI, r.Host, abbreviateTrailingRepeat(string(body)))))
			e.mu.Unlock()
		}
		action, rest, _ := strings.Cut(e.takeNextScriptedAction(script), " ")
		switch action {
		case "closes":
			return
		case "writes": // sends raw bytes and closes
			fmt.Fprint(c, strings.ReplaceAll(rest, "|", "\r\n"))
			return
		case "waits":
			time.Sleep(mustParseDuration(rest))
			fmt.Fprint(c, "HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nlate")
		case "echoes":
			got := r.Method + " " + abbreviateTrailingRepeat(string(body))
			fmt.Fprintf(c, "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", len(got), got)
		case "echoes-headers": // echoes the target and the named headers
			got := r.Method + " " + r.RequestURI + " " + r.Host
			for _, name := range strings.Fields(rest) {
				got += fmt.Sprintf(" %s:%s", name, strings.Join(r.Header.Values(name), ","))
			}
			fmt.Fprintf(c, "HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s", len(got), got)
		default:
			fmt.Fprintf(c, "HTTP/1.1 %s Test\r\ncontent-length: %d\r\n\r\n%s", action, len(rest), rest)
		}
	}
}

// abbreviateTrailingRepeat abbreviates a run of more than 50 equal characters
// at the end of s, as in "x*70000".
func abbreviateTrailingRepeat(s string) string {
	if s == "" {
		return s
	}
	last := s[len(s)-1:]
	bare := strings.TrimRight(s, last)
	if n := len(s) - len(bare); n > 50 {
		return fmt.Sprintf("%s%s*%d", bare, last, n)
	}
	return s
}

// mirrorAddress is the address of the endpoint of mirror cluster "m".
const mirrorAddress = "10.0.0.2:80"

// sendRequests sends the given requests on one connection. It returns the
// responses, log entries and mirrored requests as lines in the format of the
// test scripts (see [TestScriptedHTTP1Connections]).
func (e *testEnv) sendRequests(requests []string) string {
	var out strings.Builder
	e.withClientConn(func(client net.Conn) {
		in := bufio.NewReader(client)
		for _, r := range requests {
			out.WriteString(e.roundTrip(client, in, r))
			synctest.Wait()
			e.mu.Lock()
			for _, l := range slices.Concat(e.logLines, e.mirroredRequestLines) {
				out.WriteString(l + "\n")
			}
			e.logLines = nil
			e.mirroredRequestLines = nil
			e.mu.Unlock()
		}
	})
	return out.String()
}

// withClientConn starts the proxy and calls the given function with a client
// connection. It then checks that no gauge or memory reservation has leaked.
func (e *testEnv) withClientConn(do func(client net.Conn)) {
	logger := slog.New(slog.DiscardHandler)
	m := cluster.NewManager(cluster.Options{Dialer: e, Logger: logger})
	mirrorCluster := &compiled.Cluster{
		Name:            "m",
		CircuitBreakers: e.cluster.CircuitBreakers,
		Endpoints: []*compiled.Endpoint{{
			Key:         "m",
			DisplayName: "m",
			Address:     netip.MustParseAddrPort(mirrorAddress),
			Weight:      1,
			Hops:        []compiled.Hop{{Dial: mirrorAddress}},
		}},
	}
	m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": e.cluster, "m": mirrorCluster}})
	proxy := &Proxy{
		Clusters:     m,
		Logger:       logger,
		MemoryBudget: e.memoryBudget,
		LookupPeer:   func(*compiled.Endpoint, *hbone.PeerInfo) *telemetry.Peer { return nil },
	}
	client, server := net.Pipe()
	served := make(chan struct{})
	go func() {
		// Fails when the client closes.
		_ = proxy.ServeConn(&DownstreamConn{
			Conn: readStoppingConn{hbone.FromNetConn(server), server},
			ConnInfo: &filter.Conn{
				LocalAddr:  netip.MustParseAddrPort("10.96.0.10:80"),
				RemoteAddr: netip.MustParseAddrPort("10.0.0.9:4321"),
			},
			ChainResolver: e,
			IsHTTP2:       e.clientUsesHTTP2,
			H2Options:     &h2.Options{},
		})
		close(served)
	}()
	do(client)
	synctest.Wait()
	_ = client.Close()
	<-served
	c, copied := m.Get("c"), m.Get("m")
	m.Close()
	e.activeConnsWaitGroup.Wait()
	synctest.Wait() // a mirror may still be releasing its stream
	assertAllGaugesAreZero(e.t, &proxy.Stats)
	assertAllGaugesAreZero(e.t, &c.Stats)
	assertAllGaugesAreZero(e.t, &copied.Stats)
	if e.memoryBudget != nil && (e.memoryBudget.HeldBytes() != 0 || e.memoryBudget.QueuedBytes() != 0) {
		e.t.Errorf("%d bytes are held and %d queued at the end of the test, want none",
			e.memoryBudget.HeldBytes(), e.memoryBudget.QueuedBytes())
	}
}

// A readStoppingConn is a connection that can stop reading while it continues
// to write, like an HBONE tunnel.
type readStoppingConn struct {
	message.TransportConn
	c net.Conn
}

// StopReading implements [message.ReadSideCloser].
func (c readStoppingConn) StopReading() bool { return c.c.SetReadDeadline(time.Unix(1, 0)) == nil }

// assertAllGaugesAreZero fails the test unless every atomic.Int64 field of the
// struct that stats points to is zero.
func assertAllGaugesAreZero(t *testing.T, stats any) {
	t.Helper()
	v := reflect.ValueOf(stats).Elem()
	for i := range v.NumField() {
		if n, ok := v.Field(i).Addr().Interface().(*atomic.Int64); ok && n.Load() != 0 {
			t.Errorf("%T.%s = %d at the end of the test, want 0", stats, v.Type().Field(i).Name, n.Load())
		}
	}
}

func (e *testEnv) roundTrip(c net.Conn, in *bufio.Reader, request string) string {
	words := strings.Fields(request)
	head, host, body, more := words[0]+" "+words[1]+" HTTP/1.1\r\n", "a", "", false
	for _, word := range words[2:] {
		name, value, ok := strings.Cut(word, ":")
		switch {
		case ok && name == "host":
			host = value
			continue
		case ok:
			head += name + ": " + value + "\r\n"
			continue
		}
		body, more = strings.CutSuffix(word, "…")
		if one, times, ok := strings.Cut(body, "*"); ok {
			n, _ := strconv.Atoi(times)
			body = strings.Repeat(one, n)
		}
	}
	length := len(body)
	if more {
		length += 10
	}
	go fmt.Fprintf(c, "%shost: %s\r\ncontent-length: %d\r\n\r\n%s", head, host, length, body)
	before := ""
	resp, err := http.ReadResponse(in, &http.Request{Method: words[0]})
	for err == nil && resp.StatusCode < 200 && resp.StatusCode != http.StatusSwitchingProtocols {
		before += fmt.Sprintf("< %d\n", resp.StatusCode)
		resp, err = http.ReadResponse(in, &http.Request{Method: words[0]})
	}
	if err != nil {
		return before + "< nothing\n"
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	out := before + fmt.Sprint("< ", resp.StatusCode)
	for _, name := range append([]string{"Content-Length", "X-Filter", "X-Envoy-Overloaded"},
		e.responseHeadersToPrint...) {
		if v := resp.Header.Get(name); v != "" {
			out += " " + strings.ToLower(name) + ":" + v
		}
	}
	if len(text) > 0 {
		out += " " + strconv.Quote(abbreviateTrailingRepeat(string(text)))
	}
	if err != nil {
		out += ", cut off"
	}
	return out + "\n"
}
