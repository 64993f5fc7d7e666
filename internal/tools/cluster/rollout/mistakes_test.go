package rollout

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

func replicaWith(pod string, list ...problems.Problem) *proxyStatus {
	return &proxyStatus{pod: pod, ready: true, topSnapshot: &admin.TopResponse{Problems: list}}
}

func invalidHeader(kind problems.Category, effect string) problems.Problem {
	return problems.Problem{
		Kind:          kind,
		Reason:        "invalid header",
		AffectedScope: "cart:80",
		Services:      []string{cartHost},
		Mistakes:      []problems.Mistake{{Source: "VirtualService shop/cart", Detail: "invalid header", Effect: effect}},
	}
}

func TestMistakeNamesReplicasThatDiffer(t *testing.T) {
	r := &StatusReport{}
	r.checkMistakes([]*proxyStatus{
		replicaWith("old", invalidHeader(problems.ConfigStale, "Requests are held")),
		replicaWith("new", invalidHeader(problems.ConfigFailsClosed, "Requests get 500")),
	})
	const want = "VirtualService shop/cart: invalid header. " +
		"Requests are held (for " + cartHost + " at old). Requests get 500 (for " + cartHost + " at new)"
	if len(r.Checks) != 1 || r.Checks[0].Message != want {
		t.Errorf("checks = %+v, want only %q", r.Checks, want)
	}
}

// An upgrade must not be undone because the new pods word an old mistake differently.
func TestRewordedMistakeIsNoNewFailure(t *testing.T) {
	report := func(problem problems.Problem) *StatusReport {
		r := &StatusReport{proxies: []*proxyStatus{replicaWith("w-0", problem)}}
		r.checkMistakes(r.proxies)
		return r
	}
	explained := invalidHeader(problems.ConfigFailsClosed, "Requests get 500")
	unexplained := explained
	unexplained.Mistakes = nil
	if failed := report(explained).failuresSince(report(unexplained)); len(failed) > 0 {
		t.Errorf("new failures for the same reason = %+v, want none", failed)
	}
	unexplained.Reason = "another reason"
	if failed := report(explained).failuresSince(report(unexplained)); len(failed) != 1 {
		t.Errorf("new failures for another reason = %+v, want one", failed)
	}
}

func TestFailedRequestsDoNotRepeatMistake(t *testing.T) {
	p := replicaWith("w-0", invalidHeader(problems.ConfigFailsClosed, "Requests get 500"))
	p.topSnapshot.FailureCounts = []diagnosis.FailureCount{
		{LogEntry: diagnosis.LogEntry{Cause: failures.RefusedConfig, Service: cartHost}},
	}
	r := &StatusReport{}
	r.checkFailures([]*proxyStatus{p})
	if len(r.Checks) > 0 || len(r.FailingServices) != 1 {
		t.Errorf("got the checks %+v and the failing Services %q, want only %s", r.Checks, r.FailingServices, cartHost)
	}
}
