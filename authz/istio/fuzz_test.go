package istio

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// FuzzCompile verifies that any policy results either in an error or in rules
// that package rbac accepts, and that the policy is not modified. The policies
// of the fixtures are the seeds.
func FuzzCompile(f *testing.F) {
	for _, file := range testutil.Glob(f, "testdata/*.txt") {
		policies, _ := parsePolicies(f, golden.Read(f, file).Text("policies"))
		for i := range policies {
			wire, err := proto.Marshal(policies[i].Spec)
			testutil.NoError(f, err)
			f.Add(wire, uint8(i), i%2 == 0)
		}
	}
	f.Fuzz(func(t *testing.T, wire []byte, choice uint8, dry bool) {
		p := Policy{Namespace: "default", Name: "p", Spec: &securityv1beta1.AuthorizationPolicy{}}
		if proto.Unmarshal(wire, p.Spec) != nil {
			return
		}
		before := proto.CloneOf(p.Spec)
		if dry {
			p.Annotations = map[string]string{DryRun: "true"}
		}
		target := helloworldTarget
		target.Gateway = Object{Namespace: "default", Name: "waypoint"}
		target.Version = []Version{V124, V127, V132}[choice%3]
		target.TCP = choice&4 != 0
		target.Unvalidated = choice&8 != 0
		if rules, err := Compile([]Policy{p}, target); err == nil {
			_, err := rules.Chain()
			// An older istiod copies a value such as "*(" into a regular expression
			// without escaping it, so Envoy rejects the result too.
			escapes := target.Version.escapesIdentitiesInRegex() && target.Version.escapesServiceAccounts()
			isUnescaped := !escapes && strings.Contains(fmt.Sprint(err), "error parsing regexp")
			if err != nil && !target.Unvalidated && !isUnescaped {
				t.Errorf("Chain() failed for a valid policy: %v", err)
			}
			rules.HTTPFilters()
		}
		m := Mesh{
			Version:  target.Version,
			Partial:  choice&16 != 0,
			Gateways: []Gateway{{Namespace: "default", Name: "waypoint"}},
		}
		m.WhoEnforces(&p)
		if !proto.Equal(before, p.Spec) {
			t.Error("Compile() modified the policy, want it unchanged")
		}
	})
}
