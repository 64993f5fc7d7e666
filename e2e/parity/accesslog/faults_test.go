//go:build envoy

package accesslog

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	// These imports register the protobuf types that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/common/fault/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/header_mutation/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

var printDifferences = flag.Bool("differences", false,
	"print every difference, in the form of testdata/differences.txt, instead of failing")

// logOperatorsDescribingFailures lists the format operators that describe how a
// request failed. Log lines are matched to requests by the client's port.
var logOperatorsDescribingFailures = []string{
	"RESPONSE_FLAGS", "RESPONSE_FLAGS_LONG", "RESPONSE_CODE", "RESPONSE_CODE_DETAILS",
	"UPSTREAM_TRANSPORT_FAILURE_REASON",
	"CONNECTION_TERMINATION_DETAILS", "REQ(:METHOD)", "REQ(:PATH)", "PROTOCOL", "UPSTREAM_PROTOCOL",
	"BYTES_RECEIVED", "BYTES_SENT",
	"UPSTREAM_REQUEST_ATTEMPT_COUNT", "UPSTREAM_CLUSTER_RAW", "UPSTREAM_HOST", "ROUTE_NAME", "GRPC_STATUS",
	"RESP(CONTENT-TYPE)",
	"REQUESTED_SERVER_NAME", "ACCESS_LOG_TYPE",
}

type jsonObject = map[string]any

// configureFaults adds routes and clusters to one proxy's configuration r. Each
// makes requests fail in a different way.
func configureFaults(ut *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
	for _, l := range r.Listeners {
		switch l["name"] {
		case "main_internal":
			addFaultRoutes(l, ut)
			addTCPServices(l, ut)
		case "connect_terminate":
			connectionManager(l)["access_log"] = formatOperatorLoggers(ut)
		}
	}
	addCluster := func(name, address string, extra jsonObject) {
		endpoints := []any{}
		// Otherwise the cluster has no endpoints.
		if host, port, err := net.SplitHostPort(address); err == nil {
			n, err := net.LookupPort("tcp", port)
			if err != nil {
				panic(err) // the port is numeric
			}
			endpoints = []any{
				jsonObject{
					"lb_endpoints": []any{
						jsonObject{
							"endpoint": jsonObject{
								"address": jsonObject{"socket_address": jsonObject{"address": host, "port_value": n}},
							},
						},
					},
				},
			}
		}
		c := jsonObject{"@type": "type.googleapis.com/envoy.config.cluster.v3.Cluster", "name": name, "type": "STATIC",
			"connect_timeout": "10s",
			"load_assignment": jsonObject{"cluster_name": name, "endpoints": endpoints}}
		maps.Copy(c, extra)
		r.Clusters = append(r.Clusters, c)
	}
	const options = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
	http2 := jsonObject{"typed_extension_protocol_options": jsonObject{options: jsonObject{
		"@type":                "type.googleapis.com/" + options,
		"explicit_http_config": jsonObject{"http2_protocol_options": jsonObject{}}}}}
	addCluster("empty", "", nil)
	addCluster("closed", ut.LoopbackNetworkPrefix+".2:1", nil)
	addCluster("overflow", ut.LoopbackNetworkPrefix+".2:1", jsonObject{
		"circuit_breakers": jsonObject{
			"thresholds": []any{jsonObject{"max_requests": 0, "max_pending_requests": 0, "max_connections": 0}},
		},
	})
	address := startHTTP2Server(ut)
	addCluster("http2", address, http2)
	addCluster("limits", startRateLimitServer(ut), http2)
	addCluster("authz", startAuthzServer(ut), http2)
	addCluster("logs", startLogService(ut), http2)
	addCluster("short", address, jsonObject{"typed_extension_protocol_options": jsonObject{options: jsonObject{
		"@type":                        "type.googleapis.com/" + options,
		"explicit_http_config":         jsonObject{"http2_protocol_options": jsonObject{}},
		"common_http_protocol_options": jsonObject{"max_stream_duration": "1s"}}}})
	addCluster("dropped", address, http2)
	setClusterDropOverload(r, 1_000_000)
	addCluster("nearly-dropped", address, http2)
	setClusterDropOverload(r, 999_999)
	addCluster("unresolved", "no-such-host.invalid:80", jsonObject{
		"type": "STRICT_DNS", "dns_lookup_family": "V4_ONLY", "wait_for_warm_on_init": false,
	})
	addCluster("tls", startTLSServer(ut), jsonObject{"transport_socket": upstreamTLSSocket(r)})
	// Requests need spans, but no collector.
	addCluster("collector", ut.LoopbackNetworkPrefix+".2:1", nil)
}

