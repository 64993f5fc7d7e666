package admin

import (
	"bytes"
	"testing"

	udpav1 "github.com/cncf/xds/go/udpa/type/v1"
	xdsv3 "github.com/cncf/xds/go/xds/type/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestEverySensitiveFieldIsRedacted verifies that every sensitive field of
// every linked type is redacted, in a message and in both kinds of TypedStruct.
func TestEverySensitiveFieldIsRedacted(t *testing.T) {
	hidden, tried := []byte("hidden"), 0
	protoregistry.GlobalTypes.RangeMessages(func(mt protoreflect.MessageType) bool {
		fds := mt.Descriptor().Fields()
		for i := range fds.Len() {
			fd := fds.Get(i)
			if !isSensitive(fd) {
				continue
			}
			tried++
			m := mt.New()
			fillWithSecret(m, fd, 4)
			for form, a := range map[string]*anypb.Any{
				"message": testutil.Any(m.Interface()),
				"JSON": testutil.Any(&udpav1.TypedStruct{
					TypeUrl: typeURLPrefix + string(mt.Descriptor().FullName()),
					Value:   protoToStructpb(t, m.Interface()),
				}),
				"new JSON": testutil.Any(&xdsv3.TypedStruct{
					TypeUrl: typeURLPrefix + string(mt.Descriptor().FullName()),
					Value:   protoToStructpb(t, m.Interface()),
				}),
			} {
				if !bytes.Contains(a.GetValue(), hidden) && !bytes.Contains(a.GetValue(), []byte("aGlkZGVu")) {
					t.Fatalf("the test message for %s contains no secret", fd.FullName())
				}
				// JSON encodes bytes as base64.
				got := redactResource(a).GetValue()
				if bytes.Contains(got, hidden) || bytes.Contains(got, []byte("aGlkZGVu")) {
					t.Errorf("%s as %s: dump = %q, want the secret redacted", fd.FullName(), form, got)
				}
			}
		}
		return true
	})
	if tried < 10 {
		t.Errorf("found %d sensitive fields, want at least 10", tried)
	}
}

// fillWithSecret sets the field fd of m to a secret value. For a message field,
// it sets all nested strings and bytes down to the given depth.
func fillWithSecret(m protoreflect.Message, fd protoreflect.FieldDescriptor, depth int) {
	secret := func(fd protoreflect.FieldDescriptor) protoreflect.Value {
		if fd.Kind() == protoreflect.BytesKind {
			return protoreflect.ValueOfBytes([]byte("hidden"))
		}
		return protoreflect.ValueOfString("hidden")
	}
	text := func(fd protoreflect.FieldDescriptor) bool {
		return fd.Kind() == protoreflect.StringKind || fd.Kind() == protoreflect.BytesKind
	}
	below := func(m protoreflect.Message) {
		switch known := m.Interface().(type) { // these have special JSON forms
		case *anypb.Any:
			if known.MarshalFrom(wrapperspb.String("hidden")) != nil {
				panic("a text cannot be in an Any")
			}
		case *structpb.Struct:
			known.Fields = map[string]*structpb.Value{"k": structpb.NewStringValue("hidden")}
		}
		if depth == 0 || m.Descriptor().FullName().Parent() == "google.protobuf" {
			return
		}
		for i := range m.Descriptor().Fields().Len() {
			fillWithSecret(m, m.Descriptor().Fields().Get(i), depth-1)
		}
	}
	switch {
	case fd.IsMap():
		key := protoreflect.ValueOfString("k").MapKey()
		if fd.MapKey().Kind() != protoreflect.StringKind {
			return
		}
		if fd.MapValue().Message() != nil {
			v := m.Mutable(fd).Map().NewValue()
			below(v.Message())
			m.Mutable(fd).Map().Set(key, v)
		} else if text(fd.MapValue()) {
			m.Mutable(fd).Map().Set(key, secret(fd.MapValue()))
		}
	case fd.IsList():
		if fd.Message() != nil {
			below(m.Mutable(fd).List().AppendMutable().Message())
		} else if text(fd) {
			m.Mutable(fd).List().Append(secret(fd))
		}
	case fd.Message() != nil:
		below(m.Mutable(fd).Message())
	case text(fd):
		m.Set(fd, secret(fd))
	}
}

func protoToStructpb(t *testing.T, m proto.Message) *structpb.Struct {
	t.Helper()
	text, err := protojson.Marshal(m)
	testutil.NoError(t, err)
	s := &structpb.Struct{}
	testutil.NoError(t, protojson.Unmarshal(text, s))
	return s
}
