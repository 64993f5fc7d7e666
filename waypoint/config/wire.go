package config

import (
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// A part of the configuration that many resources have in common is found by its bytes, without being decoded each time: a
// message is cut into the fields that are its own and the rest, which is the same for many. Concatenated fields of a message are
// that message serialised, so both decode as what they were cut from.

// WireField is a field of a serialised message.
type WireField struct {
	Number protowire.Number
	Raw    []byte // with its tag
	Value  []byte // nil unless it is length-delimited
}

// WireFields calls f with each field of a serialised message, in the order in which they stand there, up to one that is not valid.
func ForEachWireField(raw []byte, f func(WireField)) error {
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
		f(WireField{number, raw[: tag+n : tag+n], value})
		raw = raw[tag+n:]
	}
	return nil
}

// cutter has the two halves of the message that it has cut last, and uses their memory again for the next.
type fieldSplitter struct{ selected, rest []byte }

// cut cuts a serialised message in two: the fields of these numbers, and the others, each in their order.
func (c *fieldSplitter) split(raw []byte, numbers []protowire.Number) (selected, rest []byte, err error) {
	c.selected, c.rest = c.selected[:0], c.rest[:0]
	err = ForEachWireField(raw, func(f WireField) {
		if slices.Contains(numbers, f.Number) {
			c.selected = append(c.selected, f.Raw...)
		} else {
			c.rest = append(c.rest, f.Raw...)
		}
	})
	return c.selected, c.rest, err
}

// eachField calls f with every field of that number, a length-delimited one: all of it, and its value. It returns the others, which are
// a part of raw if they stand together.
func extractFields(raw []byte, number protowire.Number, f func(field, value []byte)) (rest []byte, err error) {
	err = ForEachWireField(raw, func(field WireField) {
		switch {
		case field.Number == number && field.Value != nil:
			f(field.Raw, field.Value)
		case rest == nil:
			rest = field.Raw
		default: // a field of that number with another type is an unknown one, as it is to proto.Unmarshal
			rest = append(rest, field.Raw...)
		}
	})
	return rest, err
}

// numbersOf returns the numbers of fields, by name. It panics if there is no such field: names are constants.
func fieldNumbers(m proto.Message, names ...protoreflect.Name) []protowire.Number {
	var out []protowire.Number
	for _, n := range names {
		out = append(out, m.ProtoReflect().Descriptor().Fields().ByName(n).Number())
	}
	return out
}
