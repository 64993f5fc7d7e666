package authzcmd

import (
	"cmp"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/meshgen"
)

// TestAllSubcommandsAgreeOnDecision verifies, for random meshes and requests,
// that every way of evaluating a request gives the same decision as "authz
// check". It covers "authz test", "authz replay", "authz diff", the library,
// and a Go program that enforces the policies itself.
func TestAllSubcommandsAgreeOnDecision(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	counts := map[string]int{}
	meshes := sampleSize(120, 1200)
	for seed := range uint64(meshes) {
		text, q := meshgen.RandomMesh(seed)
		cc := subcommandConsistencyCase{
			t:                t,
			randomSeed:       seed,
			dir:              dir,
			meshYAML:         text,
			generatedRequest: q,
			portIsKnown:      true,
		}
		cc.meshFile = cc.writeInputFile("mesh.yaml", text)
		runCheck := func() (*checkResult, int) {
			return runCommandAndDecodeCheckResult(t,
				append([]string{"authz", "check", "-o", "json"}, checkArgsForQuery(cc.meshFile, cc.generatedRequest)...))
		}
		check, code := runCheck()
		if dependsOnMissingFact(check) {
			q := &cc.generatedRequest
			q.Port = cmp.Or(q.Port, 80)
			q.SourceIP = cmp.Or(q.SourceIP, netip.MustParseAddr("10.0.0.1"))
			check, code = runCheck()
		}
		if code == exitError && check.Decision == "" {
			// check cannot evaluate this request, for example because its
			// target is unclear.
			continue
		}
		if dependsOnMissingFact(check) {
			continue // The others take the request as it is stated.
		}
		cc.wantDecision = check.Decision
		if cc.generatedRequest.TargetResource == "" {
			cc.generatedRequest.TargetResource = check.Target.ResourceName
		}
		counts[cc.wantDecision]++
		cc.checkEvaluatorLibraryAgrees()
		if cc.checkPolicyfilePackageAgrees(check) {
			counts["program"]++
		}
		if cc.compareWithAuthzDiffCommand() {
			counts["diff"]++
		}
		// These commands assume that policies are enforced, which settles some cases.
		// The evaluator's decision for those is that of the newest release, so they name it.
		isOpen := cc.wantDecision == "DEPENDS"
		if isOpen {
			cc.wantDecision = cc.testedDecision
		}
		cc.checkTestSubcommandAgrees()
		if isOpen {
			cc.wantDecision = cc.enforcedDecision
		}
		if cc.checkReplaySubcommandAgrees() {
			counts["replay"]++
		}
		if t.Failed() {
			t.FailNow()
		}
	}
	for _, kind := range []string{"ALLOW", "DENY", "DEPENDS", "replay", "diff", "program"} {
		if want := meshes / 80; counts[kind] < want {
			t.Errorf("decision counts = %v, want at least %d of each", counts, want)
		}
	}
}

type subcommandConsistencyCase struct {
	t                                     *testing.T
	randomSeed                            uint64
	dir, meshYAML, meshFile, wantDecision string
	generatedRequest                      meshgen.RequestWithDestination
	// enforcedDecision is the decision with the option AssumeEnforced, and
	// testedDecision is the one with FollowsAllHints as well.
	enforcedDecision, testedDecision string
	// portIsKnown is true if the request selects a port of the Service
	// unambiguously, or if the Service is not in the input.
	portIsKnown bool
}

func (cc *subcommandConsistencyCase) writeInputFile(name, text string) string {
	file := filepath.Join(cc.dir, name)
	testutil.WriteFile(cc.t, file, text)
	return file
}

func (cc *subcommandConsistencyCase) failWithDecisionMismatch(format string, args ...any) {
	cc.t.Errorf("seed %d: check decided %s, %s\nwaypoint authz check %s --for %s\n%s", cc.randomSeed, cc.wantDecision,
		fmt.Sprintf(format, args...), cc.generatedRequest.ShellArgs(), cc.generatedRequest.TargetResource, cc.meshYAML)
}

