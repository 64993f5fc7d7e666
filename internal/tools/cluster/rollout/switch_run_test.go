package rollout

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/trafficdiff"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

func newSwitchRun(t *testing.T) *switchRun {
	r := &switchRun{
		Switch:        annotatedWaypoint(t, "", "a/envoy").PlanSwitch("waypoint", "a/ours", true),
		SwitchOptions: SwitchOptions{Watch: DefaultVerifyTime, Log: io.Discard},
		oldStatus:     &StatusReport{},
	}
	r.traffic = r.newWatch(r.Log)
	r.traffic.Before = newSample([]routeTraffic{{service: "cart", ok: 100}})
	return r
}

func TestSwitchChecksPods(t *testing.T) {
	ours, unread := &proxyStatus{pod: "a", version: "1"}, &proxyStatus{pod: "b"}
	report := func(failedCheck string, proxies ...*proxyStatus) *StatusReport {
		r := &StatusReport{proxies: proxies}
		r.addCheck("configuration", Warning, "a warning", "")
		if failedCheck != "" {
			r.addCheck(failedCheck, Failed, "broken", "")
		}
		return r
	}
	type reports = []*StatusReport // nil is an error
	const running = "waypoint shop/waypoint runs gowaypoint in "
	for _, c := range []struct {
		name    string
		reports reports
		want    string
	}{
		{"healthy", reports{report("", ours, ours)}, running + "2 of 2 pods [] <nil>"},
		{"unreadable pod", reports{report("", unread, ours)}, running + "1 of 2 pods [pod b could not be queried] <nil>"},
		{"late configuration", reports{report("policy", ours), report("", ours)}, running + "1 of 1 pods [] <nil>"},
		{"lasting failure", reports{report("policy", ours), report("policy", ours)}, " [] broken\n"},
		{"failure of something else", reports{report("ztunnel", ours)}, running + `1 of 1 pods ["waypoint status" fails: broken] <nil>`},
		{"failing requests", reports{report("failures", ours)}, running + "1 of 1 pods [] <nil>"},
		{"no status", reports{nil}, " [] down"},
		{"no second status", reports{report("policy", ours), nil}, " [] down"},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newSwitchRun(t)
			r.status = func(_ context.Context, fresh bool) (*StatusReport, error) {
				next := c.reports[0]
				c.reports = c.reports[1:]
				if next == nil || !fresh {
					return nil, errors.New("down")
				}
				return next, nil
			}
			pods, doubts, err := r.checkPods(t.Context())
			if got := fmt.Sprintf("%s %v %v", pods, doubts, err); got != c.want {
				t.Errorf("%s: got %q, want %q", c.name, got, c.want)
			}
		})
	}
}

func TestSwitchWatchesUntilOldPodsHaveStopped(t *testing.T) {
	const restarted = `{"containerStatuses":[{"restartCount":1,"state":{"running":{}}}]}`
	type routes = []routeTraffic
	healthy, denied := routes{{service: "cart", ok: 100}}, routes{{service: "cart", denied: 100}}
	for _, c := range []struct {
		name      string
		drain     time.Duration
		after     routes
		podStatus string // if it is set, the counters cannot be read
		took      time.Duration
		want      string
	}{
		{name: "no old pod", after: healthy, took: 3 * time.Second, want: "0.0% of 100 after] [] <nil>"},
		{name: "drain", drain: 5 * time.Second, after: healthy, took: 9 * time.Second, want: "0.0% of 300 after] [] <nil>"},
		{name: "endless drain", drain: time.Hour, after: healthy, took: DefaultTimeout + 3*time.Second, want: "[old pods are still draining"},
		{name: "denials count during the drain", drain: time.Hour, after: denied, took: 6 * time.Second, want: "100.0% of 100 after"},
		{name: "silent outage", drain: 5 * time.Second, took: 12 * time.Second, want: "100 requests or connections in 3s before, but 0"},
		{
			name:  "faults count at once",
			drain: time.Hour,
			after: routes{{service: "cart", failed: 9, cause: failures.RefusedConfig}},
			took:  3 * time.Second,
			want:  "requests fail with refused_config",
		},
		{name: "incomplete counters", after: healthy, podStatus: readyStatus, took: 3 * time.Second, want: "could not be watched: down] <nil>"},
		{name: "pod starts", podStatus: creatingStatus, took: 3 * time.Second, want: "could not be watched: down] <nil>"},
		{name: "pod has crashed", podStatus: restarted, want: "pod p has stopped being ready"},
	} {
		synctest.Test(t, func(t *testing.T) {
			r, start := newSwitchRun(t), time.Now()
			r.workload = func(context.Context) (*waypointWorkload, error) {
				if c.podStatus != "" {
					return newTestWorkload(t, "a/ours", "a/ours", c.podStatus), nil
				}
				w := newTestWorkload(t, "a/ours", "a/ours", readyStatus)
				if time.Since(start) < c.drain {
					w.pods = append(w.pods, terminatingPod(t))
				}
				return w, nil
			}
			r.sample = func(context.Context, bool) (trafficdiff.Sample, error) {
				time.Sleep(r.Watch)
				if c.podStatus != "" {
					return newSample(c.after), errors.New("down")
				}
				return newSample(c.after), nil
			}
			summary, doubts, err := r.watchTraffic(t.Context())
			if got := fmt.Sprintf("%s %v %v", summary, doubts, err); !strings.Contains(got, c.want) {
				t.Errorf("%s: got %q, want %q", c.name, got, c.want)
			}
			if took := time.Since(start); took != c.took {
				t.Errorf("%s: took %v, want %v", c.name, took, c.took)
			}
		})
	}
}

