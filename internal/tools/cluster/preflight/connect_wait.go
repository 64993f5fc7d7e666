package preflight

import (
	"bytes"
	"encoding/json"
	"maps"
	"strings"
)

// With ISTIO_META_ENABLE_HBONE_CONNECT_WAIT, istiod adds two extensions to the clusters of
// a proxy whose node lists them. They make Envoy wait for the response to a CONNECT, which
// gowaypoint always does. Its node does not list them, so it never receives them.

const (
	connectWaitPackage   = "envoy.extensions.filters.network.istio_hbone."
	internalUpstreamType = "type.googleapis.com/envoy.extensions.transport_sockets.internal_upstream.v3.InternalUpstreamTransport"
	rawBufferType        = "type.googleapis.com/envoy.extensions.transport_sockets.raw_buffer.v3.RawBuffer"
)

// withoutConnectWait returns the cluster raw as istiod generates it for gowaypoint.
func withoutConnectWait(raw json.RawMessage) (json.RawMessage, error) {
	if !bytes.Contains(raw, []byte(connectWaitPackage)) {
		return raw, nil
	}
	tree, err := decodeTree(raw)
	if err != nil {
		return nil, err
	}
	cluster, _ := tree.(object)

	if _, ok := connectWaitFields(cluster["upstream_config"]); ok {
		delete(cluster, "upstream_config")
	}

	// The cluster of a Service keeps its usual socket as the second of two matches.
	if matches, _ := cluster["transport_socket_matches"].([]any); len(matches) == 2 {
		hbone, _ := matches[0].(object)
		usual, _ := matches[1].(object)
		if _, ok := connectWaitFields(hbone["transport_socket"]); ok && usual["name"] == "default" {
			cluster["transport_socket"] = usual["transport_socket"]
			delete(cluster, "transport_socket_matches")
		}
	}

	// Elsewhere, the extension takes the place of an internal_upstream socket, whose fields it has.
	walk(cluster, func(socket object) {
		fields, ok := connectWaitFields(socket)
		if !ok {
			return
		}
		config := object{"transport_socket": object{"name": "raw_buffer", "typed_config": object{"@type": rawBufferType}}}
		maps.Copy(config, fields)
		config["@type"] = internalUpstreamType
		socket["name"] = "internal_upstream"
		socket["typed_config"] = config
	})
	return json.Marshal(cluster)
}

// connectWaitFields returns the configuration of the extension v, and whether that is one of the two.
func connectWaitFields(v any) (object, bool) {
	extension, _ := v.(object)
	config, _ := extension["typed_config"].(object)
	name, fields := unpack(config)
	return fields, strings.HasPrefix(name, connectWaitPackage)
}
