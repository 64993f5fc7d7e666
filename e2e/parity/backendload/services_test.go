//go:build envoy

package backendload

import (
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	// These imports register the protobuf types that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/grpc/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/open_telemetry/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/clusters/dynamic_forward_proxy/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/dynamic_forward_proxy/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ratelimit/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/proxy_protocol/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

type jsonObject = map[string]any

// An upstream describes how the proxy reaches a backend.
type upstream struct {
	inMesh        bool
	http2         bool
	proxyProtocol bool
	tls           string // the maximum version; empty for plaintext
	discovery     string // the cluster's type; the default is EDS
	unresolvable  bool

	breakers        jsonObject // replaces some of the unlimited thresholds
	streams         int        // max_concurrent_streams
	requestsPerConn int
}

// A serviceConfig describes one port of the test's Service. In its JSON, "~"
// stands for the prefix of type URLs, and HELPER for the helper's cluster.
type serviceConfig struct {
	name   string
	app    upstream
	helper *upstream // a mirror, or a service that the proxy calls

	route   string // fields of the RouteAction
	filter  string // an HTTP filter's configuration
	manager string // fields of the HttpConnectionManager
	tcp     string // fields of a TcpProxy that replaces the connection manager
}

// A service is a [serviceConfig] on one of the two proxies.
type service struct {
	serviceConfig
	*side
	authority              string
	hostname               string
	backend, helperBackend *backend
	routeAction            jsonObject
}

// A side is one of the two proxies, with its services.
type side struct {
	*sidebyside.ProxyUnderTest
	t          *testing.T
	dns        *dnsServer
	client     *sidebyside.Client
	listener   jsonObject // main_internal
	hboneConns atomic.Int64
	services   map[string]*service
}

// startSides starts both proxies with the given services.
func startSides(t *testing.T, configs []serviceConfig) (envoy, ours *side) {
	dns := startDNSServer(t)
	sides := map[*sidebyside.ProxyUnderTest]*side{}
	lab := sidebyside.Start(t, sidebyside.Options{
		WaypointEnv:  []string{"GOWAYPOINT_DYNAMIC_DNS_ALLOW=127.0.0.0/8"},
		EnvoyRuntime: jsonObject{"tracing.opentelemetry.flush_interval_ms": 1000, "tracing.zipkin.flush_interval_ms": 1000},
		EditResources: func(ut *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
			s := &side{ProxyUnderTest: ut, t: t, dns: dns, services: map[string]*service{}}
			sides[ut] = s
			startZtunnel(t, ut, s.meshAddr(), &s.hboneConns)
			s.listener = r.Listeners[slices.IndexFunc(r.Listeners, func(l jsonObject) bool { return l["name"] == "main_internal" })]
			for i, c := range configs {
				s.addService(r, c, testmesh.ServicePort+1+i)
			}
			lookup(s.listener, "listener_filters", 1, "filter_disabled", "destination_port_range")["end"] = math.MaxUint16
		},
	})
	for _, s := range sides {
		s.client = s.Client()
	}
	return sides[lab.Envoy], sides[lab.Waypoint]
}

// meshAddr returns the address of the backends that are in the mesh.
func (s *side) meshAddr() string { return s.LoopbackNetworkPrefix + ".4" }

// lookup returns the object at the given path of keys and indexes.
func lookup(v any, path ...any) jsonObject {
	for _, step := range path {
		if i, ok := step.(int); ok {
			v = v.([]any)[i]
		} else {
			v = v.(jsonObject)[step.(string)]
		}
	}
	return v.(jsonObject)
}

// parse parses the fields of a JSON object.
func parse(format string, args ...any) (o jsonObject) {
	text := strings.ReplaceAll("{"+fmt.Sprintf(format, args...)+"}", "~", "type.googleapis.com/")
	if err := json.Unmarshal([]byte(text), &o); err != nil {
		panic(fmt.Sprintf("%v in %s", err, text))
	}
	return o
}

func clone(o jsonObject) (out jsonObject) {
	if err := json.Unmarshal(testutil.Must(json.Marshal(o)), &out); err != nil {
		panic(err)
	}
	return out
}

// addService adds a copy of istiod's filter chain for c, without its policy.
func (s *side) addService(r *testmesh.XDSResources, c serviceConfig, port int) {
	name := "port-" + strconv.Itoa(port)
	svc := &service{
		serviceConfig: c,
		side:          s,
		authority:     "10.96.0.1:" + strconv.Itoa(port),
		hostname:      name + "." + strings.ToLower(s.Name) + ".test",
	}
	s.services[c.name] = svc
	svc.backend = svc.addCluster(r, name, c.app)
	if c.helper != nil {
		svc.helperBackend = svc.addCluster(r, name+"-helper", *c.helper)
	}
	fields := func(text string) jsonObject { return parse("%s", strings.ReplaceAll(text, "HELPER", name+"-helper")) }

	chain := clone(lookup(s.listener, "filter_chains", 0))
	chain["name"] = name
	manager := lookup(chain, "filters", 0, "typed_config")
	manager["stat_prefix"] = name
	filters := manager["http_filters"].([]any)[1:]
	if c.filter != "" {
		filters = slices.Insert(filters, 0, any(jsonObject{"name": "under-test", "typed_config": fields(c.filter)}))
	}
	manager["http_filters"] = filters
	maps.Copy(manager, fields(c.manager))
	host := lookup(manager, "route_config", "virtual_hosts", 0)
	host["include_request_attempt_count"] = true
	svc.routeAction = lookup(host, "routes", 0, "route")
	svc.routeAction["cluster"] = name
	maps.Copy(svc.routeAction, fields(c.route))
	if c.tcp != "" {
		proxy := parse(`"@type": "~envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy", "stat_prefix": "tcp", "cluster": %q, %s`, name, c.tcp)
		chain["filters"] = []any{jsonObject{"name": "envoy.filters.network.tcp_proxy", "typed_config": proxy}}
	}
	s.listener["filter_chains"] = append(s.listener["filter_chains"].([]any), chain)
	ports := lookup(s.listener, "filter_chain_matcher", "matcher_tree", "custom_match", "typed_config", "range_matchers", 0,
		"on_match", "matcher", "matcher_tree", "exact_match_map", "map")
	ports[strconv.Itoa(port)] = parse(`"action": {"name": %q, "typed_config": {"@type": "~google.protobuf.StringValue", "value": %[1]q}}`, name)
}

// dnsCache is the cache of the dynamic forward proxy.
const dnsCache = `"dns_cache_config": {"name": "cache", "dns_lookup_family": "V4_ONLY"}`

// addCluster starts a backend, and adds a cluster for it like those of istiod.
func (s *service) addCluster(r *testmesh.XDSResources, name string, u upstream) *backend {
	b := startBackend(s.t, s.ProxyUnderTest, u)
	var c jsonObject
	switch u.discovery {
	case "":
		c = s.EDSCluster(r, name, s.localities(u, b, 1))
	case "DYNAMIC_DNS":
		c = parse(`"lb_policy": "CLUSTER_PROVIDED", "cluster_type": {"name": "envoy.clusters.dynamic_forward_proxy",
			"typed_config": {"@type": "~envoy.extensions.clusters.dynamic_forward_proxy.v3.ClusterConfig",
			"allow_insecure_cluster_options": true, %s}}`, dnsCache)
	default:
		c = parse(`"type": %q, "dns_lookup_family": "V4_ONLY", "respect_dns_ttl": true, "dns_refresh_rate": "3600s",
			"load_assignment": {"cluster_name": %q, "endpoints": [{"lb_endpoints": [{"endpoint": {"address":
			{"socket_address": {"address": %q, "port_value": %d}}}}]}]}`, u.discovery, name, s.hostname, b.port)
	}
	if u.discovery != "" && !u.unresolvable {
		s.dns.add(s.hostname, podAddr(s.ProxyUnderTest))
	}
	thresholds := parse(`"max_connections": %d, "max_pending_requests": %[1]d, "max_requests": %[1]d, "max_retries": %[1]d`, uint32(math.MaxUint32))
	maps.Copy(thresholds, u.breakers)
	protocol := `"http_protocol_options": {}`
	if u.http2 {
		protocol = `"http2_protocol_options": {}`
	}
	if u.streams > 0 {
		protocol = fmt.Sprintf(`"http2_protocol_options": {"max_concurrent_streams": %d}`, u.streams)
	}
	maps.Copy(c, parse(`"@type": "~envoy.config.cluster.v3.Cluster", "name": %q, "connect_timeout": "30s",
		"typed_extension_protocol_options": {"%s": {"@type": "~%[2]s", "explicit_http_config": {%s},
		"common_http_protocol_options": {"max_requests_per_connection": %d}}}`,
		name, "envoy.extensions.upstreams.http.v3.HttpProtocolOptions", protocol, u.requestsPerConn))
	c["circuit_breakers"] = jsonObject{"thresholds": []any{thresholds}}
	c["transport_socket"] = transportSocket(u)
	r.Clusters = append(r.Clusters, c)
	return b
}

// localities returns the endpoints of a cluster that has only b.
func (s *service) localities(u upstream, b *backend, weight int) []any {
	endpoint := parse(`"endpoint": {"address": {"socket_address": {"address": %q, "port_value": %d}}}`, podAddr(s.ProxyUnderTest), b.port)
	if u.inMesh {
		endpoint = parse(`"endpoint": {"address": {"envoy_internal_address": {"server_listener_name": "connect_originate", "endpoint_id": %q}}},
			"metadata": {"filter_metadata": {"envoy.filters.listener.original_dst": {"local": %[1]q}}}`, s.meshAddr()+":"+strconv.Itoa(b.port))
	}
	endpoint["load_balancing_weight"] = weight
	return []any{jsonObject{"lb_endpoints": []any{endpoint}}}
}

func transportSocket(u upstream) jsonObject {
	const prefix = `"@type": "~envoy.extensions.transport_sockets.`
	socket := `"name": "raw_buffer", "typed_config": {` + prefix + `raw_buffer.v3.RawBuffer"}`
	if u.tls != "" {
		socket = `"name": "tls", "typed_config": {` + prefix + `tls.v3.UpstreamTlsContext", "sni": "app.example",
			"common_tls_context": {"tls_params": {"tls_maximum_protocol_version": "` + u.tls + `"},
			"validation_context_sds_secret_config": {"name": "ROOTCA"}}}`
	}
	if u.proxyProtocol {
		socket = `"name": "proxy", "typed_config": {` + prefix + `proxy_protocol.v3.ProxyProtocolUpstreamTransport",
			"config": {"version": "V1"}, "transport_socket": {` + socket + `}}`
	}
	if u.inMesh {
		socket = `"name": "internal_upstream", "typed_config": {` + prefix + `internal_upstream.v3.InternalUpstreamTransport",
			"passthrough_metadata": [{"kind": {"host": {}}, "name": "envoy.filters.listener.original_dst"}], "transport_socket": {` + socket + `}}`
	}
	return parse("%s", socket)
}