func terminatingPod(t *testing.T) (p replicas.Pod) {
	const text = `{"metadata":{"name":"old","deletionTimestamp":"2026-01-01T00:00:00Z"},"status":` + readyStatus + `}`
	testutil.NoError(t, json.Unmarshal([]byte(text), &p))
	return p
}

func TestSwitchChangesNothingWithoutOldState(t *testing.T) {
	for _, failing := range []string{"workload", "status"} {
		r := newSwitchRun(t)
		r.workload = func(context.Context) (*waypointWorkload, error) {
			if failing == "workload" {
				return nil, errors.New(failing)
			}
			return &waypointWorkload{}, nil
		}
		r.status = func(context.Context, bool) (*StatusReport, error) { return nil, errors.New("status") }
		r.edit = func(context.Context, []KubectlStep) error { return errors.New("edited") }
		if _, err := r.run(t.Context()); fmt.Sprint(err) != failing {
			t.Errorf("got error %v, want %s", err, failing)
		}
	}
}

func TestSwitchNoticesCrashedPod(t *testing.T) {
	for status, want := range map[string]string{
		`{"containerStatuses":[{"restartCount":3,"state":{"waiting":{"reason":"CrashLoopBackOff"}}}]}`: "has stopped being ready",
		`{"conditions":[{"type":"Ready","status":"True"}],"containerStatuses":[{"restartCount":1}]}`:   "has crashed and restarted",
	} {
		// Samples show only the other pod, which is healthy.
		for _, crashed := range []bool{true, false} {
			r := newSwitchRun(t)
			r.workload = func(context.Context) (*waypointWorkload, error) {
				w := newTestWorkload(t, "a/ours", "a/ours", readyStatus)
				if crashed {
					w.pods = append(w.pods, newTestWorkload(t, "a/ours", "a/ours", status).pods...)
				}
				return w, nil
			}
			r.sample = func(context.Context, bool) (trafficdiff.Sample, error) {
				crashed = true
				return newSample([]routeTraffic{{service: "cart", ok: 100}}), nil
			}
			if _, _, err := r.watchTraffic(t.Context()); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("watchTraffic() error = %v, want %q", err, want)
			}
		}
	}
}

func TestSwitchKeepsImageAfterOneBurst(t *testing.T) {
	r := newSwitchRun(t)
	r.workload = func(context.Context) (*waypointWorkload, error) {
		return newTestWorkload(t, "a/ours", "a/ours", readyStatus), nil
	}
	failed := uint64(50)
	r.sample = func(context.Context, bool) (trafficdiff.Sample, error) {
		s := newSample([]routeTraffic{{service: "cart", ok: 100 - failed, failed: failed, cause: failures.EndpointDown}})
		failed = 0
		return s, nil
	}
	_, doubts, err := r.watchTraffic(t.Context())
	testutil.NoError(t, err)
	expectLine(t, "doubts", doubts, "in one sample only, "+cartHost)
}

func TestRevertOnlyReportsOnTraffic(t *testing.T) {
	for want, after := range map[string][]routeTraffic{
		"all traffic stopped": nil,
		"100.0% of 100 after": {{service: "cart", denied: 100}},
	} {
		r := newSwitchRun(t)
		r.toEnvoy = true
		r.traffic.IsRevert = true
		r.workload = func(context.Context) (*waypointWorkload, error) {
			return newTestWorkload(t, "a/ours", "a/ours", readyStatus), nil
		}
		r.sample = func(context.Context, bool) (trafficdiff.Sample, error) { return newSample(after), nil }
		_, doubts, err := r.watchTraffic(t.Context())
		if err != nil || !strings.Contains(fmt.Sprint(doubts), want) {
			t.Errorf("got doubts %q and error %v, want the doubt %q", doubts, err, want)
		}
	}
}

