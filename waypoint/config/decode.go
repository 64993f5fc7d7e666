package config

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"

	udpav1 "github.com/cncf/xds/go/udpa/type/v1"
	xdsv3 "github.com/cncf/xds/go/xds/type/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/xdsfields"

	// A message must be linked in to be decoded from an Any. Whoever compiles an extension links its message in. Nobody compiles these, and
	// yet they are validated and counted.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/dynamic_forward_proxy/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/stateful_session/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/formatter/cel/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/formatter/req_without_query/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/network/dns_resolver/cares/v3"
)

// typedStruct names the two forms of TypedStruct that Envoy knows.
var typedStructTypes = map[string]bool{"udpa.type.v1.TypedStruct": true, "xds.type.v3.TypedStruct": true}

// extension is what an Any holds, as far as it can be known.
type decodedAny struct {
	// Type is the name of the message that is meant: that inside of a TypedStruct.
	Type string
	// Message is nil if the type is not linked into this program. A TypedStruct of such a type is a *structpb.Struct.
	Message proto.Message
}

// decoder decodes Anys once while one part is compiled, so that the compiler and the census look at the same messages.
type anyDecoder struct {
	cache map[*anypb.Any]decodedAny
	// apart are Anys that the census is to pass over: what is in them is counted by itself.
	skipCounting map[*anypb.Any]bool
}

func newAnyDecoder() *anyDecoder {
	return &anyDecoder{cache: map[*anypb.Any]decodedAny{}, skipCounting: map[*anypb.Any]bool{}}
}

// counted says that the census has to do no more about an Any.
func (d *anyDecoder) markCounted(a *anypb.Any) { d.skipCounting[a] = true }

// any decodes an Any, going through TypedStruct. A type that is not linked in is no error: Message is nil.
func (d *anyDecoder) unpack(a *anypb.Any) (decodedAny, error) {
	if a == nil {
		return decodedAny{}, nil
	}
	if e, ok := d.cache[a]; ok {
		return e, nil
	}
	e, err := decodeAny(a)
	if err != nil {
		return e, err
	}
	d.cache[a] = e
	return e, nil
}

func decodeAny(a *anypb.Any) (decodedAny, error) {
	e := decodedAny{Type: typeName(a.GetTypeUrl())}
	mt, err := protoregistry.GlobalTypes.FindMessageByURL(a.GetTypeUrl())
	if err != nil {
		return e, nil //nolint:nilerr // the type is not linked in: no Message says so
	}
	m := mt.New().Interface()
	if err := proto.Unmarshal(a.GetValue(), m); err != nil {
		return e, fmt.Errorf("not a valid %s: %w", e.Type, err)
	}
	switch ts := m.(type) {
	case *udpav1.TypedStruct:
		return decodeTypedStruct(ts.GetTypeUrl(), ts.GetValue())
	case *xdsv3.TypedStruct:
		return decodeTypedStruct(ts.GetTypeUrl(), ts.GetValue())
	}
	e.Message = m
	return e, nil
}

// decodeStruct turns a TypedStruct into the message that it stands for, as Envoy does, or leaves the Struct. Types that fields.txt
// knows as structs are left even if some other package of the program links their messages in: what a configuration means does
// not depend on that.
func decodeTypedStruct(typeURL string, value *structpb.Struct) (decodedAny, error) {
	e := decodedAny{Type: typeName(typeURL)}
	if value == nil {
		value = &structpb.Struct{}
	}
	mt, err := protoregistry.GlobalTypes.FindMessageByURL(typeURL)
	if err != nil || typedStructTypes[e.Type] || xdsfields.Load().ListedMessages["struct:"+e.Type] {
		e.Message = value
		return e, nil //nolint:nilerr // the type is not linked in: the Struct stays
	}
	j, err := protojson.Marshal(value)
	if err != nil {
		return e, fmt.Errorf("TypedStruct of %s: %w", e.Type, err)
	}
	m := mt.New().Interface()
	if err := protojson.Unmarshal(j, m); err != nil {
		return e, fmt.Errorf("TypedStruct of %s: %w", e.Type, err)
	}
	e.Message = m
	return e, nil
}

// typeName cuts a type URL down to the message name.
func typeName(url string) string { return url[strings.LastIndexByte(url, '/')+1:] }

// decodeAs decodes an Any that must be a T. A nil Any yields the zero message.
func decodeAs[T proto.Message](d *anyDecoder, a *anypb.Any, want T) (T, error) {
	if a == nil {
		return want, nil
	}
	e, err := d.unpack(a)
	if err != nil {
		return want, err
	}
	m, ok := e.Message.(T)
	if !ok {
		return want, fmt.Errorf("unexpected type %s, expected %s", e.Type, want.ProtoReflect().Descriptor().FullName())
	}
	return m, nil
}
