package wasm

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/cel"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// Maps of headers, in the numbering of the ABI.
const (
	mapRequestHeaders = iota
	mapRequestTrailers
	mapResponseHeaders
	mapResponseTrailers
	mapGRPCInitialMetadata
	mapGRPCTrailingMetadata
	mapCallHeaders
	mapCallTrailers
	maps
)

// mapOf finds a map, whose Fields are nil if it is not there now. fixed: it can be read only.
func mapOf(in *instance, which uint64) (m callout.Headers, fixed bool) {
	switch s := in.current; {
	case which == mapCallHeaders, which == mapGRPCInitialMetadata:
		return callout.Of(in.brought().head), true
	case which == mapCallTrailers, which == mapGRPCTrailingMetadata:
		return callout.Headers{Fields: in.brought().trailers}, true
	case which >= maps, s == nil:
		return m, false
	case s.logging && which == mapRequestHeaders:
		return callout.Of(s.x.Request), true
	case s.logging && which == mapResponseHeaders:
		return callout.Of(s.x.Response), true
	case s.logging:
		return m, true
	case which%2 == 0:
		return callout.Of(s.sides[which/2].head), false
	default:
		return callout.Headers{Fields: s.sides[which/2].trailers}, false
	}
}

// changed is for functions that change a map. false: it cannot be changed.
func changed(in *instance, which uint64) (callout.Headers, bool) {
	m, fixed := mapOf(in, which)
	if fixed || m.Fields == nil {
		return m, false
	}
	in.spend(m.Fields.Len()) // each change looks at all lines
	if s := in.current; which == mapRequestHeaders && s.here {
		s.x.ClearRoute()
	}
	m.Length = true
	return m, true
}

func getPairs(in *instance, a []uint64) result {
	if a[0] >= maps {
		return statusBadArgument
	}
	m, _ := mapOf(in, a[0])
	var list [][2][]byte
	m.Lines(func(name, value string) { list = append(list, [2][]byte{[]byte(name), []byte(value)}) })
	if len(list) == 0 {
		return give(in, "", a[1], a[2])
	}
	return give(in, cel.Pairs(list), a[1], a[2])
}

func getValue(in *instance, a []uint64) result {
	m, fixed := mapOf(in, a[0])
	if m.Fields == nil && !fixed {
		return statusBadArgument
	}
	value, ok := m.Get(strings.ToLower(string(in.bytes(a[1], a[2]))), 0)
	if !ok && !in.p.module.old {
		return statusNotFound
	}
	return give(in, value, a[3], a[4])
}

func mapSize(in *instance, a []uint64) result {
	m, _ := mapOf(in, a[0])
	if m.Fields == nil {
		return statusBadArgument
	}
	size := 0
	m.Lines(func(name, value string) { size += len(name) + len(value) })
	return in.put32(a[1], uint32(size)) //nolint:gosec // heads are bounded
}

func setPairs(in *instance, a []uint64) result {
	list, ok := readPairs(in.bytes(a[1], a[2]))
	if !ok {
		return statusBadArgument
	}
	m, ok := changed(in, a[0])
	if !ok {
		return statusBadArgument
	}
	if !in.keep(int(a[2])) { //nolint:gosec // It has 32 bits.
		return statusInternalFailure
	}
	length, had := m.Fields.First(header.ContentLength)
	m.Fields.DelFunc(func(f *header.Field) bool { return !callout.Framing(f.Name) || f.Name == "content-length" })
	for _, p := range list {
		if name := strings.ToLower(p[0]); name != "content-length" {
			m.Set(name, p[1], true)
		} else if had && p[1] == length { // the plugin has only looked at it
			m.Fields.Set(header.ContentLength, length)
		}
	}
	return statusOK
}

func addValue(in *instance, a []uint64) result     { return changeValue(in, a, true) }
func replaceValue(in *instance, a []uint64) result { return changeValue(in, a, false) }

// changeValue puts a line into a map. Lines that belong to the connection are the proxy's own: it passes over them, and a body whose length a plugin sets goes without one.
func changeValue(in *instance, a []uint64, add bool) result {
	name, value := strings.ToLower(string(in.bytes(a[1], a[2]))), string(in.bytes(a[3], a[4]))
	m, ok := changed(in, a[0])
	if !ok {
		return statusBadArgument
	}
	if !in.keep(len(name) + len(value)) {
		return statusInternalFailure
	}
	if name == "content-length" {
		m.Del(name)
	} else if got := m.Set(name, value, add); got != callout.Done && got != callout.Frames {
		return statusBadArgument
	}
	return statusOK
}

func removeValue(in *instance, a []uint64) result {
	m, ok := changed(in, a[0])
	if !ok {
		return statusBadArgument
	}
	m.Del(strings.ToLower(string(in.bytes(a[1], a[2]))))
	return statusOK
}
