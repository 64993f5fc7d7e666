package config

import (
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Configuration that many resources have in common is recognized by its bytes,
// without decoding it each time. A message is split into the fields that are
// unique to it and the remaining fields, which many messages share. Any
// concatenation of a message's serialized fields is a valid serialization, so
// both halves decode as the original type.

// A SerializedProtoField is one field of a serialized protobuf message.
type SerializedProtoField struct {
	Number       protowire.Number
	BytesWithTag []byte // the whole field, including its tag
	Value        []byte // nil unless it is length-delimited
}

// ForEachWireField calls f for each field of the serialized message raw, in
// wire order. It stops at the first malformed field and returns an error.
func ForEachWireField(raw []byte, f func(SerializedProtoField)) error {
	for len(raw) > 0 {
		number, kind, tag := protowire.ConsumeTag(raw)
		if tag < 0 {
			return protowire.ParseError(tag)
		}
		var value []byte
		var n int
		if kind == protowire.BytesType {
			value, n = protowire.ConsumeBytes(raw[tag:])
		} else {
			n = protowire.ConsumeFieldValue(number, kind, raw[tag:])
		}
		if n < 0 {
			return protowire.ParseError(n)
		}
		f(SerializedProtoField{number, raw[: tag+n : tag+n], value})
		raw = raw[tag+n:]
	}
	return nil
}

// A serializedProtoSplitter divides a serialized protobuf message into selected
// fields and all other fields. It reuses its two output buffers for each
// message.
type serializedProtoSplitter struct{ selectedFields, remainingFields []byte }

// partition separates the fields of raw that have the given numbers from the
// rest, preserving their order. The results are valid until the next call.
func (s *serializedProtoSplitter) partition(
	raw []byte, numbers []protowire.Number,
) (selected, rest []byte, err error) {
	s.selectedFields = s.selectedFields[:0]
	s.remainingFields = s.remainingFields[:0]
	err = ForEachWireField(raw, func(f SerializedProtoField) {
		if slices.Contains(numbers, f.Number) {
			s.selectedFields = append(s.selectedFields, f.BytesWithTag...)
		} else {
			s.remainingFields = append(s.remainingFields, f.BytesWithTag...)
		}
	})
	return s.selectedFields, s.remainingFields, err
}

// extractProtoFields calls f for each length-delimited field of raw that has
// the given number, passing the whole field and its value. It returns the
// remaining fields, which may alias raw.
func extractProtoFields(raw []byte, number protowire.Number, f func(field, value []byte)) (rest []byte, err error) {
	err = ForEachWireField(raw, func(field SerializedProtoField) {
		switch {
		case field.Number == number && field.Value != nil:
			f(field.BytesWithTag, field.Value)
		case rest == nil:
			rest = field.BytesWithTag
		default:
			// A field with this number but another wire type is unknown, as it
			// is to proto.Unmarshal.
			rest = append(rest, field.BytesWithTag...)
		}
	})
	return rest, err
}

// protoFieldNumbers returns the numbers of the named fields of m. It panics if
// a field does not exist, because the names are constants.
func protoFieldNumbers(m proto.Message, names ...protoreflect.Name) []protowire.Number {
	var out []protowire.Number
	for _, n := range names {
		out = append(out, m.ProtoReflect().Descriptor().Fields().ByName(n).Number())
	}
	return out
}

// marshalDecoded serializes m, which cannot fail because m was decoded from valid
// bytes. Equal messages have equal results.
func marshalDecoded(m proto.Message) []byte {
	b, _ := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	return b
}
