package grpcjson

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// A jsonDecoder converts a large JSON value to protobuf with limited memory. It
// splits the value into small parts, converts each with [codec.parseJSON], and
// concatenates the results. This works because concatenating protobuf encodings
// merges the messages.
type jsonDecoder struct {
	codec
	memoryReservation *filter.MemoryReservation
	protoOutput       []byte
	reservedBytes     int // bytes reserved for protoOutput
	nestingDepth      int
}

var errNestingTooDeep = errors.New("message is nested too deeply")

// decodeLargeJSON converts a large JSON request body to protobuf wire format.
// It converts the body in parts to limit memory use.
//
// If bind is true, fields that are also set by the URL's path or query are left
// out of the result and decoded into m instead. The caller then merges them
// with the values from the URL.
func (c *transcodedCall) decodeLargeJSON(
	body []byte, m proto.Message, bind bool, memory *filter.MemoryReservation,
) ([]byte, error) {
	body = bytes.TrimSpace(body)
	switch {
	case len(body) == 0:
		return nil, nil
	case !utf8.Valid(body):
		return nil, errors.New("the body is not UTF-8")
	case !json.Valid(body):
		return nil, fmt.Errorf("the body is not JSON: %w", json.Unmarshal(body, new(struct{})))
	}
	jd := &jsonDecoder{codec: c.codec, memoryReservation: memory}
	// A part lacks the required fields of the others.
	jd.unmarshalOptions.AllowPartial = true
	if err := jd.encodeAtFieldPath(c.method.Input(), c.requestBodyField, body); err != nil || !bind {
		return jd.protoOutput, err
	}
	var paths []fieldPath
	for _, b := range c.urlFieldBindings {
		if !b.field.last().IsList() { // Bindings append to lists.
			paths = append(paths, b.field)
		}
	}
	if len(paths) == 0 {
		return jd.protoOutput, nil
	}
	rest, bound := extractFieldsFromProtoBytes(jd.protoOutput, paths)
	return rest, withReservedMemory(memory, structureMemoryPerInputByte*len(bound), func() error {
		return proto.UnmarshalOptions{AllowPartial: true}.Unmarshal(bound, m)
	})
}

// extractFieldsFromProtoBytes divides a serialized protobuf message into two
// serialized messages. The result extracted holds the fields that the given
// field paths select, and rest holds all other fields.
func extractFieldsFromProtoBytes(wire []byte, paths []fieldPath) (rest, extracted []byte) {
	rest = make([]byte, 0, len(wire))
	for f := range wireFields(wire) {
		var below []fieldPath
		whole := false
		for _, p := range paths {
			if p[0].Number() == f.number {
				below = append(below, p[1:])
				whole = whole || len(p) == 1 || f.wireType != protowire.BytesType
			}
		}
		switch {
		case whole:
			extracted = append(extracted, f.bytesWithTag...)
		case below != nil:
			r, x := extractFieldsFromProtoBytes(f.payload, below)
			rest = appendField(rest, f.number, r)
			extracted = appendField(extracted, f.number, x)
		default:
			rest = append(rest, f.bytesWithTag...)
		}
	}
	return rest, extracted
}

// encodeAtFieldPath encodes the JSON value text as the field at path p in a
// message of type d.
func (jd *jsonDecoder) encodeAtFieldPath(d protoreflect.MessageDescriptor, p fieldPath, text []byte) error {
	switch len(p) {
	case 0:
		return jd.encodeMessage(d, text)
	case 1:
		return jd.encodeField(p[0], text)
	}
	return jd.encodeDelimited(p[0].Number(), func() error {
		return jd.encodeAtFieldPath(p[0].Message(), p[1:], text)
	})
}