func TestRevertStaysOnceItsPodsAreReady(t *testing.T) {
	for toEnvoy, want := range map[bool]string{true: "down\nThe revert stays in place", false: "down\nThe previous image was restored"} {
		synctest.Test(t, func(t *testing.T) {
			r := newSwitchRun(t)
			r.toEnvoy = toEnvoy
			r.Watch = 0
			edits := 0
			r.edit = func(context.Context, []KubectlStep) error {
				edits++
				return nil
			}
			r.workload = func(context.Context) (*waypointWorkload, error) {
				return newTestWorkload(t, "a/ours", "a/ours", readyStatus), nil
			}
			r.status = func(_ context.Context, fresh bool) (*StatusReport, error) {
				if fresh {
					return nil, errors.New("down")
				}
				return &StatusReport{}, nil
			}
			_, err := r.run(t.Context())
			if !strings.Contains(fmt.Sprint(err), want) || (edits == 1) != toEnvoy {
				t.Errorf("got the error %v after %d edits, want %q", err, edits, want)
			}
		})
	}
}

func TestUnreadBaselineLeavesSwitchUnverified(t *testing.T) {
	for unread, want := range map[string]string{"": "verified", "forbidden": "not verified"} {
		r := newSwitchRun(t)
		r.traffic.BeforeUnread = unread
		r.workload = func(context.Context) (*waypointWorkload, error) {
			return newTestWorkload(t, "a/ours", "a/ours", readyStatus), nil
		}
		r.sample = func(context.Context, bool) (trafficdiff.Sample, error) {
			return newSample([]routeTraffic{{service: "cart", ok: 100}}), nil
		}
		_, doubts, err := r.watchTraffic(t.Context())
		testutil.NoError(t, err)
		if got := (&Verification{Doubts: doubts}).Verdict(); got != want {
			t.Errorf("with the error %q, the switch is %s, want %s", unread, got, want)
		}
	}
}

func TestSwitchIgnoresEarlierCrashes(t *testing.T) {
	const (
		recovered = `{"conditions":[{"type":"Ready","status":"True"}],"containerStatuses":[{"restartCount":1}]}`
		looping   = `{"containerStatuses":[{"restartCount":3}]}`
	)
	for _, c := range []struct {
		status            string
		changes, isBlamed bool
	}{
		{status: recovered, changes: true},
		{status: recovered},
		{status: looping, changes: true},
		{status: looping, isBlamed: true}, // it has the requested image already
	} {
		r := newSwitchRun(t)
		r.old = *newTestWorkload(t, "a/ours", "a/ours", c.status)
		if !c.changes {
			r.Steps = nil
		}
		if err := r.findCrash(&r.old); (err != nil) != c.isBlamed {
			t.Errorf("%+v: got the error %v", c, err)
		}
	}
}

func TestFiltersThatCanDeny(t *testing.T) {
	for name, want := range map[string]bool{
		"jwt_authn": true, "ext_authz": true, "lua": true, "wasm": true, "rbac": false, "cors": false, "fault": false,
	} {
		if got := denyingFilterPattern().MatchString("envoy.extensions.filters.http." + name + ".v3.Config"); got != want {
			t.Errorf("filter %s: can deny = %t, want %t", name, got, want)
		}
	}
}

func TestDeploymentUsesImage(t *testing.T) {
	for _, c := range []struct {
		actual, annotated string
		want              bool
	}{
		{"mirror.example/proxy:2@sha256:0", "example.com/proxy:2", true},
		{"example.com/proxy:1", "example.com/proxy:2", false},
		{"other.example/proxy:2", "other.example/proxy:2", false},
	} {
		var d deployment
		text := fmt.Sprintf(`{"spec": {"template": {"metadata": {"annotations": {%q: %q}},
			"spec": {"containers": [{"name": "istio-proxy", "image": %q}]}}}}`, proxyImageAnnotation, c.annotated, c.actual)
		testutil.NoError(t, json.Unmarshal([]byte(text), &d))
		if got := d.usesImage("example.com/proxy:2"); got != c.want {
			t.Errorf("image %s, annotated with %s: usesImage() = %t, want %t", c.actual, c.annotated, got, c.want)
		}
	}
}
