package config

import (
	"testing"

	udpav1 "github.com/cncf/xds/go/udpa/type/v1"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestTypedStructStaysStructEvenIfProtoTypeIsRegistered verifies that a filter
// configured by a Struct receives a Struct even if a message of the same name
// is linked in. go-control-plane's contrib packages, which istiod links, define
// such a message.
func TestTypedStructStaysStructEvenIfProtoTypeIsRegistered(t *testing.T) {
	const name = "envoy.tcp.metadataexchange.config.MetadataExchange"
	file, err := protodesc.NewFile(&descriptorpb.FileDescriptorProto{
		Name:    new("metadata_exchange.proto"),
		Package: new("envoy.tcp.metadataexchange.config"),
		Syntax:  new("proto3"),
		MessageType: []*descriptorpb.DescriptorProto{
			{
				Name: new("MetadataExchange"),
				Field: []*descriptorpb.FieldDescriptorProto{{
					Name:     new("protocol"),
					Number:   new(int32(1)),
					JsonName: new("protocol"),
					Type:     descriptorpb.FieldDescriptorProto_TYPE_STRING.Enum(),
					Label:    descriptorpb.FieldDescriptorProto_LABEL_OPTIONAL.Enum(),
				}},
			},
		},
	}, nil)
	testutil.NoError(t, err)
	testutil.NoError(t, protoregistry.GlobalTypes.RegisterMessage(dynamicpb.NewMessageType(file.Messages().Get(0))))
	value, err := structpb.NewStruct(map[string]any{"protocol": "istio-peer-exchange"})
	testutil.NoError(t, err)
	a := testutil.Any(&udpav1.TypedStruct{TypeUrl: "type.googleapis.com/" + name, Value: value})
	e, err := decodeAny(a)
	if err != nil {
		t.Fatalf("decodeAny(): %v", err)
	}
	if e.TypeName != name {
		t.Errorf("TypeName = %q, want %q", e.TypeName, name)
	}
	if !proto.Equal(e.Message, value) {
		t.Errorf("Message = %v, want %v", e.Message, value)
	}
}
