package rollout

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

const (
	readyStatus            = `{"conditions":[{"type":"Ready","status":"True"}],"containerStatuses":[{"state":{"running":{}}}]}`
	creatingStatus         = `{"containerStatuses":[{"state":{"waiting":{"reason":"ContainerCreating"}}}]}`
	imagePullBackOffStatus = `{"containerStatuses":[{"state":{"waiting":{"reason":"ImagePullBackOff","message":"not found"}}}]}`
	crashingStatus         = `{"containerStatuses":[{"name":"istio-proxy","state":{"waiting":{"reason":"CrashLoopBackOff"}},
		"lastState":{"terminated":{"reason":"OOMKilled","exitCode":137}}}]}`
	unscheduledPodStatus = `{"conditions":[{"type":"PodScheduled","status":"False","reason":"Unschedulable"}]}`
)

// newTestWorkload returns a one-replica Deployment with the given image, and
// its pods, which are given as pairs of image and status.
func newTestWorkload(t *testing.T, image string, pods ...string) *waypointWorkload {
	t.Helper()
	const template = `"metadata":{"name":"p","annotations":{"sidecar.istio.io/proxyImage":%[1]q}},
		"spec":{"containers":[{"image":%[1]q}]}`
	var items string
	var updated, available int
	for i := 0; i < len(pods); i += 2 {
		items += fmt.Sprintf(`,{"kind":"Pod",`+template+`,"status":%[2]s}`, pods[i], pods[i+1])
		if pods[i] == image {
			updated++
		}
		if pods[i+1] == readyStatus {
			available++
		}
	}
	items = fmt.Sprintf(`[{"kind":"Deployment","spec":{"replicas":1,"template":{`+template+`}},
		"status":{"replicas":%[2]d,"updatedReplicas":%[3]d,"availableReplicas":%[4]d}}%[5]s]`,
		image, len(pods)/2, updated, available, items)
	var objects []kubeObject
	if err := json.Unmarshal([]byte(items), &objects); err != nil {
		t.Fatal(err)
	}
	w, err := decodeWorkload(kubectl.DefaultCommand, objects)
	if err != nil {
		t.Fatal(err)
	}
	return w
}

func TestAwaitReadiness(t *testing.T) {
	for _, c := range []struct {
		name     string
		workload *waypointWorkload
		fallback bool
		after    time.Duration
		want     string
	}{
		{"ready", newTestWorkload(t, "a/new", "a/new", readyStatus), false, 0, "<nil>"},
		{"no Deployment", &waypointWorkload{}, false, DefaultTimeout, "no Deployment"},
		{
			"not updated", newTestWorkload(t, "a/old", "a/old", readyStatus), false, DefaultTimeout,
			"still has image a/old",
		},
		{"slow", newTestWorkload(t, "a/new", "a/new", creatingStatus), false, DefaultTimeout, "ContainerCreating"},
		{"no node", newTestWorkload(t, "a/new", "a/new", unscheduledPodStatus), false, DefaultTimeout, "Unschedulable"},
		{
			"crash", newTestWorkload(t, "a/new", "a/new", crashingStatus), false, failureGracePeriod,
			"code 137 (OOMKilled)",
		},
		{
			"only the old pod is ready",
			newTestWorkload(t, "a/new", "a/old", readyStatus, "a/new", imagePullBackOffStatus),
			false, failureGracePeriod, "ImagePullBackOff: not found",
		},
		{
			"an earlier attempt failed",
			newTestWorkload(t, "a/new", "a/typo", imagePullBackOffStatus, "a/new", creatingStatus),
			false, DefaultTimeout, "ContainerCreating",
		},
		{
			"fallback in a rollout", newTestWorkload(t, "a/new", "a/old", readyStatus, "a/new", imagePullBackOffStatus),
			true, 0, "<nil>",
		},
		{
			"fallback is down", newTestWorkload(t, "a/new", "a/new", imagePullBackOffStatus), true, failureGracePeriod,
			"ImagePullBackOff",
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := readinessCheck{
				requiredImage: new("a/new"),
				anyPod:        c.fallback,
				timeout:       DefaultTimeout,
			}
			start := time.Now()
			err := r.pollUntilMet(t.Context(),
				func(context.Context) (*waypointWorkload, error) { return c.workload, nil }, io.Discard)
			if took := time.Since(start); took != c.after || !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("%s: returned %v after %v, want %q after %v", c.name, err, took, c.want, c.after)
			}
		})
	}
}

