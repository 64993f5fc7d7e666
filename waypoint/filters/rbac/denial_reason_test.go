package rbac

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/authz"
	rules "github.com/gowaypoint/gowaypoint/authz/rbac"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
)

// newDenyGetPolicySet returns a policy set that denies GET requests, and
// requests with any of the given number of test headers.
func newDenyGetPolicySet(t *testing.T, headers int) *authz.PolicySet {
	t.Helper()
	permissions := []string{`{"header":{"name":":method","string_match":{"exact":"GET"}}}`}
	for i := range headers {
		permissions = append(permissions, fmt.Sprintf(`{"header":{"name":"x-%d","present_match":true}}`, i))
	}
	f, err := rules.FromHTTP(filtertest.ParseJSON(t, &httpv3.RBAC{},
		`{"rules":{"action":"DENY","policies":{"p":{"permissions":[`+strings.Join(permissions, ",")+
			`],"principals":[{"any":true}]}}}}`))
	testutil.NoError(t, err)
	return f.Enforced
}

// TestDenialExplanationLimitsEvaluatedConditions verifies the cap on the work
// of explaining why a policy denied a request. One explanation may evaluate at
// most 1,000 policy conditions, and fewer if the rate limiter for explanations
// is running low. If the explanation needs more, the log must show only the
// policy's name.
func TestDenialExplanationLimitsEvaluatedConditions(t *testing.T) {
	const (
		named     = "DENY policy p matched (the rule is too large to explain in the log)"
		explained = `DENY policy p matched: method is "GET"`
	)
	at := time.Unix(1, 0)
	a := newHTTPRequestAttributes(filtertest.New("GET", "/"))
	defer a.release()
	for _, c := range []struct {
		headers int
		left    float64
		want    string
	}{
		{1, 0, ""},
		{1, explanationBaseTokenCost, ""},
		{1, explanationBaseTokenCost + 1, named},
		{1, explanationBaseTokenCost + 10, explained},
		{990, explainedConditionsPerSecond, explained},
		{1000, explainedConditionsPerSecond, named},
	} {
		d := &DenialLogger{enforcedBudget: tokenBucket{tokens: c.left, lastRefill: at}}
		if got := d.explainDecision(newDenyGetPolicySet(t, c.headers), a, at); got != c.want {
			t.Errorf("%d headers, time for %v clauses: %q, want %q", c.headers, c.left, got, c.want)
		}
	}
}

// TestDenialExplanationsAreRateLimitedByPolicySize tests the token bucket that
// limits the CPU time spent on explaining denials. Each explanation must take a
// fixed number of tokens, plus one token for each policy condition that it
// evaluates.
func TestDenialExplanationsAreRateLimitedByPolicySize(t *testing.T) {
	at, set := time.Unix(1, 0), newDenyGetPolicySet(t, 10)
	a := newHTTPRequestAttributes(filtertest.New("GET", "/"))
	defer a.release()
	d := &DenialLogger{enforcedBudget: tokenBucket{tokens: 5000, lastRefill: at}}
	d.explainDecision(set, a, at)
	want := 5000 - explanationBaseTokenCost - set.Why(&a.authzRequest, maxConditionsPerExplanation).Spent
	if d.enforcedBudget.tokens != float64(want) {
		t.Errorf("%v clauses are left, want %d", d.enforcedBudget.tokens, want)
	}
}

// TestTokenBucket verifies that the token bucket starts full and holds two
// seconds' worth of tokens. It must also accept timestamps that are out of
// order, because requests pass their start time.
func TestTokenBucket(t *testing.T) {
	var b tokenBucket
	for _, step := range []struct {
		at              time.Duration
		requested, want int
	}{
		{0, 150, 150},
		{0, 150, 50},
		{0, 1, 0},
		{500 * time.Millisecond, 20, 20},
		{250 * time.Millisecond, 10, 10}, // an earlier time removes no tokens
		{time.Second, 1000, 70},          // the interval is not credited twice
		{time.Hour, 1000, 200},
	} {
		if got := b.take(time.Unix(1, 0).Add(step.at), 100, step.requested); got != step.want {
			t.Errorf("at %v: %d of %d, want %d", step.at, got, step.requested, step.want)
		}
	}
}

// TestDenialUsesRequestStartTime verifies that the time of a denial is the
// start time of its request. The clock is read only if the start time is unset.
func TestDenialUsesRequestStartTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := filtertest.New("GET", "/")
		began := time.Unix(1, 0)
		for start, want := range map[time.Time]time.Time{began: began, {}: time.Now()} {
			x.Record.Start = start
			if got := (&requestAttributes{exchange: x}).startTime(); !got.Equal(want) {
				t.Errorf("began at %v: %v, want %v", start, got, want)
			}
		}
	})
}

func TestAuditGoesToStandardOutputByDefault(t *testing.T) {
	if got := (Options{}).withDefaults().AuditWriter; got != os.Stdout {
		t.Errorf("default AuditWriter = %v, want os.Stdout", got)
	}
}