// setClusterDropOverload makes the most recently added cluster drop the given
// number of requests per million.
func setClusterDropOverload(r *testmesh.XDSResources, millionths int) {
	r.Clusters[len(r.Clusters)-1]["load_assignment"].(jsonObject)["policy"] = jsonObject{"drop_overloads": []any{
		jsonObject{
			"category": "all", "drop_percentage": jsonObject{"numerator": millionths, "denominator": "MILLION"},
		}}}
}

// connectionManager returns the HTTP connection manager of the listener's first
// filter chain.
func connectionManager(listener jsonObject) jsonObject {
	chain := listener["filter_chains"].([]any)[0].(jsonObject)
	return chain["filters"].([]any)[0].(jsonObject)["typed_config"].(jsonObject)
}

// addFaultRoutes adds routes that make requests fail to the listener, ahead of
// its existing route to the pod. It also adds the HTTP filters and access
// loggers that the test needs.
func addFaultRoutes(listener jsonObject, ut *sidebyside.ProxyUnderTest) {
	hcm := connectionManager(listener)
	hcm["access_log"] = accessLoggers(ut)
	hcm["forward_client_cert_details"] = "ALWAYS_FORWARD_ONLY"
	hcm["tracing"] = jsonObject{"random_sampling": jsonObject{"value": 100},
		"provider": jsonObject{"name": "zipkin", "typed_config": jsonObject{
			"@type": "type.googleapis.com/envoy.config.trace.v3.ZipkinConfig", "collector_cluster": "collector",
			"collector_endpoint": "/", "collector_endpoint_version": "HTTP_JSON"}}}
	filters := hcm["http_filters"].([]any)
	router := filters[len(filters)-1].(jsonObject)
	router["typed_config"].(jsonObject)["strict_check_headers"] = []any{"x-envoy-max-retries"}
	hcm["http_filters"] = append(filters[:len(filters)-1], jsonObject{"name": "state", "typed_config": jsonObject{
		"@type": "type.googleapis.com/envoy.extensions.filters.http.set_filter_state.v3.Config",
		"on_request_headers": []any{jsonObject{
			"object_key": "my.text", "factory_key": "envoy.string",
			"format_string": jsonObject{"text_format_source": jsonObject{"inline_string": "%REQ(x-state?:path)%"}}}}}},
		jsonObject{"name": "retries", "typed_config": jsonObject{
			"@type": "type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation",
			"mutations": jsonObject{
				"request_mutations": []any{
					jsonObject{
						"append": jsonObject{
							"header": jsonObject{"key": "x-envoy-max-retries", "value": "%REQ(x-retries)%"},
						},
					},
				}}}}, router)
	vhost := hcm["route_config"].(jsonObject)["virtual_hosts"].([]any)[0].(jsonObject)
	vhost["domains"] = []any{"helloworld:8080"}
	vhost["metadata"] = sampleFilterMetadata("virtual host")
	routes := vhost["routes"].([]any)
	routes[0].(jsonObject)["metadata"] = sampleFilterMetadata("route")
	pod := routes[0].(jsonObject)["route"].(jsonObject)["cluster"]
	var added []any
	route := func(path string, action jsonObject) {
		o := jsonObject{"name": path, "match": jsonObject{"prefix": path}}
		if action["cluster"] != nil {
			o["route"] = action
		} else {
			maps.Copy(o, action)
		}
		added = append(added, o)
	}
	const fault = "type.googleapis.com/envoy.extensions.filters.http.fault.v3.HTTPFault"
	all := jsonObject{"numerator": 100}
	route("/no-cluster", jsonObject{"cluster": "not-there"})
	route("/empty", jsonObject{"cluster": "empty"})
	route("/closed", jsonObject{"cluster": "closed"})
	route("/retried-closed", jsonObject{
		"cluster": "closed", "retry_policy": jsonObject{"retry_on": "connect-failure", "num_retries": 1},
	})
	route("/overflow", jsonObject{"cluster": "overflow"})
	route("/http2", jsonObject{"cluster": "http2"})
	route("/short", jsonObject{"cluster": "short"})
	route("/retried-short", jsonObject{
		"cluster": "short", "retry_policy": jsonObject{"retry_on": "reset", "num_retries": 1},
	})
	route("/dropped", jsonObject{"cluster": "dropped"})
	route("/nearly-dropped", jsonObject{"cluster": "nearly-dropped"})
	route("/unresolved", jsonObject{"cluster": "unresolved"})
	route("/max-duration", jsonObject{
		"cluster": pod, "timeout": "0s", "max_stream_duration": jsonObject{"max_stream_duration": "1s"},
	})
	route("/timeout", jsonObject{"cluster": pod, "timeout": "1s"})
	route("/per-try", jsonObject{
		"cluster": pod, "retry_policy": jsonObject{"retry_on": "5xx", "num_retries": 1, "per_try_timeout": "0.5s"},
	})
	route("/status/503/retried", jsonObject{
		"cluster": pod, "retry_policy": jsonObject{"retry_on": "5xx", "num_retries": 2},
	})
	route("/idle", jsonObject{"cluster": pod, "timeout": "0s", "idle_timeout": "1s"})
	route("/rewritten", jsonObject{"cluster": pod, "prefix_rewrite": "/elsewhere", "host_rewrite_literal": "other:80"})
	route("/tls", jsonObject{"cluster": "tls"})
	route("/direct", jsonObject{
		"direct_response": jsonObject{"status": 418, "body": jsonObject{"inline_string": "teapot"}},
	})
	route("/redirect", jsonObject{"redirect": jsonObject{"path_redirect": "/elsewhere"}})
	added = append(added,
		jsonObject{"name": "abort", "match": jsonObject{"prefix": "/abort"}, "route": jsonObject{"cluster": pod},
			"typed_per_filter_config": jsonObject{
				"envoy.filters.http.fault": jsonObject{
					"@type": fault, "abort": jsonObject{"http_status": 555, "percentage": all},
				}}},
		jsonObject{"name": "delay", "match": jsonObject{"prefix": "/delay"}, "route": jsonObject{"cluster": pod},
			"typed_per_filter_config": jsonObject{
				"envoy.filters.http.fault": jsonObject{
					"@type": fault, "delay": jsonObject{"fixed_delay": "0.05s", "percentage": all},
				}}})
	added = append(append(added, addRateLimitFilters(hcm, pod)...), addExtAuthzFilters(hcm, pod))
	vhost["routes"] = append(added, routes...)
}

