package rbac

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// unknownFieldBytes is the wire encoding of a field that only a newer API would
// define.
var unknownFieldBytes = protowire.AppendVarint(protowire.AppendTag(nil, 77, protowire.VarintType), 1)

func isUnknownFieldError(err error) bool {
	return err != nil && strings.Contains(err.Error(), "unknown field number 77 in ")
}

// TestUnknownFieldsRejectedInEveryMessage verifies that an unknown field is
// rejected in every message, including kinds that istiod does not generate and
// messages inside extensions. It also verifies that a truncated extension is
// rejected.
func TestUnknownFieldsRejectedInEveryMessage(t *testing.T) {
	rules := func(permission, principal string) fixtureSection {
		return fixtureSection{
			"rules:\n", `policies: {p: {permissions: [{` + permission + `}], principals: [{` + principal + `}]}}`,
		}
	}
	const anything, inputMatchers = `any: true`, `"@type": envoy.extensions.matching.input_matchers.`
	for _, s := range []fixtureSection{
		rules(`destination_ip: {address_prefix: 10.0.0.1}`, anything),
		rules(`header: {name: x, range_match: {start: 1, end: 2}}`, anything),
		rules(anything, `remote_ip: {address_prefix: 10.0.0.1}`),
		{"network filter:\n", `rules: {}`},
		{"rules:\n", `audit_logging_options: {logger_configs: [{audit_logger: {name: l,
          typed_config: {"@type": envoy.extensions.rbac.audit_loggers.stream.v3.StdoutAuditLog}}}]}`},
		newHTTPFilterFixtureForMatcher(matcherTreeYAML(headerMatchInputYAML, ipMatcherYAML(allowActionYAML))),
		newHTTPFilterFixtureForMatcher(matcherTreeYAML(networkInputTypePrefixYAML+`FilterStateInput, key: k`,
			`custom_match: {name: m, typed_config: {"@type": xds.type.matcher.v3.ServerNameMatcher,
			domain_matchers: [{domains: [a], on_match: `+allowActionYAML+`}]}}`)),
		newHTTPFilterFixtureForMatcher(buildAllowMatcherYAML(networkInputTypePrefixYAML+`SourceIPInput`,
			`custom_match: {name: m, typed_config: {`+inputMatchers+
				`ip.v3.Ip, stat_prefix: s, cidr_ranges: [{address_prefix: 10.0.0.1}]}}`)),
		newHTTPFilterFixtureForMatcher(buildAllowMatcherYAML(networkInputTypePrefixYAML+
			`DynamicMetadataInput, filter: f, path: [{key: k}]`,
			`custom_match: {name: m, typed_config: {`+inputMatchers+
				`metadata.v3.Metadata, value: {bool_match: true}}}`)),
	} {
		config := parseConfigSection(t, s)
		if _, err := compileRBACMessage(config); err != nil {
			t.Fatalf("compileRBACMessage(%s) failed: %v", s.body, err)
		}
		forEachMessage(config.ProtoReflect(), func(m protoreflect.Message) {
			m.SetUnknown(unknownFieldBytes)
			if _, err := compileRBACMessage(config); !isUnknownFieldError(err) {
				t.Errorf("unknown field in %s: error = %v, want an unknown field error", m.Descriptor().FullName(), err)
			}
			m.SetUnknown(nil)

			extension, ok := m.Interface().(*anypb.Any)
			if !ok {
				return
			}
			value := extension.Value
			extension.Value = slices.Concat(value, unknownFieldBytes)
			if _, err := compileRBACMessage(config); !isUnknownFieldError(err) {
				t.Errorf("unknown field in %s: error = %v, want an unknown field error", extension.TypeUrl, err)
			}
			extension.Value = slices.Concat(value, unknownFieldBytes[:1])
			if _, err := compileRBACMessage(config); err == nil {
				t.Errorf("compiling a truncated %s succeeded, want an error", extension.TypeUrl)
			}
			extension.Value = value
		})
	}
}

// TestUnknownFieldFoundAmongManyPolicies verifies that an unknown field in one
// of many policies is found regardless of map iteration order.
func TestUnknownFieldFoundAmongManyPolicies(t *testing.T) {
	rules := &rbacv3.RBAC{Policies: map[string]*rbacv3.Policy{}}
	for i := range 100 {
		rules.Policies[fmt.Sprint("p", i)] = testutil.FromJSON(t, &rbacv3.Policy{},
			`{"permissions": [{"any": true}], "principals": [{"any": true}]}`)
	}
	rules.Policies["p50"].ProtoReflect().SetUnknown(unknownFieldBytes)
	if _, err := Compile(rules); !isUnknownFieldError(err) || !strings.HasPrefix(err.Error(), `policies["p50"]: `) {
		t.Error(err)
	}
}

// TestUnknownFieldsFoundInUnsupportedMessages verifies that rejectUnknownFields
// finds unknown protobuf fields in two deeply nested places. One is in a CEL
// expression, after a map field with integer values. The other is in the custom
// extension of a string matcher.
func TestUnknownFieldsFoundInUnsupportedMessages(t *testing.T) {
	cel := testutil.FromJSON(t, &rbacv3.Policy{},
		`{"checked_condition": {"source_info": {"positions": {"1": 1}, "macro_calls": {"1": {}}}}}`)
	cel.GetCheckedCondition().GetSourceInfo().GetMacroCalls()[1].ProtoReflect().SetUnknown(unknownFieldBytes)
	custom := testutil.FromJSON(t, &rbacv3.Policy{}, `{"permissions": [{"url_path": {"path": {"custom": {"name": "c"}}}}]}`)
	custom.GetPermissions()[0].GetUrlPath().GetPath().GetCustom().ProtoReflect().SetUnknown(unknownFieldBytes)
	for _, p := range []*rbacv3.Policy{cel, custom} {
		if err := rejectUnknownFields(&rbacv3.RBAC{
			Policies: map[string]*rbacv3.Policy{"p": p},
		}); !isUnknownFieldError(err) {
			t.Errorf("rejectUnknownFields(%v) = %v, want an unknown field error", p, err)
		}
	}
}