func (cc *subcommandConsistencyCase) checkEvaluatorLibraryAgrees() {
	set, err := manifest.Load([]string{cc.meshFile}, manifest.Options{})
	testutil.NoError(cc.t, err)
	if s := set.Service(istio.Object{
		Kind:      "Service",
		Namespace: "shop",
		Name:      strings.TrimPrefix(cc.generatedRequest.TargetResource, "Service/shop/"),
	}); s != nil {
		cc.portIsKnown = (cc.generatedRequest.Port == 0 && len(s.Ports) == 1) ||
			slices.ContainsFunc(s.Ports, func(p istio.Port) bool { return p.Number == cc.generatedRequest.Port })
	}
	judge := proxypath.Evaluator{Manifests: set, Normalization: pathnorm.Base}
	options := proxypath.Options{TargetOptions: manifest.TargetOptions{TargetName: cc.generatedRequest.TargetResource}}
	answer, err := judge.Evaluate(options, &cc.generatedRequest.Query)
	if err != nil {
		cc.failWithDecisionMismatch("the library %v", err)
		return
	}
	if got, _ := answer.OverallDecision(); string(got) != cc.wantDecision {
		cc.failWithDecisionMismatch("the library %s", got)
	}
	options.AssumeEnforced = true
	if answer, err = judge.Evaluate(options, &cc.generatedRequest.Query); err != nil {
		cc.failWithDecisionMismatch("the library, assuming enforcement, %v", err)
		return
	}
	enforced, _ := answer.OverallDecision()
	cc.enforcedDecision = string(enforced)
	options.FollowsAllHints = true
	tested, _ := testutil.Must(judge.Evaluate(options, &cc.generatedRequest.Query)).OverallDecision()
	cc.testedDecision = string(tested)
}

// checkPolicyfilePackageAgrees verifies that package policyfile, which lets a
// Go server enforce policies itself, makes the same decision as "authz check".
// The comparison is possible only if the Service's pods have sidecars and no
// waypoint. The result reports whether it was possible.
func (cc *subcommandConsistencyCase) checkPolicyfilePackageAgrees(check *checkResult) bool {
	name, ok := strings.CutPrefix(cc.generatedRequest.TargetResource, "Service/shop/")
	if !ok || check.DecidingProxy == nil || check.DecidingProxy.Kind != "sidecar" ||
		check.DecidingProxy.ClientIdentity != cc.generatedRequest.Identity() || len(check.PossibleDecisions) > 0 ||
		cc.generatedRequest.Claims != nil ||
		strings.Contains(cc.meshYAML, "VirtualService") {
		return false
	}
	var policies []string // the policies that sidecars enforce
	for object := range strings.SplitSeq(cc.meshYAML, "---\n") {
		if strings.Contains(object, "kind: AuthorizationPolicy") && !strings.Contains(object, "targetRefs") {
			policies = append(policies, object)
		}
	}
	if policies == nil {
		return false
	}
	set, err := manifest.Load([]string{cc.meshFile}, manifest.Options{})
	testutil.NoError(cc.t, err)
	options := policyfile.Options{
		For:    cc.generatedRequest.TargetResource,
		Labels: map[string]string{"app": name},
		Log:    slog.New(slog.DiscardHandler),
	}
	for _, w := range set.Workloads("shop") {
		if w.Labels["app"] == name {
			options.Labels = w.Labels
		}
	}
	allowed := true
	chain, err := options.Parse(strings.Join(policies, "---\n"))
	switch {
	case err == nil:
		q := cc.generatedRequest.Query
		q.Port = check.Request.Port
		q.IsTCPConnection = check.Target.Protocol == "TCP"
		r, err := q.ToAuthzRequest(pathnorm.Base)
		testutil.NoError(cc.t, err)
		allowed = chain.Decide(r).Allowed
	case strings.Contains(err.Error(), "istio.io/dry-run requires action"):
		return false // istiod's webhook rejects this policy too
	case !strings.Contains(err.Error(), "is for "+cc.generatedRequest.TargetResource):
		// policyfile deliberately returns an error if no policy applies to the
		// program.
		cc.failWithDecisionMismatch("and policyfile %v", err)
	}
	if allowed != (cc.wantDecision == "ALLOW") {
		cc.failWithDecisionMismatch("and a program that is guarded by the policies allows it: %v", allowed)
	}
	return true
}