// tcpServices lists the additional services, one for each TCP scenario.
var tcpServices = []struct {
	name, cluster string
	extra         jsonObject
}{
	{"tcp", "", nil}, {"tcp-empty", "empty", nil}, {"tcp-closed", "closed", jsonObject{"max_connect_attempts": 2}},
	{"tcp-no-cluster", "not-there", nil},
	{"tcp-overflow", "overflow", nil}, {"tcp-duration", "", jsonObject{"max_downstream_connection_duration": "2s"}},
	{"tcp-idle", "", jsonObject{"idle_timeout": "2s"}},
	{"tcp-authorized", "", nil}, {"tcp-unauthorized", "", nil}, {"tcp-authz-fails", "", nil},
	{tcpResetServiceName, "", nil},
	{missingECDSServiceName, "", nil},
}

// tcpResetServiceName is the name of a TCP service whose pod responds and then
// resets the connection.
const tcpResetServiceName = "tcp-reset"

// missingECDSServiceName is the name of an HTTP service with a filter whose
// configuration should arrive through ECDS but never does.
const missingECDSServiceName = "unconfigured"

func newHCMWithUnresolvedECDSFilter(ut *sidebyside.ProxyUnderTest) jsonObject {
	source := jsonObject{"ads": jsonObject{}, "initial_fetch_timeout": "0.1s", "resource_api_version": "V3"}
	if ut.Name == "Envoy" { // Envoy has no control plane here
		file := filepath.Join(ut.TempDir, "extensions.yaml")
		if err := os.WriteFile(file, []byte("resources: []\n"), 0o600); err != nil {
			panic(err)
		}
		source = jsonObject{
			"path_config_source": jsonObject{"path": file}, "initial_fetch_timeout": "0.1s",
			"resource_api_version": "V3",
		}
	}
	return jsonObject{"name": "envoy.filters.network.http_connection_manager", "typed_config": jsonObject{
		"@type":       "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
		"stat_prefix": missingECDSServiceName, "access_log": accessLoggers(ut),
		"route_config": jsonObject{"name": missingECDSServiceName,
			"virtual_hosts": []any{jsonObject{"name": "all", "domains": []any{"*"}, "routes": []any{
				jsonObject{
					"name": "default", "match": jsonObject{"prefix": "/"}, "direct_response": jsonObject{"status": 200},
				}}}}},
		"http_filters": []any{
			jsonObject{
				"name": "extensions.istio.io/trafficextension/default.missing",
				"config_discovery": jsonObject{
					"config_source": source,
					"type_urls":     []any{"type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC"},
				},
			},
			jsonObject{
				"name": "envoy.filters.http.router", "typed_config": jsonObject{
					"@type": "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router",
				},
			}},
	}}
}

