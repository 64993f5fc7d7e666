package grpcjson

import (
	"bytes"
	"encoding/json"
	"iter"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// jsonElements yields the elements of a JSON array, or the members of an object
// in the form "name": value. text must be valid JSON without surrounding white
// space.
func jsonElements(text []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		depth, start := 0, 1
		for i := 1; i < len(text); i++ {
			c := text[i]
			switch {
			case c == '"':
				i += jsonStringLen(text[i:]) - 1
			case c == '{' || c == '[':
				depth++
			case depth > 0 && (c == '}' || c == ']'):
				depth--
			case depth == 0 && (c == ',' || c == '}' || c == ']'):
				if element := bytes.TrimSpace(text[start:i]); len(element) > 0 && !yield(element) {
					return
				}
				start = i + 1
			}
		}
	}
}

// jsonStringLen returns the length of the JSON string at the start of text,
// including its quotes.
func jsonStringLen(text []byte) int {
	i := 1
	for ; text[i] != '"'; i++ {
		if text[i] == '\\' {
			i++
		}
	}
	return i + 1
}

// splitJSONObjectMember returns the quoted name and the value of a JSON
// object's member.
func splitJSONObjectMember(member []byte) (name, value []byte) {
	n := jsonStringLen(member)
	return member[:n], bytes.TrimLeft(member[n:], ": \t\r\n")
}

func unquote(quoted []byte) (text string) {
	_ = json.Unmarshal(quoted, &text) // validated as part of the body
	return text
}

// A wireField is one occurrence of a field in an encoded message.
type wireField struct {
	number       protowire.Number
	wireType     protowire.Type
	bytesWithTag []byte
	payload      []byte // of a length-delimited field
}

// wireFields yields the fields of an encoded message, and stops at malformed
// data.
func wireFields(wire []byte) iter.Seq[wireField] {
	return func(yield func(wireField) bool) {
		for rest := wire; len(rest) > 0; {
			number, kind, n := protowire.ConsumeField(rest)
			if n < 0 {
				return
			}
			f := wireField{number: number, wireType: kind, bytesWithTag: rest[:n]}
			if kind == protowire.BytesType {
				_, _, tag := protowire.ConsumeTag(rest)
				f.payload, _ = protowire.ConsumeBytes(rest[tag:])
			}
			rest = rest[n:]
			if !yield(f) {
				return
			}
		}
	}
}

func appendField(wire []byte, number protowire.Number, payload []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(wire, number, protowire.BytesType), payload)
}

// These are the well-known types that hold arbitrary JSON, and can therefore be
// large.
const (
	protobufStructTypeName = "google.protobuf.Struct"
	listValueType          = "google.protobuf.ListValue"
	protobufValueTypeName  = "google.protobuf.Value"
)

func isWellKnownType(d protoreflect.MessageDescriptor) bool {
	return d.ParentFile().Package() == "google.protobuf"
}

// These constants estimate the bytes of memory that are needed for each byte of
// input when a value is converted between JSON and protobuf without being
// split.
const (
	scalarMemoryPerInputByte    = 8
	structureMemoryPerInputByte = 100
)

// withReservedMemory grows the memory reservation by cost bytes, calls f, and
// then releases those bytes. It returns [filter.ErrNoMemory] if the bytes are
// not available.
func withReservedMemory(memory *filter.MemoryReservation, cost int, f func() error) error {
	if !memory.Grow(cost) {
		return filter.ErrNoMemory
	}
	defer memory.Grow(-cost)
	return f()
}
