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

	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"

	// A message type must be linked in to be decoded from an Any. Each package
	// that compiles an extension imports its type. No package compiles the
	// following types, but they are still validated and counted.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/dynamic_forward_proxy/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/stateful_session/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/formatter/cel/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/formatter/req_without_query/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/network/dns_resolver/cares/v3"
)

// typedStructTypes holds the names of the two TypedStruct messages that Envoy
// supports.
var typedStructTypes = map[string]bool{"udpa.type.v1.TypedStruct": true, "xds.type.v3.TypedStruct": true}

// A decodedAny is the content of a protobuf Any, decoded as far as possible.
type decodedAny struct {
	// TypeName is the full name of the message. For a TypedStruct, it names the
	// wrapped message.
	TypeName string
	// Message is nil if the type is not linked into the binary. For a
	// TypedStruct that wraps such a type, it is a *structpb.Struct.
	Message proto.Message
}

// An anyDecoder decodes protobuf Any messages and caches the results. One
// decoder is used for the compilation of one filter chain, listener or cluster.
// The cache ensures that the later search for unsupported fields examines the
// same messages that the compiler used.
type anyDecoder struct {
	cache map[*anypb.Any]decodedAny
	// uncounted holds the Anys that the field counter must skip, because their
	// content is counted separately.
	uncounted map[*anypb.Any]bool
}

func newAnyDecoder() *anyDecoder {
	return &anyDecoder{cache: map[*anypb.Any]decodedAny{}, uncounted: map[*anypb.Any]bool{}}
}

// skipFieldCheck marks the Any message a so that the search for unsupported xDS
// fields skips its contents.
func (d *anyDecoder) skipFieldCheck(a *anypb.Any) {
	d.uncounted[a] = true
}

// unpack decodes the given Any, unwrapping a TypedStruct, and caches the
// result. A type that is not linked in is not an error; the result's Message is
// nil.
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
	e := decodedAny{TypeName: messageNameFromURL(a.GetTypeUrl())}
	mt, err := protoregistry.GlobalTypes.FindMessageByURL(a.GetTypeUrl())
	if err != nil {
		return e, nil //nolint:nilerr // not linked in; Message stays nil
	}
	m := mt.New().Interface()
	if err := proto.Unmarshal(a.GetValue(), m); err != nil {
		return e, fmt.Errorf("not a valid %s: %w", e.TypeName, err)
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

// decodeTypedStruct converts value, the contents of an xDS TypedStruct, to the
// protobuf message type named by typeURL, as Envoy does.
//
// The Struct is returned unconverted if the message type is not linked into the
// binary. It is also returned unconverted if fields.txt, the table of supported
// xDS fields, lists the type as "struct:". That entry ensures that linking in
// another Go package cannot change how a configuration is interpreted.
func decodeTypedStruct(typeURL string, value *structpb.Struct) (decodedAny, error) {
	e := decodedAny{TypeName: messageNameFromURL(typeURL)}
	if value == nil {
		value = &structpb.Struct{}
	}
	mt, err := protoregistry.GlobalTypes.FindMessageByURL(typeURL)
	if err != nil || typedStructTypes[e.TypeName] || xdsfields.Load().MessageTypes["struct:"+e.TypeName] {
		e.Message = value
		return e, nil //nolint:nilerr // keep the Struct
	}
	j, err := protojson.Marshal(value)
	if err != nil {
		return e, fmt.Errorf("TypedStruct of %s: %w", e.TypeName, err)
	}
	m := mt.New().Interface()
	if err := protojson.Unmarshal(j, m); err != nil {
		return e, fmt.Errorf("TypedStruct of %s: %w", e.TypeName, err)
	}
	e.Message = m
	return e, nil
}

// messageNameFromURL returns the message name of a type URL.
func messageNameFromURL(url string) string { return url[strings.LastIndexByte(url, '/')+1:] }

// decodeAs decodes the Any message a as a T. It returns an error if a holds
// another type. want should be an empty T, and is returned if a is nil.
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
		return want, fmt.Errorf("unexpected type %s, expected %s", e.TypeName,
			want.ProtoReflect().Descriptor().FullName())
	}
	return m, nil
}