func tcpServiceAuthority(i int) string { return fmt.Sprintf("10.96.3.%d:8080", i+1) }

func addTCPServices(listener jsonObject, ut *sidebyside.ProxyUnderTest) {
	chains := listener["filter_chains"].([]any)
	pod := chains[0].(jsonObject)["name"]
	ranges := listener["filter_chain_matcher"].(jsonObject)["matcher_tree"].(jsonObject)["custom_match"].(jsonObject)["typed_config"].(jsonObject)
	match := ranges["range_matchers"].([]any)
	for i, t := range tcpServices {
		cluster := any(t.cluster)
		if t.cluster == "" {
			cluster = pod
		}
		proxy := jsonObject{
			"@type":       "type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy",
			"stat_prefix": t.name, "cluster": cluster, "access_log": accessLoggers(ut),
		}
		maps.Copy(proxy, t.extra)
		filters := []any{jsonObject{"name": "envoy.filters.network.tcp_proxy", "typed_config": proxy}}
		if strings.Contains(t.name, "auth") {
			filters = slices.Insert(filters, 0, any(tcpExtAuthzFilter))
		}
		if t.name == missingECDSServiceName {
			filters = []any{newHCMWithUnresolvedECDSFilter(ut)}
		}
		chains = append(chains, jsonObject{"name": t.name, "filters": filters})
		b, err := json.Marshal(match[0])
		if err != nil {
			panic(err) // the value was decoded from JSON
		}
		host, _, _ := net.SplitHostPort(tcpServiceAuthority(i))
		text := strings.NewReplacer(fmt.Sprint(pod), t.name, "10.96.0.1", host).Replace(string(b))
		var m any
		if err := json.Unmarshal([]byte(text), &m); err != nil {
			panic(err)
		}
		match = append(match, m)
	}
	listener["filter_chains"] = chains
	ranges["range_matchers"] = match
}

func logFile(ut *sidebyside.ProxyUnderTest) string { return filepath.Join(ut.TempDir, "log") }

func accessLoggers(ut *sidebyside.ProxyUnderTest) []any {
	format := jsonObject{"port": "%DOWNSTREAM_REMOTE_PORT%"}
	for _, op := range logOperatorsDescribingFailures {
		format[op] = "%" + op + "%"
	}
	return append(slices.Concat(formatOperatorLoggers(ut), newAccessLoggerPerLogFilter(ut),
		newAccessLoggersForEachFormat(ut),
		grpcServiceLoggers()),
		fileLogger(logFile(ut), jsonObject{"json_format": format}))
}

func fileLogger(path string, format jsonObject) jsonObject {
	return jsonObject{"name": "file", "typed_config": jsonObject{
		"@type": "type.googleapis.com/envoy.extensions.access_loggers.file.v3.FileAccessLog", "path": path,
		"log_format": format}}
}

// A faultCase describes a request that fails in a specific way, and the
// response flags that Envoy logs for it. It is read from testdata/faults.txt.
type faultCase struct {
	name, kind, request string
	envoyResponseFlags  string // response flags that Envoy logs
}

func readFaultCases(t *testing.T) (all []faultCase) {
	t.Helper()
	f, err := os.Open("testdata/faults.txt")
	testutil.NoError(t, err)
	defer func() { _ = f.Close() }() // read-only
	for lines := bufio.NewScanner(f); lines.Scan(); {
		if line := lines.Text(); line != "" && !strings.HasPrefix(line, "#") {
			parts := strings.Split(line, " | ")
			if len(parts) != 4 {
				t.Fatalf(`testdata/faults.txt: got line %q, want "name | kind | what | flags"`, line)
			}
			all = append(all, faultCase{parts[0], parts[1], parts[2], parts[3]})
		}
	}
	return all
}