// convertMessage converts the JSON in text to a protobuf message of type d
// without splitting it, and appends the encoding to the output. cost is the
// number of bytes of memory to reserve during the conversion.
func (jd *jsonDecoder) convertMessage(d protoreflect.MessageDescriptor, text []byte, cost int) error {
	return withReservedMemory(jd.memoryReservation, cost, func() (err error) {
		m := dynamicpb.NewMessage(d)
		if err := jd.parseJSON(text, m, nil); err != nil {
			return err
		}
		opts := proto.MarshalOptions{Deterministic: true, AllowPartial: true}
		jd.protoOutput, err = opts.MarshalAppend(jd.protoOutput, m)
		return cmp.Or(err, jd.reserveOutputMemory())
	})
}

func (jd *jsonDecoder) reserveOutputMemory() error {
	if !jd.memoryReservation.Grow(cap(jd.protoOutput) - jd.reservedBytes) {
		return filter.ErrNoMemory
	}
	jd.reservedBytes = cap(jd.protoOutput)
	return nil
}

// convertField converts value, the JSON for the field f, to protobuf wire
// format and appends it to the output. It decodes the whole value in memory in
// one step, rather than element by element.
func (jd *jsonDecoder) convertField(f protoreflect.FieldDescriptor, value []byte) error {
	d, cost := f.ContainingMessage(), structureMemoryPerInputByte*len(value)
	if isSingleString(value) {
		cost = scalarMemoryPerInputByte * len(value)
	}
	// These are written as their only field.
	if d.FullName() != protobufStructTypeName && d.FullName() != listValueType {
		value = slices.Concat([]byte(`{`+strconv.Quote(f.TextName())+`:`), value, []byte(`}`))
	}
	return jd.convertMessage(d, value, cost)
}

// isSingleString reports whether the JSON value is a string, or an array that
// contains exactly one string.
func isSingleString(value []byte) bool {
	value = bytes.TrimSuffix(bytes.TrimPrefix(value, []byte("[")), []byte("]"))
	return len(value) > 0 && value[0] == '"' && jsonStringLen(value) == len(value)
}

// encodeDelimited writes a length-delimited field whose content is appended by
// fill.
func (jd *jsonDecoder) encodeDelimited(number protowire.Number, fill func() error) error {
	// A JSON object in a Struct takes three levels.
	jd.nestingDepth++
	if jd.nestingDepth > 3*maxMessageDepth {
		return errNestingTooDeep
	}
	jd.protoOutput = protowire.AppendTag(jd.protoOutput, number, protowire.BytesType)
	start := len(jd.protoOutput)
	if err := fill(); err != nil {
		return err
	}
	jd.nestingDepth--
	jd.protoOutput = slices.Insert(jd.protoOutput, start,
		binary.AppendUvarint(nil, uint64(len(jd.protoOutput)-start))...)
	return nil
}

// encodeMessage encodes the JSON value text as a message of type d.
func (jd *jsonDecoder) encodeMessage(d protoreflect.MessageDescriptor, text []byte) error {
	isObject, isArray := text[0] == '{', text[0] == '['
	name := d.FullName()
	switch {
	case !isObject && !isArray:
		return jd.convertMessage(d, text, scalarMemoryPerInputByte*len(text))
	case len(text) <= jd.largeMessageBytes:
	case name == protobufStructTypeName && isObject, name == listValueType && isArray:
		return jd.encodeField(d.Fields().ByNumber(1), text)
	case name == protobufValueTypeName:
		f := d.Fields().ByName("list_value")
		if isObject {
			f = d.Fields().ByName("struct_value")
		}
		return jd.encodeField(f, text)
	case isObject && !isWellKnownType(d):
		return jd.encodeObject(d, text)
	}
	return jd.convertMessage(d, text, structureMemoryPerInputByte*len(text))
}

