package wasm

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/cel"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// These are the header map types of the Proxy-Wasm ABI.
const (
	mapRequestHeaders = iota
	mapRequestTrailers
	mapResponseHeaders
	mapResponseTrailers
	mapGRPCInitialMetadata
	mapGRPCTrailingMetadata
	mapHTTPCallResponseHeaders
	mapHTTPCallResponseTrailers
	numHeaderMaps
)

// findHeaderMap returns the header map of the given type. m.Fields is nil if
// the map is not available in the current callback. readOnly is true if the
// plugin may not modify the map.
func findHeaderMap(in *moduleInstance, mapType uint64) (m callout.HeaderView, readOnly bool) {
	s := in.currentStream
	switch {
	case mapType == mapHTTPCallResponseHeaders, mapType == mapGRPCInitialMetadata:
		return callout.NewHeaderView(in.calloutResponse().responseHead), true
	case mapType == mapHTTPCallResponseTrailers, mapType == mapGRPCTrailingMetadata:
		return callout.HeaderView{Fields: in.calloutResponse().trailers}, true
	case mapType >= numHeaderMaps, s == nil:
		return m, false
	case s.inLogPhase && mapType == mapRequestHeaders:
		return callout.NewHeaderView(s.exchange.Request), true
	case s.inLogPhase && mapType == mapResponseHeaders:
		return callout.NewHeaderView(s.exchange.Response), true
	case s.inLogPhase:
		return m, true
	case mapType%2 == 0:
		return callout.NewHeaderView(s.stateByDirection[mapType/2].head), false
	default:
		return callout.HeaderView{Fields: s.stateByDirection[mapType/2].trailers}, false
	}
}

// mutableHeaderMap returns the header map of the given type for a host function
// that modifies it. It returns false if the map is unavailable or read-only.
// For request headers, it also clears the cached route.
func mutableHeaderMap(in *moduleInstance, mapType uint64) (callout.HeaderView, bool) {
	m, readOnly := findHeaderMap(in, mapType)
	if readOnly || m.Fields == nil {
		return m, false
	}
	in.chargeHostCopyBytes(m.Fields.Len()) // each change scans all headers
	if s := in.currentStream; mapType == mapRequestHeaders && s.synchronous {
		s.exchange.ClearRoute()
	}
	m.AllowLengthChange = true
	return m, true
}

func getHeaderPairs(in *moduleInstance, a []uint64) abiStatus {
	if a[0] >= numHeaderMaps {
		return statusBadArgument
	}
	m, _ := findHeaderMap(in, a[0])
	var list [][2][]byte
	m.ForEachHeader(func(name, value string) { list = append(list, [2][]byte{[]byte(name), []byte(value)}) })
	if len(list) == 0 {
		return copyToPlugin(in, "", a[1], a[2])
	}
	return copyToPlugin(in, cel.Pairs(list), a[1], a[2])
}

func getHeaderValue(in *moduleInstance, a []uint64) abiStatus {
	m, readOnly := findHeaderMap(in, a[0])
	if m.Fields == nil && !readOnly {
		return statusBadArgument
	}
	value, ok := m.Get(strings.ToLower(string(in.readBytes(a[1], a[2]))), 0)
	if !ok && !in.plugin.module.usesLegacyABI {
		return statusNotFound
	}
	return copyToPlugin(in, value, a[3], a[4])
}

func getHeaderMapSize(in *moduleInstance, a []uint64) abiStatus {
	m, _ := findHeaderMap(in, a[0])
	if m.Fields == nil {
		return statusBadArgument
	}
	size := 0
	m.ForEachHeader(func(name, value string) { size += len(name) + len(value) })
	return in.writeUint32(a[1], uint32(size)) // header sizes are limited
}

func setHeaderPairs(in *moduleInstance, a []uint64) abiStatus {
	m, ok := mutableHeaderMap(in, a[0])
	if !ok {
		return statusBadArgument
	}
	list, ok := decodeHeaderPairs(in.readBytes(a[1], a[2]))
	if !ok {
		if a[0] == mapRequestHeaders {
			in.currentStream.failChange("it set a malformed list of headers")
		}
		return statusBadArgument
	}
	if !in.reserveHeaders(int(a[2])) { // a 32-bit argument
		return statusInternalFailure
	}
	length, had := m.Fields.LookupFirst(header.ContentLength)
	m.Fields.DelFunc(func(f *header.Field) bool {
		return !callout.IsFramingHeader(f.Name) || f.Name == "content-length"
	})
	for _, p := range list {
		if name := strings.ToLower(p[0]); name != "content-length" {
			setHeader(in, m, name, p[1], true)
		} else if had && p[1] == length { // the plugin left it unchanged
			m.Fields.Set(header.ContentLength, length)
		}
	}
	return statusOK
}

func addHeaderValue(in *moduleInstance, a []uint64) abiStatus { return setHeaderValue(in, a, true) }
func replaceHeaderValue(in *moduleInstance, a []uint64) abiStatus {
	return setHeaderValue(in, a, false)
}

// setHeaderValue implements proxy_add_header_map_value if add is true, and
// proxy_replace_header_map_value otherwise. The slice a holds the host
// function's arguments.
//
// Attempts to set connection-level headers are ignored, because the proxy
// manages those. Setting content-length removes that header instead, so the
// body is sent without a declared length.
func setHeaderValue(in *moduleInstance, a []uint64, add bool) abiStatus {
	name, value := strings.ToLower(string(in.readBytes(a[1], a[2]))), string(in.readBytes(a[3], a[4]))
	m, ok := mutableHeaderMap(in, a[0])
	if !ok {
		return statusBadArgument
	}
	if !in.reserveHeaders(len(name) + len(value)) {
		return statusInternalFailure
	}
	if name == "content-length" {
		m.Del(name)
		return statusOK
	}
	status := setHeader(in, m, name, value, add)
	if add && a[0] == mapRequestHeaders {
		// The plugin may read the header again, and would get the client's line.
		m.Fields.JoinRepeated(header.RequestHeaders)
		joined, _ := m.Get(name, 0)
		in.chargeHostCopyBytes(len(joined))
	}
	return status
}

// setHeader sets or adds a header in m. Plugins often ignore a failure, and the
// value that they meant to replace may be forged, so it must not stay. A policy
// may need the new value, so a failure in a request's headers fails the request.
func setHeader(in *moduleInstance, m callout.HeaderView, name, value string, add bool) abiStatus {
	result := m.Set(name, value, add)
	if result == callout.SetHeaderOK || result == callout.SetHeaderProtected {
		return statusOK
	}
	old, exists := m.Get(name, 0)
	isPseudo := result == callout.SetHeaderInvalidPseudo
	changesNothing := isPseudo && (!exists || old == value)
	isRequest := m.Head != nil && m.Head.Method != ""
	switch {
	case isRequest && !changesNothing:
		in.currentStream.failChange("it set an invalid " + failures.Clean(name))
	case !add && !isPseudo:
		m.Del(name)
	}
	return statusBadArgument
}

// failChange fails the request because the plugin could not change its headers.
func (s *streamContext) failChange(reason string) {
	s.pendingLocalReply = s.pluginFailedReply(reason)
	s.failedCall.Store(s.pendingLocalReply)
	s.wakeUp()
}

func removeHeaderValue(in *moduleInstance, a []uint64) abiStatus {
	m, ok := mutableHeaderMap(in, a[0])
	if !ok {
		return statusBadArgument
	}
	m.Del(strings.ToLower(string(in.readBytes(a[1], a[2]))))
	return statusOK
}
