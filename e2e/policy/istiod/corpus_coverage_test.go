package istiod

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestSamplePoliciesUseEveryField verifies that the sample policies in
// testdata/corpus use every field and enum value of AuthorizationPolicy and
// RequestAuthentication. Only objects that istiod accepts are considered. A
// field added by a later API version fails this test until a sample uses it.
func TestSamplePoliciesUseEveryField(t *testing.T) {
	set := map[string]bool{}
	for _, p := range loadPolicyCorpus(t) {
		if p.Spec != nil && !isInvalidInEveryIstioRelease(p) {
			collectSetFields(p.Spec.ProtoReflect(), set)
		}
	}
	var missing []string
	for _, m := range []proto.Message{
		&securityv1beta1.AuthorizationPolicy{}, &securityv1beta1.RequestAuthentication{},
	} {
		all := map[string]bool{}
		collectDeclaredFields(m.ProtoReflect().Descriptor(), all)
		for name := range all {
			if !set[name] {
				missing = append(missing, name)
			}
		}
	}
	slices.Sort(missing)
	for _, name := range slices.Compact(missing) {
		if setting, isNew := jwtSettingsOfNextIstio[name]; isNew {
			checkJWTSettingIsRejected(t, setting)
		} else {
			t.Errorf("no corpus policy that istiod accepts uses %s", name)
		}
	}
}

// jwtSettingsOfNextIstio has an example of each field or value that a JWT rule gains in Istio
// 1.33. Only "make newest-istio" builds with an API that has them.
var jwtSettingsOfNextIstio = map[string]string{
	"istio.security.v1beta1.JWTRule.failed_status_metadata_key": "failedStatusMetadataKey: failure",
	"istio.security.v1beta1.JWTRule.output_payload_to_metadata": "outputPayloadToMetadata: user",
	"istio.security.v1beta1.JWTRule.presence=PERMISSIVE":        "presence: PERMISSIVE",
}

// checkJWTSettingIsRejected verifies that authz/istio does not silently drop a setting that it
// cannot translate.
func checkJWTSettingIsRejected(t *testing.T, setting string) {
	p := &SamplePolicy{YAML: `{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {namespace: default, name: next},
  spec: {targetRefs: [{group: "", kind: Service, name: reviews}], jwtRules: [{issuer: i, jwksUri: "http://keys.test:8080/keys", ` + setting + `}]}}`}
	testutil.NoError(t, p.parse())
	testutil.NoError(t, p.SpecErr)

	b := &testCaseBatch{policyCorpus: []*SamplePolicy{p}}
	alone := &TestCase{IndexesOfAppliedPolicies: []int{0}, Mesh: testMeshes(t)[0], Chain: filterChainsUnderTest[0]}
	_, err := b.generateFiltersWithoutIstiod(alone, istio.Newest)
	field, _, _ := strings.Cut(setting, ":")
	if err == nil || !strings.Contains(err.Error(), field) {
		t.Errorf("translating a rule with %s: got the error %v, want one that names the field", setting, err)
	}
}

// fieldsForbiddenByIstiod lists the fields that istiod's validation requires to
// be empty.
var fieldsForbiddenByIstiod = []string{"istio.type.v1beta1.PolicyTargetReference.namespace"}

// collectDeclaredFields adds the names of all fields and enum values of the
// message m and its nested messages to the set names.
func collectDeclaredFields(m protoreflect.MessageDescriptor, names map[string]bool) {
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		name := string(f.FullName())
		if names[name] || slices.Contains(fieldsForbiddenByIstiod, name) {
			continue
		}
		names[name] = true
		if e := f.Enum(); e != nil {
			for j := range e.Values().Len() {
				names[name+"="+string(e.Values().Get(j).Name())] = true
			}
		}
		if f.Message() != nil && !f.IsMap() && f.Message().ParentFile().Package() != "google.protobuf" {
			collectDeclaredFields(f.Message(), names)
		}
	}
}

// collectSetFields adds the names of the fields that are set in the message m
// and its nested messages to the set names. It also adds the value of every
// enum field, even if that is the default.
func collectSetFields(m protoreflect.Message, names map[string]bool) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); f.Enum() != nil {
			value := f.Enum().Values().ByNumber(m.Get(f).Enum())
			names[string(f.FullName())+"="+string(value.Name())] = true
			names[string(f.FullName())] = true
		}
	}
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		names[string(f.FullName())] = true
		switch {
		case f.IsMap() || f.Message() == nil:
		case f.IsList():
			for i := range v.List().Len() {
				collectSetFields(v.List().Get(i).Message(), names)
			}
		default:
			collectSetFields(v.Message(), names)
		}
		return true
	})
}