// sendFaultRequest sends the request of f on a new connection and returns the
// client's port.
func sendFaultRequest(ut *sidebyside.ProxyUnderTest, f faultCase) (port int, err error) {
	// The connection stays open until the test ends, so that no other client
	// reuses its port.
	c := ut.Client()
	method, path, _ := strings.Cut(f.request, " ")
	switch f.kind {
	case "http", "http2", "grpc", "leaves", "leaves2", missingECDSServiceName:
		authority := sidebyside.ServiceAuthority
		if f.kind == missingECDSServiceName {
			authority = tcpServiceAuthority(len(tcpServices) - 1)
		}
		client := c.NewHTTPClient(authority, f.kind == "http2" || f.kind == "grpc" || f.kind == "leaves2")
		ctx, cancel := context.WithTimeout(context.Background(), responseTimeout)
		defer cancel()
		if strings.HasPrefix(f.kind, "leaves") {
			_, query, _ := strings.Cut(f.request, "?")
			go func() {
				<-getSyncChannelForRequest(ut, query)
				cancel()
			}()
		}
		path, body, hasBody := strings.Cut(path, " ")
		var reader io.Reader
		if hasBody {
			reader = strings.NewReader(body)
		}
		req, err := http.NewRequestWithContext(ctx, method, "http://helloworld:8080"+path, reader)
		if err != nil {
			return 0, err
		}
		if f.kind == "grpc" {
			req.Header.Set("Content-Type", "application/grpc")
			req.Header.Set("Te", "trailers")
		}
		resp, err := client.Do(req)
		if err == nil {
			if _, err := io.ReadFull(resp.Body, make([]byte, len("half"))); err == nil {
				signalResponseStarted(ut, path)
			}
			_, _ = io.Copy(io.Discard, resp.Body) // the body may be truncated
			_ = resp.Body.Close()
		}
		if f.kind != "leaves2" { // closing the tunnel could overtake RST_STREAM
			client.CloseIdleConnections()
		}
	case "raw":
		conn, err := c.OpenTunnel(sidebyside.ServiceAuthority)
		if err != nil {
			return 0, err
		}
		defer func() { _ = conn.Close() }()
		_, err = io.WriteString(conn, strings.NewReplacer(`\r`, "\r", `\n`, "\n", `\0`, "\x00", `\t`, "\t", `\xff`,
			"\xff", `\x7f`, "\x7f", `\x01`, "\x01").Replace(f.request))
		if err != nil {
			return 0, err
		}
		closeTimer := time.AfterFunc(responseTimeout, func() { _ = conn.Close() })
		defer closeTimer.Stop()
		_, _ = conn.Read(make([]byte, 1)) // the connection may close without a response
		closeTimer.Reset(time.Second)     // in case the proxy keeps the connection open
		_, _ = io.Copy(io.Discard, conn)  // read the response until the connection closes
	case "tcp":
		i := slices.IndexFunc(tcpServices, func(t struct {
			name, cluster string
			extra         jsonObject
		}) bool {
			return t.name == f.request
		})
		conn, err := c.OpenTunnel(tcpServiceAuthority(i))
		if err != nil {
			return c.LastLocalPort(), nil //nolint:nilerr // an immediate close is a valid outcome
		}
		_ = conn.SetDeadline(time.Now().Add(responseTimeout))
		text := "x"
		if f.request == tcpResetServiceName {
			text += tcpResetServiceName
		}
		_, _ = io.WriteString(conn, text)
		_, err = conn.Read(make([]byte, 10))
		if f.request == tcpResetServiceName {
			_, _ = io.WriteString(conn, "x") // the connection may have been reset
		}
		// Wait for the proxy to close it.
		if err == nil && f.request != "tcp" && f.request != "tcp-authorized" {
			_, _ = io.Copy(io.Discard, conn)
		}
		_ = conn.Close()
	default:
		return 0, fmt.Errorf("fault %s: unknown kind %q", f.name, f.kind)
	}
	return c.LastLocalPort(), nil
}

