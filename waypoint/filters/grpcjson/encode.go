package grpcjson

import (
	"bytes"
	"errors"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// A jsonEncoder converts a large protobuf message to JSON with limited memory.
// It uses package protojson to convert one field, or a few elements of a
// repeated field, at a time, and joins the results.
type jsonEncoder struct {
	codec
	memoryReservation *filter.MemoryReservation
	jsonOutput        []byte
	reservedBytes     int // bytes reserved for jsonOutput
	nestingDepth      int
}

var errMalformedProtobuf = errors.New("invalid protobuf encoding")

// encodeLargeJSON converts a large protobuf response message to JSON, one
// part at a time. wire holds the encoded message.
func (c *transcodedCall) encodeLargeJSON(wire []byte, memory *filter.MemoryReservation) (text []byte, err error) {
	e := &jsonEncoder{codec: c.codec, memoryReservation: memory}
	// A part lacks the required fields of the others.
	e.marshalOptions.AllowPartial = true
	d := c.method.Output()
	for _, f := range c.responseBodyField {
		if wire, err = e.concatFieldOccurrences(wire, f.Number()); err != nil {
			return nil, err
		}
		d = f.Message()
	}
	if err := e.writeMessage(d, wire); err != nil {
		return nil, err
	}
	// Each angle bracket grows by five bytes, and indenting can triple the
	// size.
	cost := 2*len(e.jsonOutput) + 10*(bytes.Count(e.jsonOutput, []byte("<"))+bytes.Count(e.jsonOutput, []byte(">")))
	if c.addWhitespace {
		cost += 4 * len(e.jsonOutput)
	}
	err = withReservedMemory(memory, cost, func() error {
		text, err = c.formatJSON(e.jsonOutput)
		return err
	})
	return text, err
}

// appendOutput appends parts to the output and reserves memory for it.
func (e *jsonEncoder) appendOutput(parts ...[]byte) error {
	for _, part := range parts {
		e.jsonOutput = append(e.jsonOutput, part...)
	}
	if !e.memoryReservation.Grow(cap(e.jsonOutput) - e.reservedBytes) {
		return filter.ErrNoMemory
	}
	e.reservedBytes = cap(e.jsonOutput)
	return nil
}

// writeSeparator writes a comma unless the current object or array is still
// empty.
func (e *jsonEncoder) writeSeparator() {
	if last := e.jsonOutput[len(e.jsonOutput)-1]; last != '{' && last != '[' {
		e.jsonOutput = append(e.jsonOutput, ',')
	}
}

// concatFieldOccurrences finds the field with the given number in the
// serialized protobuf message wire, and returns the field's payload. The field
// must be a non-repeated message field. If it occurs several times, the
// payloads are concatenated, which is how protobuf merges messages.
func (e *jsonEncoder) concatFieldOccurrences(wire []byte, number protowire.Number) (content []byte, _ error) {
	for f := range wireFields(wire) {
		switch {
		case f.number != number:
		case content == nil:
			content = slices.Clip(f.payload)
		default:
			before := cap(content)
			if content = append(content, f.payload...); !e.memoryReservation.Grow(cap(content) - before) {
				return nil, filter.ErrNoMemory
			}
		}
	}
	return content, nil
}

// convertMessage converts wire, an encoded protobuf message of type d, to JSON
// in one step. It temporarily reserves costPerByte bytes of memory for each
// byte of input.
func (e *jsonEncoder) convertMessage(
	d protoreflect.MessageDescriptor, wire []byte, costPerByte int,
) (text []byte, _ error) {
	err := withReservedMemory(e.memoryReservation, costPerByte*len(wire), func() (err error) {
		m := dynamicpb.NewMessage(d)
		if err = (proto.UnmarshalOptions{AllowPartial: true}).Unmarshal(wire, m); err == nil {
			text, err = e.marshalOptions.Marshal(m)
		}
		return err
	})
	return text, err
}

// convertField returns the JSON value of the field f. wire holds the protobuf
// encoding of the field, or of some elements if it is repeated. It returns nil
// if the field is omitted from JSON.
func (e *jsonEncoder) convertField(f protoreflect.FieldDescriptor, wire []byte) ([]byte, error) {
	cost := structureMemoryPerInputByte
	if f.Message() == nil && len(wire) > 2*e.largeMessageBytes {
		// It is a long string, because lists come in small batches.
		cost = scalarMemoryPerInputByte
	}
	d := f.ContainingMessage()
	text, err := e.convertMessage(d, wire, cost)
	// These print as their only field.
	if err != nil || d.FullName() == protobufStructTypeName || d.FullName() == listValueType {
		return text, err
	}
	for member := range jsonElements(text) {
		if name, value := splitJSONObjectMember(member); unquote(name) == e.jsonName(f) {
			return value, nil
		}
	}
	return nil, nil
}

func (e *jsonEncoder) jsonName(f protoreflect.FieldDescriptor) string {
	if e.marshalOptions.UseProtoNames {
		return f.TextName()
	}
	return f.JSONName()
}

// writeMessage writes wire, an encoded protobuf message of type d, as JSON.
func (e *jsonEncoder) writeMessage(d protoreflect.MessageDescriptor, wire []byte) error {
	e.nestingDepth++
	if e.nestingDepth > 3*maxMessageDepth {
		return errNestingTooDeep
	}
	defer func() { e.nestingDepth-- }()
	// present holds the fields that occur. For a oneof, only the last field is
	// kept.
	present, size := map[protoreflect.FullName]protoreflect.FieldDescriptor{}, 0
	for w := range wireFields(wire) {
		size += len(w.bytesWithTag)
		if f := d.Fields().ByNumber(w.number); f != nil {
			present[fieldOrOneofName(f)] = f
		}
	}
	cost := structureMemoryPerInputByte
	name := d.FullName()
	switch {
	case size != len(wire):
		return errMalformedProtobuf
	case size <= e.largeMessageBytes:
	case name == protobufStructTypeName, name == listValueType:
		return e.writeRepeatedField(d.Fields().ByNumber(1), wire)
	case name == protobufValueTypeName:
		if f := present[protobufValueTypeName+".kind"]; f != nil && f.Message() != nil {
			return e.writeSingularField(f, wire)
		}
		cost = scalarMemoryPerInputByte
	case name == "google.protobuf.StringValue", name == "google.protobuf.BytesValue":
		cost = scalarMemoryPerInputByte
	case !isWellKnownType(d):
		return e.writeObject(d, wire, present)
	}
	text, err := e.convertMessage(d, wire, cost)
	if err != nil {
		return err
	}
	return e.appendOutput(text)
}

// fieldOrOneofName returns the full name of the oneof that contains f, or of f
// itself if it is not in a oneof.
func fieldOrOneofName(f protoreflect.FieldDescriptor) protoreflect.FullName {
	if oneof := f.ContainingOneof(); oneof != nil {
		return oneof.FullName()
	}
	return f.FullName()
}

// writeObject writes a large message as a JSON object, one field at a time.
func (e *jsonEncoder) writeObject(
	d protoreflect.MessageDescriptor, wire []byte, present map[protoreflect.FullName]protoreflect.FieldDescriptor,
) error {
	e.jsonOutput = append(e.jsonOutput, '{')
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		occurs := present[fieldOrOneofName(f)] == f
		if !occurs && !e.marshalOptions.EmitDefaultValues {
			continue
		}
		start := len(e.jsonOutput)
		e.writeSeparator()
		e.jsonOutput = append(e.jsonOutput, `"`+e.jsonName(f)+`":`...)
		valueStart := len(e.jsonOutput)
		var err error
		switch {
		case !occurs:
			err = e.writeSingularField(f, nil)
		case f.Cardinality() == protoreflect.Repeated:
			err = e.writeRepeatedField(f, wire)
		default:
			err = e.writeSingularField(f, wire)
		}
		if err != nil {
			return err
		}
		if len(e.jsonOutput) == valueStart { // The field has its default value.
			e.jsonOutput = e.jsonOutput[:start]
		}
	}
	return e.appendOutput([]byte("}"))
}

