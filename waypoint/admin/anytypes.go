package admin

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/runtime/protoiface"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
)

// A fallbackTypeResolver lets protojson marshal Any messages whose type is not
// linked into the binary, which would otherwise be an error. Such a message is
// shown as its size and hash:
//
//	{"@type": "type.googleapis.com/...", "undecoded_bytes": 17, "undecoded_sha256": "9f86d0..."}
//
// The hash is enough to compare the configuration of two proxies. The content
// is omitted because it may contain secrets that cannot be redacted without
// knowing the type. No real protobuf type has the two undecoded fields, so a
// tool that knows the type skips them.
type fallbackTypeResolver struct {
	*protoregistry.Types
	// allowedTypePrefixes lists the prefixes of the message names to decode. If
	// it is nil, all linked types are decoded.
	allowedTypePrefixes []string
}

// fallbackProtoTypeAllowlists lets the config dump succeed even if a nested Any
// cannot be decoded. Each element lists the protobuf type name prefixes to
// decode, and JSON encoding tries the elements in order until one works. The
// first allows all types, the second allows xDS resources without their
// extensions, and the last allows only the admin API's own messages.
var fallbackProtoTypeAllowlists = [][]string{nil, {"envoy.admin.v3.", "envoy.config."}, {"envoy.admin.v3."}}

func (r fallbackTypeResolver) FindMessageByURL(url string) (protoreflect.MessageType, error) {
	name := url[strings.LastIndexByte(url, '/')+1:]
	wanted := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
	if r.allowedTypePrefixes == nil || slices.ContainsFunc(r.allowedTypePrefixes, wanted) {
		if mt, err := r.Types.FindMessageByURL(url); err == nil {
			return mt, nil
		}
	}
	return unknownType(), nil
}

// unknownType returns the placeholder message type. It is created on first use,
// because most proxies never need it.
var unknownType = sync.OnceValue(func() protoreflect.MessageType {
	file, err := protodesc.NewFile(&descriptorpb.FileDescriptorProto{
		Name:    new("undecoded.proto"),
		Package: new("waypoint.admin"),
		Syntax:  new("proto3"),
		MessageType: []*descriptorpb.DescriptorProto{{
			Name: new("Undecoded"),
			Field: []*descriptorpb.FieldDescriptorProto{
				optionalField("undecoded_bytes", 1, descriptorpb.FieldDescriptorProto_TYPE_UINT32),
				optionalField("undecoded_sha256", 2, descriptorpb.FieldDescriptorProto_TYPE_STRING),
			},
		}},
	}, nil)
	if err != nil {
		panic(err) // the descriptor above is a constant
	}
	return placeholderProtoType{dynamicpb.NewMessageType(file.Messages().Get(0))}
})

func optionalField(
	name string, number int32, kind descriptorpb.FieldDescriptorProto_Type,
) *descriptorpb.FieldDescriptorProto {
	return &descriptorpb.FieldDescriptorProto{
		Name:   new(name),
		Number: new(number),
		Type:   kind.Enum(),
		Label:  descriptorpb.FieldDescriptorProto_LABEL_OPTIONAL.Enum(),
	}
}

type placeholderProtoType struct{ protoreflect.MessageType }

func (t placeholderProtoType) New() protoreflect.Message {
	return unknownProtoPlaceholder{t.MessageType.New()}
}

// An unknownProtoPlaceholder replaces a protobuf message of unknown type in the
// config dump. Unmarshaling any bytes into it records only their size and
// SHA-256 digest.
type unknownProtoPlaceholder struct{ protoreflect.Message }

func (u unknownProtoPlaceholder) ProtoReflect() protoreflect.Message   { return u }
func (u unknownProtoPlaceholder) Interface() protoreflect.ProtoMessage { return u }
func (u unknownProtoPlaceholder) ProtoMethods() *protoiface.Methods {
	return &protoiface.Methods{Unmarshal: u.recordSizeAndDigest}
}
func (u unknownProtoPlaceholder) recordSizeAndDigest(in protoiface.UnmarshalInput) (protoiface.UnmarshalOutput, error) {
	fields := u.Descriptor().Fields()
	sum := sha256.Sum256(in.Buf)
	u.Set(fields.ByNumber(1),
		protoreflect.ValueOfUint32(uint32(len(in.Buf)))) // a gRPC message is under 4 GiB
	u.Set(fields.ByNumber(2), protoreflect.ValueOfString(hex.EncodeToString(sum[:])))
	return protoiface.UnmarshalOutput{Flags: protoiface.UnmarshalInitialized}, nil
}