func (cc *subcommandConsistencyCase) checkTestSubcommandAgrees() {
	from := map[string]any{"source": cc.generatedRequest.ClientIdentity}
	if cc.generatedRequest.SourceIP.IsValid() {
		from["sourceIp"] = cc.generatedRequest.SourceIP.String()
	}
	if cc.generatedRequest.Claims != nil {
		from["jwt"] = cc.generatedRequest.Claims
	}
	to := map[string]any{"method": cc.generatedRequest.Method, "path": cc.generatedRequest.Path}
	if cc.generatedRequest.Port != 0 {
		to["port"] = cc.generatedRequest.Port
	}
	for _, expect := range []string{"allow", "deny"} {
		cases, err := json.Marshal(map[string]any{"cases": []any{map[string]any{
			"name": "it", "for": cc.generatedRequest.TargetResource, "from": from, "to": to, "expect": expect,
		}}})
		testutil.NoError(cc.t, err)
		out, code := runForStdout(cc.t, "test", "--istio", istio.Newest.String(), "-f", cc.meshFile,
			cc.writeInputFile("cases.yaml", string(cases)))
		if passed := code == exitOK; passed != (strings.EqualFold(expect, cc.wantDecision)) || code == exitError {
			cc.failWithDecisionMismatch("and a test that expects %s ends with %d: %s", expect, code, out)
		}
	}
}

// checkReplaySubcommandAgrees checks that "authz replay" does not contradict
// "authz check" for the test case's request. It replays the access log line
// that a proxy would write for the request. An unknown decision is acceptable,
// because a log line lacks details such as tokens. The function returns false
// if the case cannot be replayed and was skipped.
func (cc *subcommandConsistencyCase) checkReplaySubcommandAgrees() bool {
	name, ok := strings.CutPrefix(cc.generatedRequest.TargetResource, "Service/shop/")
	if !ok || cc.generatedRequest.Claims != nil {
		return false
	}
	port := ""
	if cc.generatedRequest.Port != 0 {
		port = strconv.Itoa(int(cc.generatedRequest.Port))
	}
	line := map[string]any{
		"method": cc.generatedRequest.Method, "path": cc.generatedRequest.Path, "response_code": 200,
		"upstream_cluster":        "inbound-vip|" + port + "|http|" + name + ".shop.svc.cluster.local",
		"downstream_peer_uri_san": cc.generatedRequest.Identity(), "authority": "",
	}
	if cc.generatedRequest.SourceIP.IsValid() {
		line["downstream_remote_address"] = cc.generatedRequest.SourceIP.String() + ":4000"
	}
	log, err := json.Marshal(line)
	testutil.NoError(cc.t, err)
	out, code := runForStdout(cc.t, "replay", "--istio", istio.Newest.String(), "-o", "json", "-f", cc.meshFile,
		cc.writeInputFile("access.log", string(log)))
	if code == exitDenied && strings.Contains(out, "for which the input has no waypoint") {
		return false // the line is from a waypoint, which contradicts this mesh
	}
	var got struct{ Allowed, Denied, Unknown int }
	if err := json.Unmarshal([]byte(out), &got); err != nil {
		cc.failWithDecisionMismatch("and replay ends with %d: %s", code, out)
		return true
	}
	switch {
	case got.Allowed == 1 && cc.wantDecision != "ALLOW", got.Denied == 1 && cc.wantDecision != "DENY",
		got.Allowed+got.Denied+got.Unknown != 1,
		got.Unknown == 1 && cc.wantDecision != "DEPENDS" && cc.generatedRequest.Port != 0 &&
			!strings.Contains(cc.meshYAML, "requestPrincipals") && !strings.Contains(cc.meshYAML, "ipBlocks"):
		cc.failWithDecisionMismatch("and replay %s", out)
	}
	return true
}