// writeSingularField writes the value of the singular field f in wire, or
// nothing if the field is omitted from JSON.
func (e *jsonEncoder) writeSingularField(f protoreflect.FieldDescriptor, wire []byte) error {
	var last wireField
	for w := range wireFields(wire) {
		if w.number == f.Number() {
			last = w
		}
	}
	if f.Kind() == protoreflect.MessageKind && last.wireType == protowire.BytesType {
		content, err := e.concatFieldOccurrences(wire, f.Number())
		if err != nil {
			return err
		}
		return e.writeMessage(f.Message(), content)
	}
	value, err := e.convertField(f, last.bytesWithTag)
	if err != nil {
		return err
	}
	return e.appendOutput(value)
}

// writeRepeatedField writes the list or map field f, several items at a time.
func (e *jsonEncoder) writeRepeatedField(f protoreflect.FieldDescriptor, wire []byte) error {
	brackets := []byte("[]")
	if f.IsMap() {
		brackets = []byte("{}")
	}
	e.jsonOutput = append(e.jsonOutput, brackets[0])
	var batch []byte
	flush := func() error {
		if len(batch) == 0 {
			return nil
		}
		value, err := e.convertField(f, batch)
		batch = batch[:0]
		if err != nil || len(value) <= len(brackets) {
			return err
		}
		e.writeSeparator()
		return e.appendOutput(value[1 : len(value)-1])
	}
	for w := range wireFields(wire) {
		if w.number != f.Number() {
			continue
		}
		var err error
		if len(batch)+len(w.bytesWithTag) > e.largeMessageBytes {
			err = flush()
		}
		switch {
		case err != nil:
		case len(w.payload) <= e.largeMessageBytes, f.Kind() == protoreflect.StringKind,
			f.Kind() == protoreflect.BytesKind:
			batch = append(batch, w.bytesWithTag...)
		case f.IsMap():
			err = e.writeMapEntry(f, w.payload)
		case f.Message() != nil:
			e.writeSeparator()
			err = e.writeMessage(f.Message(), w.payload)
		default:
			for packed := w.payload; len(packed) > 0 && err == nil; {
				n := packedFieldSplitOffset(f.Kind(), packed, e.largeMessageBytes)
				batch = appendField(batch, w.number, packed[:n])
				packed = packed[n:]
				err = flush()
			}
		}
		if err != nil {
			return err
		}
	}
	if err := flush(); err != nil {
		return err
	}
	return e.appendOutput(brackets[1:])
}

