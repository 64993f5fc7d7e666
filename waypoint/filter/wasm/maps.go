package wasm

import (
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/filter/consult"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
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

// block is a map of headers: a head, or trailers. Neither: it is not there now.
type block struct {
	head     *message.Head
	trailers *header.Fields
	// fixed: it can be read only.
	fixed bool
}

func (b block) fields() *header.Fields {
	if b.head != nil {
		return &b.head.Fields
	}
	return b.trailers
}

func (b block) lines(yield func(name, value string)) {
	if b.head != nil {
		consult.Lines(b.head, yield)
	} else if b.trailers != nil {
		b.trailers.Lines(func(name, value string) bool { yield(name, value); return true })
	}
}

func (b block) get(name string) (string, bool) {
	switch {
	case b.head != nil && name == ":status":
		return strconv.Itoa(b.head.Status), b.head.Status != 0
	case b.head != nil:
		return b.head.Get(name)
	case b.trailers != nil:
		return b.trailers.Get(name)
	}
	return "", false
}

// blockOf finds a map. ok: there is such a kind of map.
func blockOf(in *instance, which uint64) (b block, ok bool) {
	if which >= maps {
		return b, false
	}
	switch which {
	case mapCallHeaders, mapGRPCInitialMetadata:
		return block{head: in.brought().head, fixed: true}, true
	case mapCallTrailers, mapGRPCTrailingMetadata:
		return block{trailers: in.brought().trailers, fixed: true}, true
	}
	s := in.of()
	if s == nil {
		return b, true
	}
	if s.logging {
		b.fixed = true
		switch which {
		case mapRequestHeaders:
			b.head = s.x.Request
		case mapResponseHeaders:
			b.head = s.x.Response
		}
		return b, true
	}
	side := &s.sides[which/2]
	if which%2 == 0 {
		b.head = side.head
	} else {
		b.trailers = side.trailers
	}
	return b, true
}

// changed is for functions that change a map.
func changed(in *instance, kind uint64) (block, result) {
	b, ok := blockOf(in, kind)
	if !ok || b.fixed || b.fields() == nil {
		return b, statusBadArgument
	}
	in.spend(b.fields().Len()) // each change looks at all lines
	if s := in.of(); kind == mapRequestHeaders && s.here {
		s.x.ClearRoute()
	}
	return b, statusOK
}

func getPairs(in *instance, a []uint64) result {
	b, ok := blockOf(in, a[0])
	if !ok {
		return statusBadArgument
	}
	var list [][2]string
	b.lines(func(name, value string) { list = append(list, [2]string{name, value}) })
	return give(in, writePairs(list), a[1], a[2])
}

func getValue(in *instance, a []uint64) result {
	b, ok := blockOf(in, a[0])
	if !ok || b.fields() == nil && !b.fixed {
		return statusBadArgument
	}
	value, ok := b.get(strings.ToLower(string(in.bytes(a[1], a[2]))))
	if !ok {
		if in.p.module.old {
			return give(in, "", a[3], a[4])
		}
		return statusNotFound
	}
	return give(in, value, a[3], a[4])
}

func mapSize(in *instance, a []uint64) result {
	b, ok := blockOf(in, a[0])
	if !ok || b.fields() == nil {
		return statusBadArgument
	}
	size := 0
	b.lines(func(name, value string) { size += len(name) + len(value) })
	return in.put32(a[1], uint32(size)) //nolint:gosec // heads are bounded
}

func setPairs(in *instance, a []uint64) result {
	list, ok := readPairs(in.bytes(a[1], a[2]))
	if !ok {
		return statusBadArgument
	}
	b, wrong := changed(in, a[0])
	if wrong != statusOK {
		return wrong
	}
	length, had := b.get("content-length")
	b.fields().DelFunc(func(f *header.Field) bool { return !consult.Framing(f.Name) || f.Name == "content-length" })
	for _, p := range list {
		if name := strings.ToLower(p[0]); name != "content-length" {
			b.set(name, p[1], true)
		} else if had && p[1] == length { // the plugin has only looked at it
			b.fields().Set(header.ContentLength, length)
		}
	}
	return statusOK
}

func addValue(in *instance, a []uint64) result     { return changeValue(in, a, true) }
func replaceValue(in *instance, a []uint64) result { return changeValue(in, a, false) }

func changeValue(in *instance, a []uint64, add bool) result {
	name := in.bytes(a[1], a[2])
	value := in.bytes(a[3], a[4])
	b, wrong := changed(in, a[0])
	if wrong != statusOK {
		return wrong
	}
	return b.set(strings.ToLower(string(name)), string(value), add)
}

// set puts a line into a map. Lines that belong to the connection are the proxy's own: it passes over them, and a body whose length a plugin sets goes without one.
func (b block) set(name, value string, add bool) result {
	switch {
	case strings.HasPrefix(name, ":"):
		if b.head == nil || !consult.SetPseudo(b.head, name, value) {
			return statusBadArgument
		}
	case name == "host" && b.head != nil && b.head.Method != "":
		return b.set(":authority", value, add)
	case name == "content-length":
		b.fields().DelName(name)
	case !consult.Valid(name, value):
		return statusBadArgument
	case consult.Framing(name):
	case add:
		b.fields().Append(name, value)
	default:
		b.fields().SetName(name, value)
	}
	return statusOK
}

func removeValue(in *instance, a []uint64) result {
	name := in.bytes(a[1], a[2])
	b, wrong := changed(in, a[0])
	if wrong != statusOK {
		return wrong
	}
	if key := strings.ToLower(string(name)); key == "content-length" || !consult.Framing(key) {
		b.fields().DelName(key)
	}
	return statusOK
}
