package traffic_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

func randomRule(r *rand.Rand) string {
	pick := func(choices ...string) string { return choices[r.IntN(len(choices))] }
	return "{" + pick(
		"",
		"from: [{source: {namespaces: [a]}}], ",
		"from: [{source: {namespaces: [b]}}], ",
		"from: [{source: {notNamespaces: [a]}}], ",
		"from: [{source: {namespaces: [a]}}, {source: {namespaces: [b]}}], ",
	) + pick(
		"to: [{operation: {paths: [/x]}}]",
		"to: [{operation: {paths: [/y]}}]",
		"to: [{operation: {paths: [/x, /y]}}]",
		"to: [{operation: {paths: [/x], hosts: [one]}}, {operation: {paths: [/y], hosts: [two]}}]",
		"to: [{operation: {paths: [/x], hosts: [two]}}, {operation: {paths: [/y], hosts: [one]}}]",
	) + "}"
}

// replayerWithRules returns a Replayer whose first two rules allow, and whose others deny.
func replayerWithRules(t *testing.T, rules []string) *traffic.Replayer {
	t.Helper()
	const policy = `---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: %s, namespace: shop}
spec: {targetRefs: [{kind: Service, group: "", name: cart}], action: %s, rules: [%s]}
`
	text := fmt.Sprintf(policy, "allow", "ALLOW", strings.Join(rules[:2], ", ")) +
		fmt.Sprintf(policy, "deny", "DENY", strings.Join(rules[2:], ", "))
	set, err := manifest.Read([]manifest.SourceFile{{Name: "p.yaml", Data: []byte(text)}}, manifest.Options{})
	testutil.NoError(t, err)
	return &traffic.Replayer{Manifests: set}
}

// TestComparisonMissesNoChange verifies that a request from a log without identities and
// hosts is listed whenever a complete log could show a change.
func TestComparisonMissesNoChange(t *testing.T) {
	entry := func(fields string) *traffic.LogEntry {
		all, _ := readLog(t, traffic.LogReaderOptions{},
			`{"method":"GET","path":"/x","code":200,"cluster":"inbound-vip|80|http|cart.shop.svc.cluster.local"`+fields+"}")
		return &all[0]
	}
	incomplete := entry("")
	var complete []*traffic.LogEntry
	for _, namespace := range []string{"a", "b", "c"} {
		for _, host := range []string{"one", "two", "three"} {
			complete = append(complete, entry(fmt.Sprintf(`,"authority":%q,"principal":"cluster.local/ns/%s/sa/s"`, host, namespace)))
		}
	}
	compare := func(before, after *traffic.Replayer, e *traffic.LogEntry) *traffic.ReplayReport {
		old, err := before.Decide(e)
		testutil.NoError(t, err)
		current, err := after.Decide(e)
		testutil.NoError(t, err)
		var report traffic.ReplayReport
		change, isListed := traffic.NewComparison(before, after, false).Compare(e, old, current)
		report.AddChange(e, change, isListed)
		return &report
	}

	r := rand.New(rand.NewPCG(1, 2))
	hiddenChanges := 0
	for range 300 {
		rules := []string{randomRule(r), randomRule(r), randomRule(r)}
		edited := slices.Clone(rules)
		edited[r.IntN(len(edited))] = randomRule(r)
		before, after := replayerWithRules(t, rules), replayerWithRules(t, edited)

		hasChanged := slices.ContainsFunc(complete, func(e *traffic.LogEntry) bool {
			return len(compare(before, after, e).Groups) > 0
		})
		report := compare(before, after, incomplete)
		if hasChanged && len(report.Groups) == 0 {
			t.Errorf("the edit from %q to %q changes a decision, but is not listed", rules, edited)
		} else if hasChanged && report.Groups[0].PreviousDecision == report.Groups[0].Decision {
			hiddenChanges++
		}

		unrelated := []string{rules[1], rules[0], strings.ReplaceAll(rules[2], "/y", "/z")}
		if report := compare(before, replayerWithRules(t, unrelated), incomplete); len(report.Groups) > 0 {
			t.Errorf("the edit from %q to %q cannot affect /x, but is listed", rules, unrelated)
		}
	}
	if hiddenChanges < 50 {
		t.Errorf("%d edits changed a decision that stays unknown, want at least 50", hiddenChanges)
	}
}