// TestAccessLogsMatchEnvoy triggers each fault through Envoy and gowaypoint,
// and verifies that both log the same value for every operator.
func TestAccessLogsMatchEnvoy(t *testing.T) {
	all := readFaultCases(t)
	clientBackendSyncChannels.Clear()
	operatorFixtures = readFixtures(t)
	logFilters = readLogFilters(t)
	logLineFormats = readLogFormats(t)
	lab := sidebyside.Start(t, sidebyside.Options{
		EditResources: configureFaults,
		ServeTunnel:   servePod,
		AllowedMethod: "GET",
	})
	ports := map[*sidebyside.ProxyUnderTest]map[string]int{lab.Envoy: {}, lab.Waypoint: {}}
	lab.ForEachSideParallel(func(ut *sidebyside.ProxyUnderTest) {
		var mu sync.Mutex
		var wg sync.WaitGroup
		// Limit concurrency, because more requests would make the short
		// timeouts expire on a busy machine.
		slots := make(chan struct{}, 6)
		for _, f := range all {
			slots <- struct{}{}
			wg.Go(func() { // the faults are independent, and some are slow
				defer func() { <-slots }()
				port, err := sendFaultRequest(ut, f)
				if err != nil {
					t.Errorf("%s: %s: request failed: %v", ut.Name, f.name, err)
				}
				mu.Lock()
				ports[ut][f.name] = port
				mu.Unlock()
			})
		}
		wg.Wait()
	})
	flushLogsAndStop(lab, all, ports)
	lab.ForEachSide(func(s *sidebyside.ProxyUnderTest) { ports[s]["connect"] = ports[s]["ok"] })
	t.Run("operators", func(t *testing.T) { compareFormatOperatorValues(t, operatorFixtures, lab, ports) })
	t.Run("filters", func(t *testing.T) { compareLogFilters(t, lab, ports) })
	t.Run("shapes", func(t *testing.T) { compareLogFormats(t, lab, ports) })
	t.Run("services", func(t *testing.T) { compareLogServiceEntries(t, all, lab, ports) })
	t.Run("flags", func(t *testing.T) { compareFaultLogs(t, all, lab, ports) })
}

// compareFaultLogs verifies that Envoy and gowaypoint logged the same values of
// [logOperatorsDescribingFailures] for each failed request.
func compareFaultLogs(
	t *testing.T, all []faultCase, lab *sidebyside.Lab, ports map[*sidebyside.ProxyUnderTest]map[string]int,
) {
	known := sidebyside.ReadExpectedDifferences(t, "testdata/differences.txt")
	envoyEntries, waypointEntries := logEntriesByPort(t, lab.Envoy), logEntriesByPort(t, lab.Waypoint)
	for _, f := range all {
		a, b := envoyEntries[ports[lab.Envoy][f.name]], waypointEntries[ports[lab.Waypoint][f.name]]
		if a == nil {
			a = jsonObject{}
		}
		if b == nil {
			b = jsonObject{}
		}
		for _, op := range append([]string{"lines"}, logOperatorsDescribingFailures...) {
			x, y := lab.Envoy.NormalizeLoopbackIPsInText(formatLoggedValue(a[op])),
				lab.Waypoint.NormalizeLoopbackIPsInText(formatLoggedValue(b[op]))
			if op == "RESPONSE_FLAGS" && x != f.envoyResponseFlags {
				t.Errorf("%s: Envoy's response flags = %s, want %s from testdata/faults.txt",
					f.name, x, f.envoyResponseFlags)
			}
			if x == y || known.MarkSeenIfExpected(f.name, op, x, y) {
				continue
			}
			if *printDifferences {
				fmt.Printf("%s | %s | %s | %s\n", f.name, op, x, y)
			} else {
				t.Errorf("%s: %s = %s, want Envoy's %s", f.name, op, y, x)
			}
		}
	}
	known.CheckAllSeen(t)
}

func readLogLines(t *testing.T, file string) []string {
	t.Helper()
	return strings.Split(strings.TrimSpace(testutil.ReadFile(t, file)), "\n")
}

func formatLoggedValue(v any) string {
	if v == nil {
		return "-"
	}
	return fmt.Sprint(v)
}

// logEntriesByPort returns the last JSON access log entry that the proxy ut
// wrote for each client port. It adds the key "lines", which holds the number
// of entries for that port.
func logEntriesByPort(t *testing.T, ut *sidebyside.ProxyUnderTest) map[int]jsonObject {
	t.Helper()
	out := map[int]jsonObject{}
	for _, line := range readLogLines(t, logFile(ut)) {
		var o jsonObject
		if err := json.Unmarshal([]byte(line), &o); err != nil {
			t.Fatalf("log line is not JSON: %v: %s", err, line)
		}
		n, _ := o["port"].(float64)
		port := int(n)
		o["lines"] = 1
		if before := out[port]; before != nil {
			o["lines"] = before["lines"].(int) + 1
		}
		out[port] = o
	}
	return out
}