// encodeObject encodes a large JSON object as a message of type d, one member
// at a time.
func (jd *jsonDecoder) encodeObject(d protoreflect.MessageDescriptor, text []byte) error {
	// As in parseJSON, the last member with a name wins, and unknown members
	// are dropped.
	values := map[string][]byte{}
	for member := range jsonElements(text) {
		quoted, value := splitJSONObjectMember(member)
		if name := unquote(quoted); jd.fieldNamed(d, name) != nil {
			values[name] = value
		}
	}
	seen := map[protoreflect.FullName]bool{}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		f, value := jd.fieldNamed(d, name), values[name]
		if seen[f.FullName()] {
			return fmt.Errorf("duplicate field %q", name)
		}
		seen[f.FullName()] = true
		if oneof := f.ContainingOneof(); oneof != nil && string(value) != "null" {
			if seen[oneof.FullName()] {
				return fmt.Errorf("oneof %s is set more than once", oneof.FullName())
			}
			seen[oneof.FullName()] = true
		}
		if err := jd.encodeField(f, value); err != nil {
			return err
		}
	}
	return nil
}

// fieldNamed returns the field or extension of the message type d that a JSON
// member name refers to, or nil if there is none.
func (jd *jsonDecoder) fieldNamed(d protoreflect.MessageDescriptor, name string) protoreflect.FieldDescriptor {
	if !strings.HasPrefix(name, "[") {
		return fieldByName(d, name)
	}
	x, err := jd.unmarshalOptions.Resolver.FindExtensionByName(protoreflect.FullName(strings.Trim(name, "[]")))
	if err != nil || x.TypeDescriptor().ContainingMessage() != d {
		return nil
	}
	return x.TypeDescriptor()
}

// encodeField encodes the JSON value as the field f.
func (jd *jsonDecoder) encodeField(f protoreflect.FieldDescriptor, value []byte) error {
	switch {
	case len(value) <= jd.largeMessageBytes:
	case f.IsMap() && value[0] == '{':
		return jd.encodeRepeatedInBatches(f, jsonElements(value), '{', '}')
	case f.IsList() && value[0] == '[':
		return jd.encodeRepeatedInBatches(f, jsonElements(value), '[', ']')
	case !f.IsMap() && f.Kind() == protoreflect.MessageKind:
		return jd.encodeDelimited(f.Number(), func() error { return jd.encodeMessage(f.Message(), value) })
	}
	return jd.convertField(f, value)
}

// encodeRepeatedInBatches encodes the items of the list or map field f, several
// at a time.
func (jd *jsonDecoder) encodeRepeatedInBatches(
	f protoreflect.FieldDescriptor, items iter.Seq[[]byte], opening, closing byte,
) error {
	batch := []byte{opening}
	flush := func() error {
		if len(batch) == 1 {
			return nil
		}
		batch[len(batch)-1] = closing
		err := jd.convertField(f, batch)
		batch = batch[:1]
		return err
	}
	for item := range items {
		if len(batch)+len(item) > jd.largeMessageBytes {
			if err := flush(); err != nil {
				return err
			}
		}
		var err error
		flat := false
		if len(batch) == 1 && len(item) <= jd.largeMessageBytes { // Items must stay in order.
			jd.protoOutput, flat = appendFlatObject(jd.protoOutput, f, item)
		}
		switch {
		case flat:
			err = jd.reserveOutputMemory()
		case len(item) <= jd.largeMessageBytes:
			batch = append(append(batch, item...), ',')
		case f.IsMap():
			err = jd.encodeMapEntry(f, item)
		case f.Kind() == protoreflect.MessageKind:
			err = jd.encodeDelimited(f.Number(), func() error { return jd.encodeMessage(f.Message(), item) })
		default:
			err = jd.convertField(f, slices.Concat([]byte{opening}, item, []byte{closing}))
		}
		if err != nil {
			return err
		}
	}
	return flush()
}

// encodeMapEntry encodes a large entry of the map field f.
func (jd *jsonDecoder) encodeMapEntry(f protoreflect.FieldDescriptor, member []byte) error {
	key, value := splitJSONObjectMember(member)
	return jd.encodeDelimited(f.Number(), func() error {
		if err := jd.convertField(f.MapKey(), key); err != nil {
			return err
		}
		return jd.encodeField(f.MapValue(), value)
	})
}