// wildcardMatchKinds lists the ways in which a value can use wildcards.
var wildcardMatchKinds = []string{"exact", "prefix", "suffix", "any", "inside"}

func wildcardKind(v string) string {
	switch {
	case v == "*":
		return "any"
	case strings.HasPrefix(v, "*"):
		return "suffix"
	case strings.HasSuffix(v, "*"):
		return "prefix"
	case strings.Contains(v, "*"):
		return "inside"
	}
	return "exact"
}

// allowedWildcardKindsByField maps an AuthorizationPolicy field or condition
// key to the kinds of wildcard that istiod accepts in its values. Fields that
// accept every kind are not listed.
var allowedWildcardKindsByField = map[string][]string{
	"ports": {"exact"}, "ip_blocks": {"exact"}, "remote_ip_blocks": {"exact"}, "service_accounts": {"exact"},
	"trust_domains": {"exact", "prefix", "suffix", "any"}, "source.trustDomain": {"exact", "prefix", "suffix", "any"},
	"source.ip": {"exact"}, "remote.ip": {"exact"}, "destination.ip": {"exact"}, "destination.port": {"exact"},
	"source.serviceAccount": {"exact"},
}

// conditionKeys lists the keys that an AuthorizationPolicy "when" condition can
// have. A key that is followed by a name in brackets, such as
// request.headers[NAME], is listed once without the brackets.
var conditionKeys = []string{
	"request.headers", "source.ip", "remote.ip", "source.namespace", "source.serviceAccount", "source.trustDomain",
	"source.principal",
	"request.auth.principal", "request.auth.audiences", "request.auth.presenter", "request.auth.claims",
	"destination.ip", "destination.port", "connection.sni", "experimental.envoy.filters",
}

// TestSamplePoliciesUseEveryWildcardKind verifies that the corpus uses every
// field and condition key with each kind of wildcard that it supports and with
// multiple values, in both the positive and the negated form.
func TestSamplePoliciesUseEveryWildcardKind(t *testing.T) {
	seen := map[string]bool{}
	values := func(name string, list []string) {
		for _, v := range list {
			seen[name+" "+wildcardKind(v)] = true
		}
		if len(list) > 1 {
			seen[name+" several"] = true
		}
	}
	fields := map[string]bool{}
	add := func(m protoreflect.Message) {
		for i := range m.Descriptor().Fields().Len() {
			f := m.Descriptor().Fields().Get(i)
			fields[string(f.Name())] = true
			var list []string
			for j := range m.Get(f).List().Len() {
				list = append(list, m.Get(f).List().Get(j).String())
			}
			values(string(f.Name()), list)
		}
	}
	for _, e := range loadPolicyCorpus(t) {
		p, ok := e.Spec.(*securityv1beta1.AuthorizationPolicy)
		if !ok || isInvalidInEveryIstioRelease(e) {
			continue
		}
		for _, r := range p.GetRules() {
			for _, from := range r.GetFrom() {
				add(from.GetSource().ProtoReflect())
			}
			for _, to := range r.GetTo() {
				add(to.GetOperation().ProtoReflect())
			}
			for _, when := range r.GetWhen() {
				key := when.GetKey()
				for _, prefix := range []string{
					"request.headers", "request.auth.claims", "experimental.envoy.filters",
				} {
					if strings.HasPrefix(key, prefix) {
						key = prefix
					}
				}
				if !slices.Contains(conditionKeys, key) {
					t.Errorf("%s: condition key %q is not in conditionKeys", e, key)
				}
				values(key, when.GetValues())
				values("not_"+key, when.GetNotValues())
			}
		}
	}
	names := slices.Clone(conditionKeys)
	for _, k := range conditionKeys {
		names = append(names, "not_"+k)
	}
	for f := range fields {
		names = append(names, f)
	}
	for _, name := range names {
		want := wildcardMatchKinds
		if fewer, ok := allowedWildcardKindsByField[strings.TrimPrefix(name, "not_")]; ok {
			want = fewer
		}
		for _, w := range append(slices.Clone(want), "several") {
			if !seen[name+" "+w] {
				t.Errorf("%s: no policy with %s", name, w)
			}
		}
	}
}
