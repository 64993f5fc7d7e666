package rbac

import (
	"slices"
	"strings"
	"testing"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestUnknownFieldCheckCoversAllNestedRBACMessages fails if an RBAC protobuf
// message gains a nested message field that passesFastUnknownFieldCheck does
// not handle. That function uses no reflection, so it must explicitly traverse
// each such field or treat it as inconclusive.
func TestUnknownFieldCheckCoversAllNestedRBACMessages(t *testing.T) {
	for want, m := range map[string]proto.Message{
		"audit_logging_options policies":                                &rbacv3.RBAC{},
		"cel_config checked_condition condition permissions principals": &rbacv3.Policy{},
		"rules":      &rbacv3.Permission_Set{},
		"ids":        &rbacv3.Principal_Set{},
		"google_re2": &matcherv3.RegexMatcher{},
		// For messages with a oneof, only the fields outside the oneof are
		// listed.
		"": &rbacv3.Permission{}, " ": &rbacv3.Principal{}, "  ": &routev3.HeaderMatcher{},
		"   ": &matcherv3.StringMatcher{}, "    ": &matcherv3.FilterStateMatcher{}, "     ": &matcherv3.PathMatcher{},
	} {
		var got []string
		fields := m.ProtoReflect().Descriptor().Fields()
		for i := range fields.Len() {
			f := fields.Get(i)
			oneof := f.ContainingOneof()
			if f.Message() != nil && (oneof == nil || m.ProtoReflect().Descriptor().Name() == "RegexMatcher") {
				got = append(got, string(f.Name()))
			}
		}
		slices.Sort(got)
		if s := strings.Join(got, " "); s != strings.TrimSpace(want) {
			t.Errorf("message fields of %s = %q, want those that passesFastUnknownFieldCheck visits, %q",
				m.ProtoReflect().Descriptor().Name(), s, want)
		}
	}
}

// TestValidationFastPathDetectsUnknownProtoFields verifies that an unknown
// field is detected in every message that passesFastUnknownFieldCheck
// traverses.
func TestValidationFastPathDetectsUnknownProtoFields(t *testing.T) {
	rules := testutil.FromJSON(t, &rbacv3.RBAC{}, `{"policies": {"p": {
		"permissions": [{"and_rules": {"rules": [
			{"or_rules": {"rules": [{"header": {"name": ":method", "string_match": {"exact": "GET"}}}, {"header": {"name": "x"}}]}},
			{"not_rule": {"url_path": {"path": {"safe_regex": {"regex": "a"}}}}}, {"destination_port": 80}]}}],
		"principals": [{"and_ids": {"ids": [
			{"or_ids": {"ids": [{"filter_state": {"key": "k", "string_match": {"prefix": "x"}}}, {"url_path": {"path": {"suffix": "a"}}}]}},
			{"not_id": {"header": {"name": "x", "string_match": {"contains": "GET"}}}}, {"any": true}]}}]}}}`)
	if !passesFastUnknownFieldCheck(rules) || !isValidProtoWithoutReflection(rules) {
		t.Fatal("the fast validation path rejected rules from istiod, want them accepted")
	}
	for name, invalid := range map[string]*rbacv3.RBAC{
		"action": {Action: 77}, "policy": {Policies: map[string]*rbacv3.Policy{"p": nil}},
		"empty": {Policies: map[string]*rbacv3.Policy{"p": {}}},
		"rule": {
			Policies: map[string]*rbacv3.Policy{
				"p": {Permissions: []*rbacv3.Permission{{}}, Principals: []*rbacv3.Principal{{}}},
			},
		},
	} {
		if isValidProtoWithoutReflection(invalid) {
			t.Errorf("%s: isValidProtoWithoutReflection() = true, want false", name)
		}
	}
	n := 0
	forEachMessage(rules.ProtoReflect(), func(m protoreflect.Message) {
		n++
		m.SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 77, protowire.VarintType), 1))
		if passesFastUnknownFieldCheck(rules) || isValidProtoWithoutReflection(rules) {
			t.Errorf("an unknown field in %s is not found", m.Descriptor().FullName())
		}
		if _, err := Compile(rules); err == nil {
			t.Errorf("an unknown field in %s is ignored", m.Descriptor().FullName())
		}
		m.SetUnknown(nil)
	})
	if n < 30 {
		t.Errorf("visited %d messages, want at least 30", n)
	}
}

func forEachMessage(m protoreflect.Message, do func(protoreflect.Message)) {
	do(m)
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.IsMap():
			v.Map().Range(func(_ protoreflect.MapKey, v protoreflect.Value) bool {
				forEachMessage(v.Message(), do)
				return true
			})
		case f.Message() == nil:
		case f.IsList():
			for i := range v.List().Len() {
				forEachMessage(v.List().Get(i).Message(), do)
			}
		default:
			forEachMessage(v.Message(), do)
		}
		return true
	})
}
