package grpcjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	transcoderv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_json_transcoder/v3"
)

// maxDepth is how deep a client's messages may be in each other.
const maxDepth = 100

// defaultPartSize keeps the memory for one conversion small. Decoded into maps and
// dynamic messages, data can take a hundred times its size.
const defaultPartSize = 2 << 10

// codec reads and writes messages as JSON.
type codec struct {
	unmarshalOptions     protojson.UnmarshalOptions
	marshalOptions       protojson.MarshalOptions
	addWhitespace        bool
	caseInsensitiveEnums bool // of the names of enums
	// partSize is the size in bytes above which a message is converted in parts.
	partSize int
}

func newCodec(c *transcoderv3.GrpcJsonTranscoder, files *protoregistry.Files) codec {
	p, types := c.GetPrintOptions(), dynamicpb.NewTypes(files)
	return codec{
		unmarshalOptions: protojson.UnmarshalOptions{DiscardUnknown: true, Resolver: types, RecursionLimit: maxDepth},
		marshalOptions: protojson.MarshalOptions{
			UseProtoNames: p.GetPreserveProtoFieldNames(), UseEnumNumbers: p.GetAlwaysPrintEnumsAsInts(),
			EmitDefaultValues: p.GetAlwaysPrintPrimitiveFields(), Resolver: types,
		},
		addWhitespace: p.GetAddWhitespace(), caseInsensitiveEnums: c.GetCaseInsensitiveEnumParsing(),
		partSize: defaultPartSize,
	}
}

// print returns a message as JSON, spelled as Envoy does it. Package protojson varies its spaces on purpose.
func (c *codec) formatMessage(m proto.Message) ([]byte, error) {
	text, err := c.marshalOptions.Marshal(m)
	if err != nil {
		return nil, err
	}
	return c.formatJSON(text)
}

// format applies Envoy's whitespace and escapes to JSON text.
func (c *codec) formatJSON(text []byte) (_ []byte, err error) {
	var out bytes.Buffer
	if c.addWhitespace {
		err = json.Indent(&out, text, "", " ")
		out.WriteByte('\n')
	} else {
		err = json.Compact(&out, text)
	}
	if !bytes.ContainsAny(out.Bytes(), "<>") {
		return out.Bytes(), err
	}
	return bytes.ReplaceAll(bytes.ReplaceAll(out.Bytes(), []byte("<"), []byte(`\u003c`)), []byte(">"),
		[]byte(`\u003e`)), err
}

// parse reads JSON into a field of m; without one, into m.
func (c *codec) parseJSON(text []byte, m proto.Message, into fieldPath) error {
	if !utf8.Valid(text) {
		return errors.New("the body is not UTF-8")
	}
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	var tree any
	if err := d.Decode(&tree); err != nil {
		return fmt.Errorf("the body is not JSON: %w", err)
	}
	if _, err := d.Token(); err != io.EOF {
		return errors.New("unexpected data after the JSON body")
	}
	for _, f := range slices.Backward(into) {
		tree = map[string]any{string(f.Name()): tree}
	}
	if err := c.normalize(tree, m.ProtoReflect().Descriptor()); err != nil {
		return err
	}
	text, err := json.Marshal(tree)
	if err != nil {
		return err
	}
	return c.unmarshalOptions.Unmarshal(text, m)
}

// tidy makes what Envoy takes for a message what package protojson takes: a single value for a list, a truth in quotes, an enum in another spelling.
// What is wrong beyond that is for protojson to find.
func (c *codec) normalize(tree any, d protoreflect.MessageDescriptor) (err error) {
	object, _ := tree.(map[string]any)
	if d.ParentFile().Package() == "google.protobuf" { // they have forms of their own
		return nil
	}
	for name, v := range object {
		f := fieldByName(d, name)
		switch {
		case f == nil || v == nil:
		case f.IsMap():
			entries, _ := v.(map[string]any)
			for key, item := range entries {
				if entries[key], err = c.normalizeValue(item, f.MapValue()); err != nil {
					return err
				}
			}
		case f.IsList():
			list, ok := v.([]any)
			if !ok {
				list = []any{v}
				object[name] = list
			}
			for i, item := range list {
				if list[i], err = c.normalizeValue(item, f); err != nil {
					return err
				}
			}
		default:
			if object[name], err = c.normalizeValue(v, f); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *codec) normalizeValue(v any, f protoreflect.FieldDescriptor) (any, error) {
	switch text, isText := v.(string); {
	case f.Message() != nil:
		return v, c.normalize(v, f.Message())
	case isText && f.Enum() != nil:
		return c.parseEnum(f.Enum(), text)
	case isText && f.Kind() == protoreflect.BoolKind:
		return strconv.ParseBool(text)
	}
	return v, nil
}

// enum reads the name of a value, or its number.
func (c *codec) parseEnum(d protoreflect.EnumDescriptor, text string) (protoreflect.EnumNumber, error) {
	v := d.Values().ByName(protoreflect.Name(text))
	if v == nil && c.caseInsensitiveEnums {
		v = d.Values().ByName(protoreflect.Name(strings.ToUpper(strings.ReplaceAll(text, "-", "_"))))
	}
	if v != nil {
		return v.Number(), nil
	}
	n, err := strconv.ParseInt(text, 10, 32)
	if err != nil {
		return 0, fmt.Errorf("invalid value %q for type %s", text, d.FullName())
	}
	return protoreflect.EnumNumber(n), nil
}