// TestReadinessWaitsPrecedeLabelChanges verifies that each command waits for
// the waypoint that gains traffic before it changes any label.
func TestReadinessWaitsPrecedeLabelChanges(t *testing.T) {
	sn := shopNamespaceState(t, "waypoint")
	for _, c := range []struct {
		command string
		percent int
		want    string
	}{
		{"apply", 10, "cart-waypoint"}, {"canary", 100, "cart-waypoint"}, {"canary", 50, "cart-waypoint waypoint"},
		{"canary", 0, "waypoint"}, {"canary", 100, "cart-waypoint"}, {"delete", 0, "waypoint"},
	} {
		plan := map[string]func(*Snapshot, DedicatedWaypointOptions) ([]KubectlStep, []string, error){
			"apply": Apply, "canary": PlanCanaryTrafficShift,
			"delete": func(f *Snapshot, _ DedicatedWaypointOptions) ([]KubectlStep, []string, error) {
				return DeleteSteps(f, "cart-waypoint")
			},
		}[c.command]
		steps, _, err := plan(sn, DedicatedWaypointOptions{
			ServiceAccount: "cart",
			TrafficType:    "service",
			Image:          "a/b",
			TrafficPercent: c.percent,
		})
		var awaited []string
		for _, s := range steps {
			if s.patch != nil && s.patch.kind == "Service" {
				break
			}
			if s.awaitedReadiness != nil {
				awaited = append(awaited, s.awaitedReadiness.waypoint.name)
			}
		}
		if got := strings.Join(awaited, " "); err != nil || got != c.want {
			t.Errorf("%s %d%% waits for %q (error %v), want %q", c.command, c.percent, got, err, c.want)
		}
		sn = stateAfterSteps(t, sn, steps)
	}
}

// TestWaypointIsConfiguredWheneverItReceivesTraffic verifies that a waypoint is
// configured for a Service before it receives the first connection, and stays
// configured until after the last one.
func TestWaypointIsConfiguredWheneverItReceivesTraffic(t *testing.T) {
	sn := shopNamespaceState(t, "waypoint")
	for _, c := range []struct {
		percent int
		// want lists the Service's waypoints at each pause and at the end.
		want string
	}{
		{100, "waypoint 0% cart-waypoint | waypoint 100% cart-waypoint | cart-waypoint"},
		{0, "cart-waypoint 0% waypoint | waypoint 0% cart-waypoint | waypoint"},
		{10, "waypoint 0% cart-waypoint | waypoint 10% cart-waypoint"},
		{50, "waypoint 50% cart-waypoint"},
		{0, "waypoint 0% cart-waypoint | waypoint"},
		{0, "waypoint"},
	} {
		o := DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", Image: "a/b", TrafficPercent: c.percent}
		steps, _, err := Apply(sn, o)
		if err != nil {
			t.Fatal(err)
		}
		var states []string
		for i, s := range steps {
			if s.pauseDuration == 0 {
				continue
			}
			interrupted := stateAfterSteps(t, sn, steps[:i])
			states = append(states, interrupted.formatWaypointsOfTestService())
			again, _, err := Apply(interrupted, o)
			got := stateAfterSteps(t, interrupted, again).formatWaypointsOfTestService()
			if err != nil || !strings.HasSuffix(c.want, "| "+got) {
				t.Errorf("%d%%: rerunning after step %d leads to %q (error %v), want the final state of %q",
					c.percent, i, got, err, c.want)
			}
		}
		sn = stateAfterSteps(t, sn, steps)
		if got := strings.Join(append(states, sn.formatWaypointsOfTestService()), " | "); got != c.want {
			t.Errorf("at %d%%: states = %q, want %q", c.percent, got, c.want)
		}
	}
}

func TestRolloutIsFollowedByProgress(t *testing.T) {
	for _, c := range []struct {
		name           string
		step, minReady time.Duration
		flapping       bool
		want           string
	}{
		{name: "slow", step: 45 * time.Second, want: "<nil>"},
		{name: "long minReadySeconds", step: 3 * time.Minute, minReady: 3 * time.Minute, want: "<nil>"},
		{name: "stalled", step: 3 * time.Minute, want: "not ready after 2m0s"},
		{name: "flapping", step: 45 * time.Second, flapping: true, want: "not ready after 2m45s"},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			w := newTestWorkload(t, "a/new", "a/new", readyStatus)
			d := w.deployment
			d.Spec.Replicas = 4
			d.Spec.MinReadySeconds = int(c.minReady.Seconds())
			d.Status.Replicas = 4
			d.Status.Available = 4
			r := readinessCheck{timeout: DefaultTimeout}
			err := r.pollUntilMet(t.Context(), func(context.Context) (*waypointWorkload, error) {
				d.Status.Updated = int(time.Since(start) / c.step)
				if c.flapping {
					d.Status.Updated %= 2
				}
				return w, nil
			}, io.Discard)
			if !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("%s: got error %v, want %q", c.name, err, c.want)
			}
		})
	}
}

func TestScalingDoesNotSupersedeDeployment(t *testing.T) {
	old := newTestWorkload(t, "a/old").deployment
	for image, want := range map[string]bool{"a/old": false, "a/new": true} {
		d := newTestWorkload(t, image).deployment
		d.Metadata.Generation++
		if got := d.supersedes(old); got != want {
			t.Errorf("the next generation with image %s supersedes the old one = %v, want %v", image, got, want)
		}
	}
}