// compareWithAuthzDiffCommand checks that "authz diff" is consistent with
// "authz check". It diffs the test case's manifests with and without their last
// policy. If "authz check" gives different decisions for the two versions, the
// diff must list a change. Every listed change must in turn be confirmed by
// "authz check". The function returns false if the case was skipped.
func (cc *subcommandConsistencyCase) compareWithAuthzDiffCommand() bool {
	cut := strings.LastIndex(cc.meshYAML, "---\n")
	if !strings.Contains(cc.meshYAML[:cut], "kind: AuthorizationPolicy") {
		return false
	}
	before := cc.writeInputFile("before.yaml", cc.meshYAML[:cut])
	previous, _ := runCommandAndDecodeCheckResult(cc.t,
		append([]string{"authz", "check", "-o", "json"}, checkArgsForQuery(before, cc.generatedRequest)...))
	if previous.Decision == "" || dependsOnMissingFact(previous) {
		return false // without the policy, the target is unknown
	}
	out, code := runForStdout(cc.t, "diff", "-o", "json", "--limit", "500", "--for", cc.generatedRequest.TargetResource,
		before, cc.meshFile)
	var got struct {
		Differences []struct {
			Changes []struct {
				Before, After struct{ Verdict string }
				Flags         []string
			}
		}
	}
	if err := json.Unmarshal([]byte(out), &got); err != nil {
		cc.failWithDecisionMismatch("and diff ends with %d: %s", code, out)
		return true
	}
	changes := 0
	for _, d := range got.Differences {
		for _, c := range d.Changes {
			changes++
			for file, want := range map[string]string{before: c.Before.Verdict, cc.meshFile: c.After.Verdict} {
				r, _ := runCommandAndDecodeCheckResult(cc.t, append([]string{
					"authz", "check", "-o", "json", "-f", file, "--for", cc.generatedRequest.TargetResource,
				}, c.Flags...))
				// Both commands must explain why they differ about a token.
				isExplained := strings.Contains(out, "assuming that the tokens are verified") &&
					strings.Contains(strings.Join(r.Notes, "\n"), "the token is ignored")
				// diff must say if it has more cases than check, which only add to DEPENDS.
				isExplained = isExplained || (want == "DEPENDS" && strings.Contains(out, assumesWaypoint))
				if decision := map[string]string{"ALLOW": "ALLOWED", "DENY": "DENIED",
					"DEPENDS": "DEPENDS"}[r.Decision]; decision != want && !dependsOnMissingFact(r) && !isExplained {
					cc.failWithDecisionMismatch("and of %v diff says %s where check says %s", c.Flags, want, decision)
				}
			}
		}
	}
	if changes == 0 && cc.portIsKnown && cc.wantDecision != previous.Decision &&
		// The input does not define that gateway.
		!strings.Contains(cc.generatedRequest.ClientIdentity, "ingressgateway") {

		cc.failWithDecisionMismatch("before the last policy %s, and diff finds no change: %s", previous.Decision, out)
	}
	return true
}

// dependsOnMissingFact reports whether a port or an address that the command line lacks decides r.
func dependsOnMissingFact(r *checkResult) bool {
	namesFact := strings.HasSuffix(r.Reason, "'s address") || strings.HasSuffix(r.Reason, " the port") ||
		r.Reason == dependsOnRelease
	return strings.HasPrefix(r.Reason, "the decision depends on the ") && namesFact
}
