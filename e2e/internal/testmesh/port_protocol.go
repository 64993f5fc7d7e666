package testmesh

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

//go:embed testdata/tcp-chain.json
var tcpFilterChainTemplate string

// PortProtocol is the protocol of a service's port, as declared by its name or
// appProtocol.
type PortProtocol int

const (
	// HTTP is the protocol that testdata/waypoint.json uses. The pod receives
	// HTTP/1.1.
	HTTP PortProtocol = iota
	// HTTP2 is a port declared as http2 or grpc, which a waypoint treats alike.
	// The client may use either HTTP version, and the pod receives HTTP/2.
	HTTP2
	// TCP is a port without HTTP. Its filter chain has a network RBAC filter
	// and a TCP proxy (testdata/tcp-chain.json). A policy can match only the
	// client's identity, so [AllowPolicyOptions.AllowedMethod] has no effect.
	TCP
)

// renameXDSResourcesForProtocol rewrites the filter chain and cluster names in
// the given JSON-encoded xDS resources, so that the names contain the protocol
// p.
func (p PortProtocol) renameXDSResourcesForProtocol(resources string) string {
	if p == TCP {
		return strings.NewReplacer("|8080|http|", "|8080|tcp|", `"subset": "http"`,
			`"subset": "tcp"`).Replace(resources)
	}
	return resources
}

// convertXDSResourcesFromHTTP converts r from the resources that istiod sends
// for an HTTP port to those that it sends for protocol p.
func (p PortProtocol) convertXDSResourcesFromHTTP(r *XDSResources, policy AllowPolicyOptions) error {
	switch p {
	case HTTP2:
		r.ForEachJSONObject(enableHTTP2)
	case TCP:
		rules, err := policy.tcpRBACRules()
		if err != nil {
			return err
		}
		var chain jsonObject
		err = json.Unmarshal([]byte(strings.Replace(tcpFilterChainTemplate, `"@RULES@"`, string(rules), 1)), &chain)
		if err != nil {
			return fmt.Errorf("testdata/tcp-chain.json: %w", err)
		}
		for _, l := range r.Listeners {
			if l["name"] == "main_internal" {
				l["filter_chains"] = []any{chain}
			}
		}
	}
	return nil
}

func enableHTTP2(o jsonObject) {
	switch {
	case o["stat_prefix"] == "inbound_0.0.0.0_8080;":
		o["http2_protocol_options"] = jsonObject{}
	case o["type"] == "EDS":
		const options = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
		o["typed_extension_protocol_options"] = jsonObject{options: jsonObject{
			"@type":                "type.googleapis.com/" + options,
			"explicit_http_config": jsonObject{"http2_protocol_options": jsonObject{}},
		}}
	}
}

// ConvertToEastWestGateway converts the resources of a waypoint with a [TCP] port
// to those of an east-west gateway. It has no policy, and relays the bytes of
// each tunnel to the pod's HBONE port.
func (r *XDSResources) ConvertToEastWestGateway() {
	r.ForEachJSONObject(func(o jsonObject) {
		delete(o, "tunneling_config")
		if filters, ok := o["filters"].([]any); ok {
			o["filters"] = slices.DeleteFunc(filters, func(f any) bool {
				return f.(jsonObject)["name"] == "envoy.filters.network.rbac"
			})
		}
		if o["type"] == "ORIGINAL_DST" {
			delete(o, "transport_socket")
			delete(o, "typed_extension_protocol_options")
		}
	})
}

// OriginateTLS makes the waypoint use TLS to the service's pod inside the tunnel,
// like a DestinationRule with the mode SIMPLE. It trusts the mesh's CA.
func (r *XDSResources) OriginateTLS() {
	for _, c := range r.Clusters {
		if c["type"] != "EDS" {
			continue
		}
		tunnel := c["transport_socket"].(jsonObject)["typed_config"].(jsonObject)
		tunnel["transport_socket"] = jsonObject{"name": "tls", "typed_config": jsonObject{
			"@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
			"sni":   "helloworld",
			"common_tls_context": jsonObject{
				"tls_params":                           jsonObject{"tls_maximum_protocol_version": "TLSv1_3"},
				"validation_context_sds_secret_config": jsonObject{"name": "ROOTCA"},
			},
		}}
	}
}
