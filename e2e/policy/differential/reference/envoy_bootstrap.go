package reference

import (
	"encoding/json"
	"fmt"
	"path/filepath"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A jsonObject is a part of Envoy's configuration that will be encoded as JSON.
type jsonObject = map[string]any

type jsonList = []any

// typedExtension returns the configuration of the named extension, with config
// as its typed_config.
func typedExtension(name, typeURL string, config jsonObject) jsonObject {
	c := jsonObject{"@type": "type.googleapis.com/" + typeURL}
	for k, v := range config {
		c[k] = v
	}
	return jsonObject{"name": name, "typed_config": c}
}

// Names of the response headers in which Envoy echoes the filters' decisions
// and the attributes that they saw.
const (
	echoDetailsHeader        = "d"
	echoRBACMetadataHeader   = "m" // metadata of the RBAC filters
	echoPathHeader           = "p"
	echoHostHeader           = "a"
	echoMethodHeader         = "v"
	echoSchemeHeader         = "s"
	echoAddressesHeader      = "i"
	configVersionRoutePrefix = "generation"
)

var echoHeaders = jsonList{
	headerOption(echoDetailsHeader, "%RESPONSE_CODE_DETAILS%"),
	headerOption(echoRBACMetadataHeader, "%DYNAMIC_METADATA(envoy.filters.http.rbac)%"),
	headerOption(echoPathHeader, ">%REQ(:PATH)%"),
	headerOption(echoHostHeader, ">%REQ(:AUTHORITY)%"),
	headerOption(echoMethodHeader, ">%REQ(:METHOD)%"),
	headerOption(echoSchemeHeader, ">%REQ(:SCHEME)%"),
	headerOption(echoAddressesHeader,
		"%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%|%DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT%|%DOWNSTREAM_LOCAL_ADDRESS%|%REQUESTED_SERVER_NAME%"),
}

func headerOption(name, value string) jsonObject {
	return jsonObject{"header": jsonObject{"key": name, "value": value}}
}

// httpBootstrap returns the bootstrap configuration, as JSON, for the Envoy
// that evaluates HTTP test requests. It has one listener for each element of
// pair.EnvoyListeners. One listens on a Unix socket, and the others use
// ephemeral ports on all IPv4 and IPv6 addresses.
//
// routes is the path of the route file, from which Envoy loads the policies
// under test. The directory dir holds the certificates and the Unix socket.
func httpBootstrap(routes, dir string) ([]byte, error) {
	var listeners jsonList
	for i := range pair.EnvoyListeners {
		listeners = append(listeners, httpListener(&pair.EnvoyListeners[i], routes, dir))
	}
	return json.Marshal(jsonObject{
		"node": jsonObject{"id": "reference", "cluster": "differential"},
		"layered_runtime": jsonObject{"layers": jsonList{jsonObject{"name": "static", "static_layer": jsonObject{
			// As in Istio's bootstrap, strip URL fragments instead of rejecting
			// them, and accept long regular expressions.
			"envoy.reloadable_features.http_reject_path_with_fragment": false,
			"re2.max_program_size.error_level":                         32768,
		}}}},
		"static_resources": jsonObject{"listeners": listeners},
	})
}

func wildcardAddress() jsonObject {
	return jsonObject{"socket_address": jsonObject{"address": "::", "ipv4_compat": true, "port_value": 0}}
}

func httpListener(l *pair.EnvoyListener, routes, dir string) jsonObject {
	chain := jsonObject{"filters": jsonList{typedExtension("envoy.filters.network.http_connection_manager",
		"envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
		connectionManager(l, routes))}}
	address := wildcardAddress()
	var listenerFilters jsonList
	if l.UnixSocket {
		address = jsonObject{"pipe": jsonObject{"path": unixSocketPath(dir, l)}}
	} else if l.TLS {
		listenerFilters = jsonList{
			typedExtension("envoy.filters.listener.tls_inspector",
				"envoy.extensions.filters.listener.tls_inspector.v3.TlsInspector", nil),
		}
		chain["transport_socket"] = transportSocket(dir)
	} else {
		listenerFilters = jsonList{proxyProtocolFilter(nil)}
	}
	return jsonObject{
		"name": l.Name, "address": address, "listener_filters": listenerFilters, "filter_chains": jsonList{chain},
	}
}

func unixSocketPath(dir string, l *pair.EnvoyListener) string {
	return filepath.Join(dir, l.Name+".sock")
}

func proxyProtocolFilter(rules jsonList) jsonObject {
	return typedExtension("envoy.filters.listener.proxy_protocol",
		"envoy.extensions.filters.listener.proxy_protocol.v3.ProxyProtocol",
		jsonObject{"allow_requests_without_proxy_protocol": true, "rules": rules})
}

func transportSocket(certificates string) jsonObject {
	file := func(name string) jsonObject { return jsonObject{"filename": certificates + "/" + name} }
	return typedExtension("envoy.transport_sockets.tls",
		"envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext", jsonObject{
			"require_client_certificate": false,
			"common_tls_context": jsonObject{
				"tls_certificates": jsonList{
					jsonObject{"certificate_chain": file(serverCertFile), "private_key": file(serverKeyFile)},
				},
				"validation_context": jsonObject{"trusted_ca": file(rootCertFile)},
			},
		})
}

// connectionManager returns the HTTP connection manager for l, with Istio's
// settings for its path normalization mode.
func connectionManager(l *pair.EnvoyListener, routes string) jsonObject {
	escapedSlashes := "KEEP_UNCHANGED"
	if l.PathNormalization.UnescapeSlashes {
		escapedSlashes = "UNESCAPE_AND_FORWARD"
	}
	filters := jsonList{
		typedExtension("claims", "envoy.extensions.filters.http.header_to_metadata.v3.Config",
			jsonObject{"request_rules": jsonList{
				headerToMetadataRule(pair.ClaimsHeader, pair.JWTMetadataNamespace, pair.JWTPayloadKey),
				headerToMetadataRule(pair.NonJWTMetadataHeader, pair.NonJWTMetadataNamespace, pair.NonJWTMetadataKey),
			}}),
		typedExtension("state", "envoy.extensions.filters.http.set_filter_state.v3.Config",
			jsonObject{"on_request_headers": jsonList{
				filterStateConfig(pair.PrincipalHeader, authz.PeerPrincipal, "envoy.string"),
				filterStateConfig(pair.FilterStateAddressHeader, pair.AddressFilterStateKey, "envoy.network.ip"),
				clientAddressRule(),
			}}),
	}
	for i := range pair.MaxRBACFilters {
		filters = append(filters, typedExtension(filterName(i), "envoy.extensions.filters.http.rbac.v3.RBAC", nil))
	}
	filters = append(filters,
		typedExtension("envoy.filters.http.router", "envoy.extensions.filters.http.router.v3.Router", nil))
	return jsonObject{
		"stat_prefix":                      l.Name,
		"generate_request_id":              false,
		"http_protocol_options":            jsonObject{"allow_custom_methods": true},
		"normalize_path":                   l.PathNormalization.Normalize,
		"merge_slashes":                    l.PathNormalization.MergeSlashes,
		"path_with_escaped_slashes_action": escapedSlashes,
		"use_remote_address":               l.UseRemoteAddress,
		"xff_num_trusted_hops":             l.XFFTrustedHops,
		"rds": jsonObject{
			"route_config_name": "routes",
			"config_source":     jsonObject{"path_config_source": jsonObject{"path": routes}},
		},
		"http_filters":            filters,
		"max_request_headers_kb":  96,
		"request_headers_timeout": "0s",
		"stream_idle_timeout":     "0s",
		"local_reply_config": jsonObject{
			"mappers": jsonList{jsonObject{"filter": matchAllAccessLogFilter(), "headers_to_add": echoHeaders}},
		},
		"always_set_request_id_in_response": false,
	}
}

func filterName(i int) string { return fmt.Sprint("rbac", i) }

// matchAllAccessLogFilter returns an access log filter that matches every
// request. Local reply mappers use the same filter type.
func matchAllAccessLogFilter() jsonObject {
	return jsonObject{
		"status_code_filter": jsonObject{
			"comparison": jsonObject{
				"op": "GE", "value": jsonObject{"default_value": 0, "runtime_key": "differential.none"},
			},
		},
	}
}

func headerToMetadataRule(header, namespace, key string) jsonObject {
	return jsonObject{"header": header, "remove": true, "on_header_present": jsonObject{
		"metadata_namespace": namespace, "key": key, "type": "PROTOBUF_VALUE", "encode": "BASE64",
	}}
}

// clientAddressRule returns a rule that stores the client's address in filter
// state, as istiod configures for the HBONE listener.
func clientAddressRule() jsonObject {
	return jsonObject{
		"object_key":  istioname.PeerDirectRemoteIP,
		"factory_key": "envoy.network.ip",
		"format_string": jsonObject{
			"text_format_source": jsonObject{"inline_string": "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT%"},
		},
	}
}

func filterStateConfig(header, key, factory string) jsonObject {
	return jsonObject{
		"object_key":    key,
		"factory_key":   factory,
		"skip_if_empty": true,
		"format_string": jsonObject{
			"omit_empty_values": true, "text_format_source": jsonObject{"inline_string": "%REQ(" + header + ")%"},
		},
	}
}
