package wasm

import (
	"encoding/binary"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// state begins the names of what plugins set, in the filter state.
const state = "wasm."

// maxState is how much a plugin may set for one request, in bytes, each time counted with entry more.
const maxState = 64 << 10

func getProperty(in *instance, a []uint64) result {
	path := in.bytes(a[0], a[1])
	value, ok := in.property(strings.Split(strings.TrimSuffix(string(path), "\x00"), "\x00"))
	if !ok {
		return statusNotFound
	}
	return give(in, value, a[2], a[3])
}

func (in *instance) property(path []string) ([]byte, bool) {
	switch path[0] {
	case "plugin_name":
		return []byte(in.p.name), true
	case "plugin_root_id":
		return []byte(in.p.root), true
	case "plugin_vm_id":
		return []byte(in.p.vm), true
	case "listener_direction":
		return binary.LittleEndian.AppendUint64(nil, 1), true // INBOUND
	}
	if slices.Equal(path, []string{"xds", "listener_direction"}) {
		return in.property(path[1:])
	}
	s := in.current
	if s == nil {
		if len(path) > 1 && path[0] == "xds" {
			path = path[1:]
		}
		if path[0] == "node" && in.p.h.CEL != nil {
			return in.p.h.CEL.Raw(nil, path...)
		}
		return nil, false
	}
	if v, ok := s.state[path[0]]; ok {
		return []byte(v), true
	}
	r := s.seen
	if s.here {
		r = s.record()
		if v, ok := s.x.FilterState(state + path[0]); ok {
			return []byte(v), true
		}
	}
	if r == nil || in.p.h.CEL == nil {
		return nil, false
	}
	wantsCluster := slices.Equal(path, []string{"xds", "cluster_name"})
	switch path[0] {
	case "connection_id":
		return in.p.h.CEL.Raw(r, "connection", "id")
	case "cluster_name", "cluster_metadata", "route_name", "route_metadata", "upstream_host_metadata", "listener_metadata": // as attributes they are under xds
		path = append([]string{"xds"}, path...)
		fallthrough
	case "xds":
		if s.here && !s.logging && s.sides[response].head == nil {
			// Routing fills in the record, except for the cluster.
			if _, cluster := s.x.Route(); cluster != "" && wantsCluster {
				return []byte(cluster), true
			}
		}
	}
	return in.p.h.CEL.Raw(r, path...)
}

func setProperty(in *instance, a []uint64) result {
	path := in.bytes(a[0], a[1])
	value := in.bytes(a[2], a[3])
	s := in.current
	if s == nil {
		return statusNotFound
	}
	name := strings.TrimSuffix(string(path), "\x00")
	if s.kept += len(name) + len(value) + entry; s.kept > maxState {
		s.kept -= len(name) + len(value) + entry
		return in.exceeded("properties")
	}
	if s.state == nil {
		s.state = map[string]string{}
	}
	s.state[name] = string(value)
	if s.here && !s.logging {
		s.x.State.Set(state+name, string(value), filter.NotShared)
	}
	return statusOK
}
