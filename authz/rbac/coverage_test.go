package rbac

import (
	"reflect"
	"strings"
	"testing"

	xdsmatcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
	networkinputsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/matching/common_inputs/network/v3"
	sslv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/matching/common_inputs/ssl/v3"
	ipv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/matching/input_matchers/ip/v3"
	metadatav3 "github.com/envoyproxy/go-control-plane/envoy/extensions/matching/input_matchers/metadata/v3"
	uritemplatev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/path/match/uri_template/v3"
	streamv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/rbac/audit_loggers/stream/v3"
	mtlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/rbac/principals/mtls_authenticated/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// protoTypesEmbeddedInAny lists the protobuf types that the RBAC test fixtures
// use inside google.protobuf.Any fields. The API coverage test needs this list
// because walking the RBAC message descriptors does not reveal which types an
// Any can hold.
var protoTypesEmbeddedInAny = []proto.Message{
	&rbacv3.Action{}, &uritemplatev3.UriTemplateMatchConfig{}, &mtlsv3.Config{}, &streamv3.StdoutAuditLog{},
	&xdsmatcherv3.IPMatcher{}, &xdsmatcherv3.ServerNameMatcher{}, &ipv3.Ip{}, &metadatav3.Metadata{},
	&matcherv3.HttpRequestHeaderMatchInput{}, &networkinputsv3.FilterStateInput{},
	&networkinputsv3.DynamicMetadataInput{},
	&networkinputsv3.SourceIPInput{}, &networkinputsv3.DirectSourceIPInput{}, &networkinputsv3.DestinationIPInput{},
	&networkinputsv3.DestinationPortInput{}, &networkinputsv3.ServerNameInput{},
	&sslv3.UriSanInput{}, &sslv3.DnsSanInput{}, &sslv3.SubjectInput{},
}

// ignoredRBACProtoFields lists the RBAC protobuf fields that the translation
// ignores, each with the reason why ignoring it cannot allow a request.
var ignoredRBACProtoFields = map[string]string{
	"envoy.config.core.v3.TypedExtensionConfig.name":                              "a label; the type says which extension it is",
	"xds.core.v3.TypedExtensionConfig.name":                                       "a label; the type says which extension it is",
	"envoy.type.matcher.v3.RegexMatcher.google_re2":                               "RE2 is the only engine",
	"envoy.type.matcher.v3.RegexMatcher.GoogleRE2.max_program_size":               "deprecated, and Envoy does not look at it either",
	"xds.type.matcher.v3.RegexMatcher.google_re2":                                 "RE2 is the only engine, and the field required",
	"envoy.extensions.matching.input_matchers.ip.v3.Ip.stat_prefix":               "names a counter",
	"envoy.config.rbac.v3.RBAC.AuditLoggingOptions.AuditLoggerConfig.is_optional": "of a logger that is known",
	"envoy.extensions.filters.network.rbac.v3.RBAC.enforcement_type":              "the default when it is ONE_TIME_ON_FIRST_BYTE",
	"envoy.extensions.transport_sockets.tls.v3.SubjectAltNameMatcher.oid":         "of an OTHER_NAME, which is refused",
}

// conditionallyIgnoredRBACFields lists the RBAC protobuf fields that have no
// effect in some configurations. For example, the field rules is ignored if a
// matcher is also set. The key is the field's full name, and the value
// describes when it is ignored.
var conditionallyIgnoredRBACFields = map[string]string{
	"envoy.config.route.v3.HeaderMatcher.present_match": "a name alone asks for presence too",
	"envoy.extensions.filters.http.rbac.v3.RBAC.rules":  "beside a matcher, which takes their place",
	"envoy.config.rbac.v3.RBAC.policies":                "beside a matcher, which takes their place",
}

// TestEveryFieldIsTranslatedOrRejected verifies that no field of Envoy's RBAC
// API is silently ignored, except those in ignoredRBACProtoFields. It catches
// fields from new API releases, forgotten fields, and fields that are read but
// not used.
//
// The test clears one field at a time in the fixtures. A field counts as
// translated if clearing it changes the compiled result. A field counts as
// rejected if an error names the field and clearing the field changes that
// error.
func TestEveryFieldIsTranslatedOrRejected(t *testing.T) {
	translated, rejected, enums := map[string]bool{}, map[string]bool{}, map[string]bool{}
	for _, m := range fixtureMessages(t) {
		was, wasErr := compileRBACToComparableValue(m)
		for _, v := range cloneProtoClearingEachField(m.ProtoReflect()) {
			for _, value := range v.enumValuesOfClearedField {
				enums[value] = true
			}
			is, err := compileRBACToComparableValue(v.messageWithoutField)
			switch {
			case wasErr == nil && err == nil && reflect.DeepEqual(was, is):
				if ignoredRBACProtoFields[v.clearedFieldName] == "" &&
					conditionallyIgnoredRBACFields[v.clearedFieldName] == "" {
					t.Errorf("clearing %s has no effect on this fixture, want a change:\n%v", v.clearedFieldName, m)
				}
			case wasErr == nil:
				translated[v.clearedFieldName] = true
			case err == nil || err.Error() != wasErr.Error():
				name := v.clearedFieldName[strings.LastIndex(v.clearedFieldName, ".")+1:]
				if strings.Contains(wasErr.Error(), name) {
					rejected[v.clearedFieldName] = true
				}
			}
		}
	}
	roots := append([]proto.Message{&httpv3.RBAC{}, &httpv3.RBACPerRoute{}, &networkv3.RBAC{}},
		protoTypesEmbeddedInAny...)
	seen, fields := map[protoreflect.FullName]bool{}, 0
	var walk func(protoreflect.MessageDescriptor)
	walk = func(d protoreflect.MessageDescriptor) {
		if seen[d.FullName()] || d.FullName() == "google.protobuf.Any" {
			return
		}
		seen[d.FullName()] = true
		for i := range d.Fields().Len() {
			field := d.Fields().Get(i)
			name := string(field.FullName())
			fields++
			if !translated[name] && !rejected[name] && ignoredRBACProtoFields[name] == "" {
				t.Errorf("no fixture shows that %s is translated or rejected by name", name)
			}
			of := field
			if field.IsMap() {
				of = field.MapValue()
			}
			if of.Message() != nil && translated[name] { // fields inside a rejected one are covered
				walk(of.Message())
			}
			if of.Enum() != nil {
				for j := range of.Enum().Values().Len() {
					value := of.Enum().Values().Get(j)
					if value.Number() != 0 && !enums[string(value.FullName())] {
						t.Errorf("%s: no fixture has the value %s", name, value.Name())
					}
				}
			}
		}
	}
	// Covered by TestFromHTTPPerRoute.
	translated["envoy.extensions.filters.http.rbac.v3.RBACPerRoute.rbac"] = true
	for _, m := range roots {
		walk(m.ProtoReflect().Descriptor())
	}
	t.Logf("%d messages with %d fields; %d translated, %d refused in some fixture", len(seen), fields,
		len(translated), len(rejected))
}

func fixtureMessages(t *testing.T) []proto.Message {
	t.Helper()
	files := testutil.Glob(t, "testdata/*.txt")
	var all []proto.Message
	for _, file := range files {
		for _, s := range splitFixtureSections(testutil.ReadFile(t, file)) {
			if s.isConfig() {
				all = append(all, parseConfigSection(t, s))
			}
		}
	}
	return all
}

// compileRBACToComparableValue translates the Envoy RBAC message m to this
// module's uncompiled policies and settings, in a form that reflect.DeepEqual
// can compare. Tests translate a message with and without a field to detect
// whether the field has any effect.
func compileRBACToComparableValue(m proto.Message) (any, error) {
	f, err := compileRBACMessage(m)
	if err != nil {
		return nil, err
	}
	f.Enforced = nil
	f.Shadow = nil
	if rules, ok := m.(*rbacv3.RBAC); ok {
		return translateRules(rules, httpLayer)
	}
	c, l := m.(filterConfig), httpLayer
	if _, ok := m.(*networkv3.RBAC); ok {
		l = networkLayer
	}
	enforced, err := f.translate("", c.GetRules(), c.GetMatcher(), l)
	if err != nil {
		return nil, err
	}
	shadow, err := f.translate("shadow_", c.GetShadowRules(), c.GetShadowMatcher(), l)
	// The note about rules being replaced by a tree must not count as a
	// difference.
	f.Notes = nil
	return []any{f, enforced, shadow}, err
}

// A mutatedProtoCopy is a copy of a message in which one field has been
// cleared.
type mutatedProtoCopy struct {
	clearedFieldName         string
	messageWithoutField      proto.Message
	enumValuesOfClearedField []string // enum values that the field had
}

// cloneProtoClearingEachField returns one copy of m for every field that is set
// in it, at any depth. In each copy, that field is cleared.
func cloneProtoClearingEachField(m protoreflect.Message) []mutatedProtoCopy {
	if packed, ok := m.Interface().(*anypb.Any); ok {
		inner, err := packed.UnmarshalNew()
		if err != nil {
			panic(err)
		}
		var all []mutatedProtoCopy
		for _, v := range cloneProtoClearingEachField(inner.ProtoReflect()) {
			repacked, err := anypb.New(v.messageWithoutField)
			if err != nil {
				panic(err)
			}
			all = append(all, mutatedProtoCopy{v.clearedFieldName, repacked, v.enumValuesOfClearedField})
		}
		return all
	}
	var all []mutatedProtoCopy
	// with returns a copy of m in which set has replaced a nested message with
	// its variant v.
	with := func(
		v mutatedProtoCopy, set func(of protoreflect.Message, part protoreflect.Value),
	) mutatedProtoCopy {
		whole := proto.Clone(m.Interface())
		set(whole.ProtoReflect(), protoreflect.ValueOfMessage(v.messageWithoutField.ProtoReflect()))
		return mutatedProtoCopy{v.clearedFieldName, whole, v.enumValuesOfClearedField}
	}
	m.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		less := proto.Clone(m.Interface())
		less.ProtoReflect().Clear(field)
		v := mutatedProtoCopy{clearedFieldName: string(field.FullName()), messageWithoutField: less}
		if field.Enum() != nil {
			if named := field.Enum().Values().ByNumber(value.Enum()); named != nil {
				v.enumValuesOfClearedField = []string{string(named.FullName())}
			}
		}
		all = append(all, v)
		switch {
		case field.IsMap() && field.MapValue().Message() != nil:
			value.Map().Range(func(key protoreflect.MapKey, part protoreflect.Value) bool {
				for _, v := range cloneProtoClearingEachField(part.Message()) {
					all = append(all, with(v, func(of protoreflect.Message, part protoreflect.Value) {
						of.Mutable(field).Map().Set(key, part)
					}))
				}
				return true
			})
		case field.IsMap() || field.Message() == nil:
		case field.IsList():
			for i := range value.List().Len() {
				for _, v := range cloneProtoClearingEachField(value.List().Get(i).Message()) {
					all = append(all, with(v, func(of protoreflect.Message, part protoreflect.Value) {
						of.Mutable(field).List().Set(i, part)
					}))
				}
			}
		default:
			for _, v := range cloneProtoClearingEachField(value.Message()) {
				all = append(all,
					with(v, func(of protoreflect.Message, part protoreflect.Value) { of.Set(field, part) }))
			}
		}
		return true
	})
	return all
}