// packedFieldSplitOffset returns an offset at which the data of a packed
// repeated field can be split without cutting through a number. The offset is
// close to the given size.
func packedFieldSplitOffset(kind protoreflect.Kind, packed []byte, size int) int {
	const widest = 8
	n := min((size/widest+1)*widest, len(packed))
	switch kind {
	case protoreflect.Fixed32Kind, protoreflect.Sfixed32Kind, protoreflect.FloatKind,
		protoreflect.Fixed64Kind, protoreflect.Sfixed64Kind, protoreflect.DoubleKind:
	default:
		for n < len(packed) && packed[n-1] >= 0x80 { // The varint continues.
			n++
		}
	}
	return n
}

// writeMapEntry converts one large entry of the protobuf map field f to a JSON
// "key":value pair, and appends the pair to the output. wire is the serialized
// entry.
func (e *jsonEncoder) writeMapEntry(f protoreflect.FieldDescriptor, wire []byte) error {
	// Map keys are printed differently from fields, so convert a map that has
	// only the key. Its value must be valid by itself, which an empty Value is
	// not.
	var small []byte
	for w := range wireFields(wire) {
		if w.number == f.MapKey().Number() {
			small = append(small[:0], w.bytesWithTag...)
		}
	}
	if m := f.MapValue().Message(); m != nil && m.FullName() == protobufValueTypeName {
		const nullValue = "\x08\x00"
		small = appendField(small, f.MapValue().Number(), []byte(nullValue))
	}
	object, err := e.convertField(f, appendField(nil, f.Number(), small))
	if err != nil {
		return err
	}
	for member := range jsonElements(object) {
		key, zero := splitJSONObjectMember(member)
		e.writeSeparator()
		e.jsonOutput = append(append(e.jsonOutput, key...), ':')
		start := len(e.jsonOutput)
		if err := e.writeSingularField(f.MapValue(), wire); err != nil {
			return err
		}
		if len(e.jsonOutput) == start {
			e.jsonOutput = append(e.jsonOutput, zero...)
		}
	}
	return nil
}
