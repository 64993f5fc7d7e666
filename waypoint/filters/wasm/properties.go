package wasm

import (
	"encoding/binary"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// filterStatePrefix starts the filter state keys of the properties that plugins
// set.
const filterStatePrefix = "wasm."

// maxPropertyBytes limits the total size of the properties that a plugin may
// set for one request. Each write counts its name, its value and
// entryOverheadBytes.
const maxPropertyBytes = 64 << 10

func getProperty(in *moduleInstance, a []uint64) abiStatus {
	path := in.readBytes(a[0], a[1])
	value, ok := in.lookUpProxyWasmProperty(strings.Split(strings.TrimSuffix(string(path), "\x00"), "\x00"))
	if !ok {
		return statusNotFound
	}
	return copyToPlugin(in, value, a[2], a[3])
}

func (in *moduleInstance) lookUpProxyWasmProperty(path []string) ([]byte, bool) {
	switch path[0] {
	case "plugin_name":
		return []byte(in.plugin.name), true
	case "plugin_root_id":
		return []byte(in.plugin.rootID), true
	case "plugin_vm_id":
		return []byte(in.plugin.vmID), true
	case "listener_direction":
		return binary.LittleEndian.AppendUint64(nil, 1), true // INBOUND
	}
	if slices.Equal(path, []string{"xds", "listener_direction"}) {
		return in.lookUpProxyWasmProperty(path[1:])
	}
	s := in.currentStream
	if s == nil {
		if len(path) > 1 && path[0] == "xds" {
			path = path[1:]
		}
		if path[0] == "node" && in.plugin.host.CEL != nil {
			return in.plugin.host.CEL.Raw(nil, path...)
		}
		return nil, false
	}
	if v, ok := s.properties[path[0]]; ok {
		return []byte(v), true
	}
	r := s.telemetrySnapshot
	if s.synchronous {
		r = s.telemetryRecord()
		if v, ok := s.exchange.FilterState(filterStatePrefix + path[0]); ok {
			return []byte(v), true
		}
	}
	if r == nil || in.plugin.host.CEL == nil {
		return nil, false
	}
	wantsCluster := slices.Equal(path, []string{"xds", "cluster_name"})
	switch path[0] {
	case "connection_id":
		return in.plugin.host.CEL.Raw(r, "connection", "id")
	case "cluster_name", "cluster_metadata", "route_name", "route_metadata", "upstream_host_metadata",
		"listener_metadata": // these attributes are under xds
		path = append([]string{"xds"}, path...)
		fallthrough
	case "xds":
		if s.synchronous && !s.inLogPhase && s.stateByDirection[directionResponse].head == nil {
			// Routing fills in the record, except for the cluster.
			if _, cluster := s.exchange.Route(); cluster != "" && wantsCluster {
				return []byte(cluster), true
			}
		}
	}
	return in.plugin.host.CEL.Raw(r, path...)
}

func setProperty(in *moduleInstance, a []uint64) abiStatus {
	path := in.readBytes(a[0], a[1])
	value := in.readBytes(a[2], a[3])
	s := in.currentStream
	if s == nil {
		return statusNotFound
	}
	name := strings.TrimSuffix(string(path), "\x00")
	s.storedPropertyBytes += len(name) + len(value) + entryOverheadBytes
	if s.storedPropertyBytes > maxPropertyBytes {
		s.storedPropertyBytes -= len(name) + len(value) + entryOverheadBytes
		return in.failOverLimit("properties")
	}
	if s.properties == nil {
		s.properties = map[string]string{}
	}
	s.properties[name] = string(value)
	if s.synchronous {
		s.exchange.State.Set(filterStatePrefix+name, string(value), filter.NotShared)
	}
	return statusOK
}
