package metrics

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func renderDecisions(t *testing.T, d *Decisions) string {
	t.Helper()
	var b strings.Builder
	testutil.NoError(t, d.WritePrometheus(&b))
	return b.String()
}

func TestDecisionSeriesLifecycle(t *testing.T) {
	now := time.Unix(1e9, 0)
	d := NewDecisions(func() time.Time { return now })
	deny := DecisionLabels{Policy: "shop/no-admin", Action: "DENY"}
	none := DecisionLabels{Policy: "none", Action: "ALLOW", DryRun: true}
	counters, release := d.Use([]DecisionLabels{deny, none})
	counters[0].Add(3)
	again, releaseAgain := d.Use([]DecisionLabels{deny}) // the same policy on another port or push
	again[0].Inc()
	const want = `# TYPE waypoint_authz_decisions_total counter
waypoint_authz_decisions_total{policy="none",action="ALLOW",result="denied",enforcement="dry_run"} 0
waypoint_authz_decisions_total{policy="shop/no-admin",action="DENY",result="denied",enforcement="enforced"} 4
# TYPE waypoint_authz_policies_overflow_total counter
waypoint_authz_policies_overflow_total 0
`
	if got := renderDecisions(t, d); got != want {
		t.Errorf("metrics:\n%s\nwant:\n%v", got, want)
	}

	// The series of a removed policy is exported until Prometheus has had time
	// to scrape it, and is then removed.
	release()
	now = now.Add(unusedDecisionSeriesTTL)
	got := renderDecisions(t, d)
	if strings.Contains(got, "none") || !strings.Contains(got, `enforcement="enforced"} 4`) {
		t.Errorf("metrics:\n%s\nwant an enforced count of 4 and no series for \"none\"", got)
	}
	releaseAgain()
	now = now.Add(unusedDecisionSeriesTTL - time.Second)
	if got := renderDecisions(t, d); !strings.Contains(got, "no-admin") {
		t.Errorf("metrics:\n%s\nwant a series for no-admin", got)
	}
	now = now.Add(time.Second)
	if got := renderDecisions(t, d); strings.Contains(got, "no-admin") {
		t.Errorf("metrics:\n%s\nwant no series for no-admin", got)
	}
}

// TestDecisionSeriesCountIsLimited verifies that policies beyond MaxDecisions
// are counted together in one extra series.
func TestDecisionSeriesCountIsLimited(t *testing.T) {
	d := NewDecisions(time.Now)
	for i := range MaxDecisions + 100 {
		counters, _ := d.Use([]DecisionLabels{{Policy: fmt.Sprint("p", i), Action: "DENY"}})
		counters[0].Inc()
	}
	text := renderDecisions(t, d)
	if n := strings.Count(text, "decisions_total{"); n != MaxDecisions+1 {
		t.Errorf("got %d series, want %v", n, MaxDecisions+1)
	}
	for _, want := range []string{
		`policy="other",action="DENY",result="denied",enforcement="enforced"} 100`,
		"waypoint_authz_policies_overflow_total 100",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the metrics do not contain %s", want)
		}
	}
}

// TestEditedRuleStartsAtZero also verifies that the series keeps the old rule's count.
func TestEditedRuleStartsAtZero(t *testing.T) {
	d := NewDecisions(time.Now)
	old, release := d.Use([]DecisionLabels{{Policy: "shop/cart", Rule: RuleVersion{Hash: 1}}})
	old[0].Inc()
	d.Use([]DecisionLabels{{Policy: "shop/cart", Rule: RuleVersion{Hash: 2}}})
	release()
	d.EachRule(func(l DecisionLabels, n uint64) {
		if l.Rule.Hash != 2 || n != 0 {
			t.Errorf("rule %v has %d decisions, want only the new rule with 0", l.Rule, n)
		}
	})
	var total uint64
	for _, n := range d.All {
		total += n
	}
	if total != 1 {
		t.Errorf("the policy has %d decisions, want 1", total)
	}
}
