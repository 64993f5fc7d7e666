//go:build envoy

package forwarding

import (
	"encoding/json"
	"io"
	"net"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// startGateway runs a real Envoy with the settings of an Istio ingress gateway, in
// front of the waypoint of side. It returns an address for each HTTP version that
// the gateway can speak to the waypoint.
func startGateway(t *testing.T, side *sidebyside.ProxyUnderTest) map[string]string {
	tunnels := listenForTunnels(side)
	addresses := map[string]string{}
	var listeners, clusters []any
	for _, version := range []string{http11, h2} {
		addresses[version] = portalloc.ClaimLoopbackAddress(t)
		listeners = append(listeners, gatewayListener(version, addresses[version]))
		cluster := sidebyside.StaticCluster(version, tunnels, version == h2)
		delete(cluster, "@type") // a bootstrap has no use for it
		if version == http11 {
			// A waypoint may close a connection after a denial, just as the gateway
			// sends the next request on it.
			options := cluster["typed_extension_protocol_options"].(jsonObject)
			for _, o := range options {
				o.(jsonObject)["common_http_protocol_options"] = jsonObject{"max_requests_per_connection": 1}
			}
		}
		clusters = append(clusters, cluster)
	}
	bootstrap, err := json.Marshal(jsonObject{"static_resources": jsonObject{"listeners": listeners, "clusters": clusters}})
	testutil.NoError(t, err)
	gateway, err := envoy.Start(t.Context(), envoy.Config{Bootstrap: bootstrap, LogLevel: "error"})
	testutil.NoError(t, err)
	t.Cleanup(func() { testutil.NoError(t, gateway.Stop()) })
	return addresses
}

// gatewayListener returns a listener that sends all requests to the named cluster.
func gatewayListener(cluster, address string) jsonObject {
	host, port, _ := net.SplitHostPort(address)
	hcm := jsonObject{
		"@type":                       extensionType("filters.network.http_connection_manager.v3.HttpConnectionManager"),
		"stat_prefix":                 "gateway",
		"use_remote_address":          true,
		"normalize_path":              true,
		"proxy_100_continue":          true,
		"forward_client_cert_details": "SANITIZE_SET",
		"upgrade_configs":             []any{jsonObject{"upgrade_type": "websocket"}},
		"http2_protocol_options":      jsonObject{"allow_connect": true},
		"http_filters":                []any{httpFilter("router", "Router", jsonObject{})},
		"route_config": jsonObject{"virtual_hosts": []any{jsonObject{
			"name":                          "all",
			"domains":                       []string{"*"},
			"include_request_attempt_count": true,
			"routes": []any{jsonObject{
				"match": jsonObject{"prefix": "/"},
				"route": jsonObject{"cluster": cluster, "timeout": "0s"},
			}},
		}}},
	}
	return jsonObject{
		"address":       jsonObject{"socket_address": jsonObject{"address": host, "port_value": port}},
		"filter_chains": []any{jsonObject{"filters": []any{jsonObject{"name": "hcm", "typed_config": hcm}}}},
	}
}

func extensionType(name string) string { return "type.googleapis.com/envoy.extensions." + name }

// httpFilter returns the named HTTP filter, whose config is a message of the given type.
func httpFilter(name, message string, config jsonObject) jsonObject {
	config["@type"] = extensionType("filters.http." + name + ".v3." + message)
	return jsonObject{"name": "envoy.filters.http." + name, "typed_config": config}
}

// listenForTunnels returns an address at which each connection is carried to the test
// service in an HBONE tunnel, byte for byte.
func listenForTunnels(side *sidebyside.ProxyUnderTest) string {
	client := side.Client()
	relay := func(conn net.Conn) {
		defer func() { _ = conn.Close() }()
		// An error shows in the response that the gateway gives its client.
		tunnel, err := client.OpenTunnel(sidebyside.ServiceAuthority)
		if err != nil {
			return
		}
		go func() {
			_, _ = io.Copy(tunnel, conn)
			_ = tunnel.Close()
		}()
		_, _ = io.Copy(conn, tunnel)
	}
	return serveConnections(side, relay)
}
