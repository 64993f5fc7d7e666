package istio

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestEveryFieldOfTheAPIIsTranslated fails when an update of istio.io/api adds a field or a message.
func TestEveryFieldOfTheAPIIsTranslated(t *testing.T) {
	var check func(protoreflect.MessageDescriptor)
	check = func(m protoreflect.MessageDescriptor) {
		known, ok := translatedFields(m.FullName())
		if !ok {
			if strings.HasPrefix(string(m.FullName()), "istio.") && !m.IsMapEntry() {
				t.Errorf("%s is not listed", m.FullName())
			}
			return
		}
		for i := range m.Fields().Len() {
			field := m.Fields().Get(i)
			if !slices.Contains(known, field.JSONName()) {
				t.Errorf("%s is not translated", field.FullName())
			}
			if field.Message() != nil {
				check(field.Message())
			}
		}
	}
	check((&securityv1beta1.AuthorizationPolicy{}).ProtoReflect().Descriptor())
	check((&securityv1beta1.RequestAuthentication{}).ProtoReflect().Descriptor())
}

// TestFieldOfNewerAPIIsFound builds the messages as a later istio.io/api might define them.
func TestFieldOfNewerAPIIsFound(t *testing.T) {
	file := protodesc.ToFileDescriptorProto((&securityv1beta1.Rule{}).ProtoReflect().Descriptor().ParentFile())
	for _, m := range file.GetMessageType() {
		m.Field = append(m.Field, &descriptorpb.FieldDescriptorProto{
			Name:   new("new_field"),
			Number: new(int32(999)),
			Type:   descriptorpb.FieldDescriptorProto_TYPE_STRING.Enum(),
		})
	}
	newer := testutil.Must(protodesc.NewFile(file, protoregistry.GlobalFiles))
	policy := dynamicpb.NewMessage(newer.Messages().ByName("AuthorizationPolicy"))
	testutil.NoError(t, protojson.Unmarshal([]byte(`{"newField": "a", "rules": [{}, {"newField": "a",
		"from": [{"source": {"namespaces": ["a"], "newField": "a"}}], "to": [{"operation": {"newField": "a"}}],
		"when": [{"key": "source.ip", "newField": "a"}]}]}`), policy))

	want := []string{
		"newField", "rules[1].from[0].source.newField", "rules[1].newField", "rules[1].to[0].operation.newField",
		"rules[1].when[0].newField",
	}
	if got := untranslatedFields(policy, nil); !slices.Equal(got, want) {
		t.Errorf("untranslatedFields() = %q, want %q", got, want)
	}
}

// withUnknownField returns a copy of spec for each of Istio's messages in it, in which that
// message has an unknown field.
func withUnknownField[T proto.Message](t *testing.T, spec T) map[string]T {
	unknown := protowire.AppendVarint(protowire.AppendTag(nil, 999, protowire.VarintType), 1)
	copies := map[string]T{}
	testutil.NoError(t, protorange.Range(spec.ProtoReflect(), func(v protopath.Values) error {
		if m, ok := v.Index(-1).Value.Interface().(protoreflect.Message); ok {
			m.SetUnknown(unknown)
			copies[v.Path.String()] = proto.CloneOf(spec)
			m.SetUnknown(nil)
		}
		return nil
	}))
	return copies
}

func TestUntranslatedFieldIsRejectedAtEveryLevel(t *testing.T) {
	const rejection = "does not support the field"
	const rules = `rules: [{from: [{source: {ipBlocks: [10.0.0.1]}}], to: [{operation: {paths: [/a]}}], when: [{key: destination.port, values: ["80"]}]}]`
	sidecar := Target{Workload: &Workload{Namespace: "default", Mode: HasSidecar}}
	for _, unvalidated := range []bool{false, true} {
		for spec, target := range map[string]Target{
			helloworldTargetRefs + ", action: CUSTOM, provider: {name: a}, " + rules: helloworldTarget,
			"selector: {}, " + rules: sidecar,
		} {
			target.Unvalidated = unvalidated
			p := parsePolicy(t, "default", spec)
			mustCompile(t, target, p)
			for path, spec := range withUnknownField(t, p.Spec) {
				p.Spec = spec
				if _, err := Compile([]Policy{p}, target); err == nil || !strings.Contains(err.Error(), rejection) {
					t.Errorf("%s: Compile() error = %v, want %q", path, err, rejection)
				}
				if p.Validate(Newest) == nil {
					t.Errorf("%s: Validate() = nil, want an error", path)
				}
			}
		}
	}

	authentication := &securityv1beta1.RequestAuthentication{JwtRules: []*securityv1beta1.JWTRule{{
		Issuer:               "a",
		FromHeaders:          []*securityv1beta1.JWTHeader{{Name: "a"}},
		OutputClaimToHeaders: []*securityv1beta1.ClaimToHeader{{Header: "a", Claim: "a"}},
	}}}
	for path, spec := range withUnknownField(t, authentication) {
		_, err := Authenticate([]RequestAuthentication{{Namespace: "default", Name: "a", Spec: spec}}, sidecar)
		if err == nil || !strings.Contains(err.Error(), rejection) {
			t.Errorf("%s: Authenticate() error = %v, want %q", path, err, rejection)
		}
	}
}

// The rules of another Service's policy cannot affect the target.
func TestUntranslatedFieldInRulesOfOtherTarget(t *testing.T) {
	p := parsePolicy(t, "default", `targetRefs: [{kind: Service, name: other}], rules: [{}]`)
	field := protowire.AppendVarint(protowire.AppendTag(nil, 999, protowire.VarintType), 1)
	p.Spec.Rules[0].ProtoReflect().SetUnknown(field)
	if rules := mustCompile(t, helloworldTarget, p); len(rules.Skipped) != 1 {
		t.Errorf("Skipped = %v, want the policy", rules.Skipped)
	}
}
