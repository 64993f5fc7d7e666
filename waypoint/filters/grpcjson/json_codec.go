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

// maxMessageDepth limits the nesting of messages in a client's request. A large body
// may have three times as many levels above each of its parts.
const maxMessageDepth = 100

// defaultLargeMessageBytes is the size in bytes above which a message is
// converted in parts. It keeps the memory for one conversion small, because
// data that is decoded into maps and dynamic messages can use a hundred times
// its size.
const defaultLargeMessageBytes = 2 << 10

// A codec converts between protobuf messages and JSON.
type codec struct {
	unmarshalOptions     protojson.UnmarshalOptions
	marshalOptions       protojson.MarshalOptions
	addWhitespace        bool
	caseInsensitiveEnums bool
	// largeMessageBytes is the size in bytes above which a message is converted
	// in parts.
	largeMessageBytes int
}

func newCodec(c *transcoderv3.GrpcJsonTranscoder, files *protoregistry.Files) codec {
	p, types := c.GetPrintOptions(), dynamicpb.NewTypes(files)
	return codec{
		unmarshalOptions: protojson.UnmarshalOptions{
			DiscardUnknown: true,
			Resolver:       types,
			RecursionLimit: maxMessageDepth,
		},
		marshalOptions: protojson.MarshalOptions{
			UseProtoNames:     p.GetPreserveProtoFieldNames(),
			UseEnumNumbers:    p.GetAlwaysPrintEnumsAsInts(),
			EmitDefaultValues: p.GetAlwaysPrintPrimitiveFields(),
			Resolver:          types,
		},
		addWhitespace:        p.GetAddWhitespace(),
		caseInsensitiveEnums: c.GetCaseInsensitiveEnumParsing(),
		largeMessageBytes:    defaultLargeMessageBytes,
	}
}

// formatMessage returns m as JSON in the same format as Envoy. The output of
// package protojson is reformatted, because it varies its white space on
// purpose.
func (c *codec) formatMessage(m proto.Message) ([]byte, error) {
	text, err := c.marshalOptions.Marshal(m)
	if err != nil {
		return nil, err
	}
	return c.formatJSON(text)
}

// formatJSON applies Envoy's white space and escapes to the JSON in text.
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

// parseJSON parses the JSON in text and stores the result in the message m. The
// path into names the field to fill; if it is empty, m itself is filled.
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
	if err := c.normalizeJSONTree(tree, m.ProtoReflect().Descriptor()); err != nil {
		return err
	}
	text, err := json.Marshal(tree)
	if err != nil {
		return err
	}
	return c.unmarshalOptions.Unmarshal(text, m)
}

// normalizeJSONTree rewrites the decoded JSON tree for a message of type d, so
// that package protojson accepts the forms that Envoy accepts. These are a
// single value for a list, a quoted boolean, and an enum name in another
// spelling. Other errors are left for protojson to report.
func (c *codec) normalizeJSONTree(tree any, d protoreflect.MessageDescriptor) (err error) {
	object, _ := tree.(map[string]any)
	if d.ParentFile().Package() == "google.protobuf" { // well-known types have special JSON forms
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
	text, isText := v.(string)
	switch {
	case f.Message() != nil:
		return v, c.normalizeJSONTree(v, f.Message())
	case isText && f.Enum() != nil:
		return c.parseEnum(f.Enum(), text)
	case isText && f.Kind() == protoreflect.BoolKind:
		return strconv.ParseBool(text)
	}
	return v, nil
}

// parseEnum parses text as the name or the number of a value of the enum d.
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
