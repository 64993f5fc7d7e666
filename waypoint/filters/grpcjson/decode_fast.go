package grpcjson

import (
	"bytes"
	"slices"
	"strconv"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// appendFlatObject is a fast path for converting a simple JSON object to
// protobuf. If the object has only plain strings, integers and booleans, it
// appends the encoding to out as one value of the message field f. For any
// other input, including invalid values, it returns out unchanged and false.
// Most items of large lists are such objects, and converting them with
// protojson would allocate much more.
func appendFlatObject(out []byte, f protoreflect.FieldDescriptor, text []byte) (_ []byte, ok bool) {
	if f.Kind() != protoreflect.MessageKind || f.IsMap() || text[0] != '{' || isWellKnownType(f.Message()) {
		return out, false
	}
	var buffer [128]byte
	var seen uint64
	wire := buffer[:0]
	for member := range jsonElements(text) {
		name, value := splitJSONObjectMember(member)
		field := fieldByName(f.Message(), string(name[1:len(name)-1]))
		if field == nil || field.Index() >= 64 || seen&(1<<field.Index()) != 0 || field.IsList() ||
			field.ContainingOneof() != nil {
			return out, false
		}
		seen |= 1 << field.Index()
		if wire, ok = appendScalar(wire, field, value); !ok {
			return out, false
		}
	}
	if cap(out)-len(out) < 2*len(wire) {
		// Doubling leaves less garbage than append.
		out = slices.Grow(out, len(out))
	}
	return appendField(out, f.Number(), wire), true
}

func appendScalar(wire []byte, f protoreflect.FieldDescriptor, value []byte) (_ []byte, ok bool) {
	var n int64
	var err error
	kind := f.Kind()
	switch {
	case kind == protoreflect.StringKind && value[0] == '"' && !bytes.Contains(value, []byte(`\`)):
		return appendField(wire, f.Number(), value[1:len(value)-1]), true
	case kind == protoreflect.Int32Kind:
		n, err = strconv.ParseInt(string(value), 10, 32)
	case kind == protoreflect.Int64Kind:
		n, err = strconv.ParseInt(string(value), 10, 64)
	case kind == protoreflect.BoolKind && string(value) == "true":
		n = 1
	case kind == protoreflect.BoolKind && string(value) == "false":
	default:
		return wire, false
	}
	wire = protowire.AppendTag(wire, f.Number(), protowire.VarintType)
	// Negative numbers are sign-extended.
	return protowire.AppendVarint(wire, uint64(n)), err == nil
}
