//go:build envoy

package forwarding

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

var httpVersions = []string{http10, http11, h2}

// A headerCase is a request and its response, in the terms of HTTP/1.1.
type headerCase struct {
	Name string
	// Clients and Backends list the HTTP versions to use. The default is all.
	Clients, Backends []string
	// Local, if set, is a route that makes the proxy respond by itself.
	Local string

	Method      string // the default is GET
	Request     headerBlock
	RequestBody string
	// Unfinished is set if the client never sends the body that it has announced.
	Unfinished bool

	Interim      string // the status of an informational response
	Status       string // the default is 204
	Response     headerBlock
	ResponseBody string
}

// A headerExchange is a case with the versions of its client and its backend.
type headerExchange struct {
	*headerCase
	client, backend string
	path            string
}

func readHeaderExchanges(t *testing.T) (exchanges []headerExchange) {
	var cases []*headerCase
	sidebyside.ReadYAML(t, "testdata/generated-headers.yaml", &cases)
	for _, c := range cases {
		c.Method = cmp.Or(c.Method, "GET")
		c.Status = cmp.Or(c.Status, "204")
		if c.Clients == nil {
			c.Clients = httpVersions
		}
		if c.Local != "" {
			c.Backends = []string{c.Local}
		} else if c.Backends == nil {
			c.Backends = httpVersions
		}
		for _, client := range c.Clients {
			for _, backend := range c.Backends {
				path := fmt.Sprintf("/%s/%d", backend, len(exchanges))
				exchanges = append(exchanges, headerExchange{c, client, backend, path})
			}
		}
	}
	return exchanges
}

// startRawBackend serves the given HTTP version, and returns its address.
func startRawBackend(side *sidebyside.ProxyUnderTest, version string, backend rawBackend) string {
	return serveConnections(side, func(conn net.Conn) {
		defer func() { _ = conn.Close() }()
		// An error in an exchange shows in the response that the client gets.
		if version == h2 {
			_ = backend.serveHTTP2(conn)
		} else {
			_ = backend.serveHTTP1(conn, version)
		}
	})
}

// serveConnections calls serve in a new goroutine for each connection to the address
// that it returns.
func serveConnections(side *sidebyside.ProxyUnderTest, serve func(net.Conn)) string {
	l := side.Listen()
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go serve(conn)
		}
	}()
	return l.Addr().String()
}

// routeToRawBackends adds a route for each HTTP version and each kind of local reply.
func routeToRawBackends(side *sidebyside.ProxyUnderTest, r *testmesh.XDSResources, backend rawBackend) {
	var routes []any
	addRoute := func(name, kind string, action jsonObject) {
		routes = append(routes, jsonObject{"match": jsonObject{"prefix": "/" + name + "/"}, kind: action})
	}
	for _, version := range httpVersions {
		cluster := sidebyside.StaticCluster(version, startRawBackend(side, version, backend), version == h2)
		r.Clusters = append(r.Clusters, cluster)
		addRoute(version, "route", jsonObject{"cluster": version})
	}
	addRoute("direct", "direct_response", jsonObject{"status": 200, "body": jsonObject{"inline_string": "hello"}})
	addRoute("empty", "direct_response", jsonObject{"status": 200})
	addRoute("no-content", "direct_response", jsonObject{"status": 204})
	addRoute("not-modified", "direct_response", jsonObject{"status": 304})
	addRoute("redirect", "redirect", jsonObject{"path_redirect": "/new"})
	addRoute("no-cluster", "route", jsonObject{"cluster_header": "absent"})

	hcm := sidebyside.QuietHCM(r)
	hcm["route_config"].(jsonObject)["virtual_hosts"].([]any)[0].(jsonObject)["routes"] = routes
	hcm["http_protocol_options"] = jsonObject{"accept_http_10": true}
	hcm["http2_protocol_options"] = jsonObject{"allow_connect": true}
	// The policy allows only one method.
	hcm["http_filters"] = slices.DeleteFunc(hcm["http_filters"].([]any), func(f any) bool {
		return strings.Contains(f.(jsonObject)["name"].(string), "rbac")
	})
}

// addHeaderValues adds the lines of b to values, under their names with the given prefix.
func addHeaderValues(values map[string]string, prefix string, b headerBlock) {
	for _, line := range b {
		name, value, _ := strings.Cut(line, ": ")
		switch name {
		case "date", "x-request-id", "x-envoy-upstream-service-time":
			value = "(varies)"
		}
		key := prefix + " " + name
		values[key] = strings.TrimSpace(fmt.Sprintf("%s %q", values[key], value))
	}
}

// send makes the exchange through client, and returns the headers of its responses.
func (x *headerExchange) send(client *sidebyside.Client) ([]headerBlock, error) {
	conn, err := client.OpenTunnel(sidebyside.ServiceAuthority)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	if err := conn.SetDeadline(time.Now().Add(30 * time.Second)); err != nil {
		return nil, err
	}
	if x.client == h2 {
		return sendHTTP2(conn, x.path, x.headerCase)
	}
	return sendHTTP1(conn, x.client, x.path, x.headerCase)
}

// TestGeneratedHeadersMatchEnvoy compares, byte for byte, all headers that a backend
// and a client receive, for each pair of HTTP versions. Its cases concern the headers
// that a proxy writes itself instead of forwarding them.
func TestGeneratedHeadersMatchEnvoy(t *testing.T) {
	t.Parallel()
	exchanges := readHeaderExchanges(t)
	cases := map[string]*headerCase{}
	for _, x := range exchanges {
		cases[x.path] = x.headerCase
	}
	var requests sync.Map // by the proxy's name and the path
	lab := sidebyside.Start(t, sidebyside.Options{
		EditResources: func(side *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
			routeToRawBackends(side, r, func(path string, request headerBlock) *headerCase {
				requests.Store(side.Name+path, request)
				return cases[path]
			})
		},
	})
	got := map[*sidebyside.ProxyUnderTest][]sidebyside.RequestOutcome{}
	lab.ForEachSide(func(side *sidebyside.ProxyUnderTest) {
		client := side.Client()
		for _, x := range exchanges {
			name := fmt.Sprintf("%s, %s to %s", x.Name, x.client, x.backend)
			responses, err := x.send(client)
			if err != nil {
				t.Fatalf("%s: %s: %v", side.Name, name, err)
			}
			values := map[string]string{}
			if request, ok := requests.Load(side.Name + x.path); ok {
				addHeaderValues(values, "request", request.(headerBlock))
			} else if x.Local == "" {
				t.Errorf("%s: %s: the backend got no request; responses: %q", side.Name, name, responses)
			}
			last := len(responses) - 1
			addHeaderValues(values, "interim", slices.Concat(responses[:last]...))
			addHeaderValues(values, "response", responses[last])
			got[side] = append(got[side], sidebyside.RequestOutcome{
				CaseName:       name,
				Request:        x.Method,
				ObservedValues: values,
			})
		}
	})
	// A header that only one proxy sends is a difference too.
	for i := range exchanges {
		envoy := got[lab.Envoy][i].ObservedValues
		waypoint := got[lab.Waypoint][i].ObservedValues
		markAbsent(envoy, waypoint)
		markAbsent(waypoint, envoy)
	}
	t.Logf("comparing %d exchanges", len(exchanges))
	lab.CompareOutcomes(t, got, nil, "testdata/generated-header-differences.txt")
}

// markAbsent adds to values the keys that only other has.
func markAbsent(values, other map[string]string) {
	for key := range other {
		values[key] = cmp.Or(values[key], "absent")
	}
}
