package conformance

import (
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// The solver proves this for any port and both protocols. Only the matrix's own
// account may be treated differently, and no pod runs as that account.
func TestMatrixChangesNoOtherDecision(t *testing.T) {
	mesh := ruleMesh + `---
{apiVersion: v1, kind: Service, metadata: {name: any-port}, spec: {selector: {app: db}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: db, labels: {app: db}}, spec: {containers: [{name: db}]}}
` + rulePolicy("users", onCart+`, rules: [{from: [{source: {requestPrincipals: ["*"]}}]}]`)
	changes := func(added string) (all []string) {
		sides := []policydiff.PolicyRevision{{Manifests: readRuleSet(mesh)}, {Manifests: readRuleSet(mesh + "---\n" + added)}}
		for _, target := range []string{"Service/shop/cart", "Service/shop/any-port", "Workload/shop/db"} {
			for _, tcp := range []bool{false, true} {
				for i := range sides {
					sides[i].PathOptions = pathnorm.Base
					sides[i].Options.TargetName = target
					sides[i].Options.TCP = tcp
				}
				o := policydiff.Options{SkipClient: "cluster.local/ns/shop/sa/conformance-gateway"}
				report := testutil.Must(policydiff.Compare(sides[0], sides[1], o))
				if report.Method != policydiff.Proved {
					t.Errorf("%s: not proved: %s", target, report.WhySampled)
				}
				for _, c := range report.Changes {
					all = append(all, target+": "+c.String())
				}
			}
		}
		return all
	}
	for _, version := range []istio.Version{istio.V124, istio.Newest} {
		if got := changes(GenerateManifestsFor("shop", "waypoint", version)); got != nil {
			t.Errorf("the matrix for %s changes other decisions:\n%s", version, strings.Join(got, "\n"))
		}
	}
	// istiod drops this condition on a TCP port, and denies every connection.
	got := changes(rulePolicy("header", onGateway+`, action: DENY, rules: [{when: [{key: "request.headers[a]", values: [b]}]}]`))
	if !slices.ContainsFunc(got, func(c string) bool { return strings.Contains(c, "TCP") }) {
		t.Errorf("got %q for a harmful policy, want a denied connection", got)
	}
}
