package conformance

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	securityv1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// installedMatrix returns the test mesh and the matrix, with cluster IPs.
func installedMatrix(version istio.Version) string {
	n := 0
	return testMeshYAML + "---\n" + regexp.MustCompile(`(?m)^  ports:`).ReplaceAllStringFunc(
		GenerateManifestsFor("shop", "waypoint", version), func(line string) string {
			n++
			return fmt.Sprintf("  clusterIP: 10.97.0.%d\n%s", n, line)
		})
}

func TestMatrixHasEveryField(t *testing.T) {
	used := map[protoreflect.FullName]bool{}
	record := func(m proto.Message) {
		m.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, _ protoreflect.Value) bool {
			used[field.FullName()] = true
			return true
		})
	}
	for _, p := range readRuleSet(GenerateManifests("shop", "waypoint")).IstioPolicies() {
		for _, rule := range p.Spec.GetRules() {
			for _, from := range rule.GetFrom() {
				record(from.GetSource())
			}
			for _, to := range rule.GetTo() {
				record(to.GetOperation())
			}
			for _, condition := range rule.GetWhen() {
				record(condition)
			}
		}
	}
	for _, m := range []proto.Message{&securityv1.Source{}, &securityv1.Operation{}, &securityv1.Condition{}} {
		fields := m.ProtoReflect().Descriptor().Fields()
		for i := range fields.Len() {
			if name := fields.Get(i).FullName(); !used[name] {
				t.Errorf("no policy of the matrix has the field %s", name)
			}
		}
	}
}

func TestMatrixIsValid(t *testing.T) {
	for namespace, version := range map[string]istio.Version{"a": istio.V124, "no": istio.V127, "123": istio.Newest} {
		text := GenerateManifestsFor(namespace, "waypoint", version)
		set, err := manifest.Read([]manifest.SourceFile{{Name: "matrix.yaml", Data: []byte(text)}}, manifest.Options{})
		testutil.NoError(t, err)
		for _, p := range set.IstioPolicies() {
			if err := p.Validate(version); err != nil {
				t.Errorf("Istio %s rejects %s: %v", version, p.Name, err)
			}
		}
		for _, a := range set.Authentications {
			ref := a.Spec.GetTargetRefs()[0]
			s := set.Service(istio.Object{Kind: ref.GetKind(), Namespace: namespace, Name: ref.GetName()})
			if s == nil || len(s.Selector) > 0 {
				t.Errorf("%v trusts the matrix's keys, want only Services without pods", ref)
			}
		}
	}
}

func TestMatrixFollowsTheMesh(t *testing.T) {
	text := installedMatrix(istio.V124) + `---
{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system},
  data: {mesh: "{trustDomain: corp.example, pathNormalization: {normalization: MERGE_SLASHES}}"}}`
	_, p := planFor(t, text, Options{
		SendAllRequests: true,
		Version:         istio.V124,
		Services: []string{
			"Service/shop/conformance-deny-normalization", "Service/shop/conformance-deny-methods",
			"Service/shop/conformance-deny-principals", "Service/shop/conformance-deny-source-ip",
		},
	})
	var changed []string
	for _, r := range p.Requests {
		if !r.Stored {
			changed = append(changed, decisionName(r.ExpectAllowed)+" "+r.Query.Path)
		}
		if r.Query.Method == strings.ToLower(http.MethodDelete) || r.Feature == "ipBlocks" {
			t.Errorf("planned %s for %s, which Istio 1.24 does not enforce", r.Description, r.Service)
		}
	}
	if got, want := slices.Compact(changed), []string{"deny //a/b", "deny /a//b"}; !slices.Equal(got, want) {
		t.Errorf("the changed decisions are %q, want %q", got, want)
	}
}
