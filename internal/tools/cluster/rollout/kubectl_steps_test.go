package rollout

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// outline returns a few words for each step, separated by "; ".
func outline(steps []KubectlStep) string {
	short := strings.NewReplacer(canaryWeightAnnotation, "weight", canaryNamespaceLabel, "namespace", canaryLabel, "canary",
		useWaypointLabel, "waypoint", "gowaypoint.io/", "", "gateway.gateway.networking.k8s.io/", "", "attached to waypoint shop/", "")
	var lines []string
	for i := range steps {
		s := &steps[i]
		line := s.Args[0]
		check := s.awaitedReadiness
		switch {
		case check != nil && check.anyPod:
			line = "any pod of " + check.waypoint.name
		case check != nil && check.requiredImage != nil:
			line = check.waypoint.name + " runs " + *check.requiredImage
		case check != nil:
			line = "all pods of " + check.waypoint.name
		case slices.Contains(s.Args, "--for=delete"):
			line = "deleted"
		case s.RepeatUntil != nil && s.RepeatUntil.MustNotContain:
			line = "while " + s.RepeatUntil.Substring
		case s.RepeatUntil != nil:
			line = "until " + s.RepeatUntil.Substring
		case line == "wait":
			line = s.Args[4] + " is programmed"
		case line == "label", line == "annotate":
			_, line, _ = strings.Cut(strings.Join(s.Args, " "), "--overwrite ")
		}
		lines = append(lines, short.Replace(line))
	}
	return strings.Join(lines, "; ")
}

// TestOrderOfSteps verifies what each plan waits for before and after it changes
// a label. Without a wait, requests could bypass the waypoint or fail.
func TestOrderOfSteps(t *testing.T) {
	const (
		ready    = "all pods of second; second is programmed; "
		prepare  = "weight=0; canary=second; sleep; "
		goBack   = "any pod of waypoint; "
		accepted = "until waypoint.; while Canary waypoint not attached"
		deletion = -1
	)
	noWaypoint := withWaypoint(shopNamespace, "null")
	usesSecond := withWaypoint(cartService, "second")
	moved := withAnnotations(cartService, "gowaypoint.io/moved: 'true'")
	type list = []edit
	for _, c := range []struct {
		name    string
		edits   list
		percent int
		want    string
	}{
		{"nothing to roll back", nil, 0, ""},
		{"start a canary", nil, 10, ready + prepare + "weight=10; " + accepted},
		{"grow it", list{halfCanary}, 60, ready + "weight=60; " + accepted},
		{"keep it", list{halfCanary}, 50, ready + "weight=50; " + accepted},
		{"shrink it", list{halfCanary}, 40, ready + goBack + "weight=40; " + accepted},
		{"stop it", list{halfCanary}, 0, goBack + "waypoint is programmed; weight=0; sleep; canary-; until waypoint.; weight-"},
		{"complete it", list{halfCanary}, 100, ready + "weight=100; sleep; moved=true; waypoint=second canary-; until second.; weight-"},
		{
			"replace a label", list{withWaypoint(cartService, "waypoint")}, 100,
			ready + prepare + "weight=100; sleep; waypoint-before=waypoint; waypoint=second canary-; until second.; weight-",
		},
		{
			"roll back a move", list{usesSecond, moved}, 0,
			goBack + "waypoint is programmed; weight=0; canary=waypoint; sleep; patch; sleep; canary-; until waypoint.; weight-; moved-",
		},
		{"repeat a move", list{usesSecond, moved}, 100, ready + "until second."},
		{
			"requested image", list{usesSecond, moved, withAnnotations(secondGateway, requestsOurs)}, 100,
			"second runs a/ours; second is programmed; until second.",
		},
		{"first waypoint", list{noWaypoint}, 100, ready + "waypoint=second; until second."},
		{"leave the first waypoint", list{noWaypoint, withWaypoint(cartService, "second")}, 0, "waypoint-; while second."},
		{
			"return to none", list{usesSecond, withAnnotations(cartService, "gowaypoint.io/waypoint-before: none")}, 0,
			"waypoint=none; while second.; waypoint-before-",
		},
		{
			"leftover namespace of a canary", list{withLabels(cartService, "istio.io/use-waypoint-canary-namespace: infra")}, 10,
			ready + "weight=0; canary=second namespace-; sleep; weight=10; " + accepted,
		},
		{"delete an unused waypoint", nil, deletion, "delete; deleted"},
		{"delete a canary", list{halfCanary}, deletion, goBack + "weight=0; sleep; canary-; weight-; while second.; delete; deleted"},
		{
			"delete the first waypoint", list{noWaypoint, usesSecond, moved}, deletion,
			"waypoint-; moved-; while second.; delete; deleted",
		},
		{
			"delete the namespace's waypoint", list{withWaypoint(shopNamespace, "second")}, deletion,
			"waypoint-; while second.; delete; deleted",
		},
		{
			"delete while another canary runs", list{usesSecond, withLabels(cartService, "istio.io/use-waypoint-canary: third"),
				withAnnotations(cartService, "gowaypoint.io/waypoint-before: waypoint")}, deletion,
			goBack + "waypoint is programmed; waypoint=waypoint; waypoint-before-; while second.; delete; deleted",
		},
	} {
		sn := twoWaypoints(t, nil, c.edits...)
		steps, _, err := DeleteSteps(sn, "second")
		if c.percent != deletion {
			steps, _, err = PlanCanaryTrafficShift(sn,
				DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second", TrafficPercent: c.percent})
		}
		testutil.NoError(t, err)
		if got := outline(steps); got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, got, c.want)
		}
	}
}

func TestNotesOfPlans(t *testing.T) {
	ours := []edit{withAnnotations(firstGateway, requestsOurs)}
	plugin := func(target string) string {
		return objectJSON("extensions.istio.io/v1alpha1", "WasmPlugin", "p", target)
	}
	for _, c := range []struct {
		name, object string
		edits        []edit
		trafficType  string // empty for the deletion of "waypoint"
		percent      int
		want         string
	}{
		{name: "leaving Envoy", trafficType: "all", percent: 100, want: "may respond with 503"},
		{name: "canary beside Envoy", trafficType: "service", percent: 10, want: "pod IPs bypasses"},
		{name: "leaving gowaypoint", edits: ours, trafficType: "service", percent: 100, want: "pod IPs bypasses"},
		{name: "only a pod without an owner leaves Envoy", trafficType: "workload", percent: 100},
		{name: "no traffic", trafficType: "all"},
		{name: "plain deletion"},
		{name: "plugin of the Gateway", object: plugin(onWaypoint), want: "WasmPlugin p targets only Gateway waypoint"},
		{name: "plugin of the Service", object: plugin(onCart), want: "WasmPlugin p will have no effect on Service cart"},
		{name: "plugin of another Gateway", object: plugin(strings.Replace(onWaypoint, `"waypoint"`, `"second"`, 1))},
		{name: "chart", edits: []edit{withSpec(firstGateway, "addresses: [{type: Hostname}]")}, want: "helm uninstall"},
		{name: "only labels", edits: []edit{{firstGateway, "metadata: {name: a}"}}, want: "labels still refer to it"},
		{name: "labeled pod without an owner", edits: []edit{withLabels(cartPod, "app: null, istio.io/use-waypoint: waypoint")}},
	} {
		sn := twoWaypoints(t, []string{c.object}, c.edits...)
		_, notes, err := DeleteSteps(sn, "waypoint")
		if c.trafficType != "" {
			_, notes, err = Apply(sn,
				DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: c.trafficType, TrafficPercent: c.percent})
		}
		testutil.NoError(t, err)
		expectLine(t, c.name, notes, c.want)
		if got := strings.Contains(fmt.Sprint(notes), "503"); got != (c.name == "leaving Envoy") {
			t.Errorf("%s: the notes %q mention 503 = %v", c.name, notes, got)
		}
	}
}

func TestShellCommand(t *testing.T) {
	sn, w := &Snapshot{PodWaitTimeout: time.Minute}, waypointRef{"shop", "w"}
	const rolledOut = "k rollout status -n shop deployment/w --timeout=1m0s"
	for _, c := range []struct {
		step KubectlStep
		want string
	}{
		{sleepStep(2 * time.Second), "sleep 2"},
		{KubectlStep{Args: []string{"apply"}, StdinManifest: "a: b\n"}, "k apply <<'EOF'\na: b\nEOF"},
		{sn.waitImageStep(w, nil), rolledOut},
		{sn.waitImageStep(w, new("")), "k wait -n shop --for=create deployment/w --timeout=1m0s\n" + rolledOut},
	} {
		if got := c.step.ShellCommand(kubectl.Command{"k"}); got != c.want {
			t.Errorf("ShellCommand = %q, want %q", got, c.want)
		}
	}
}

func TestRunWaitsForOutput(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		until ExpectedKubectlOutput
		args  string
		want  string
	}{
		{until: ExpectedKubectlOutput{Substring: "2"}, want: "<nil> after 2"},
		{until: ExpectedKubectlOutput{Substring: "1", MustNotContain: true}, want: "<nil> after 2"},
		{until: ExpectedKubectlOutput{Substring: "x", Timeout: 1, Awaited: "luck"}, want: "timed out after 1ns waiting for luck"},
		{until: ExpectedKubectlOutput{Substring: "x", MustNotContain: true}, args: "; echo broken >&2; exit 1", want: "broken after 1"},
	} {
		calls := filepath.Join(t.TempDir(), "calls")
		step := KubectlStep{Args: []string{"echo >>" + calls + "; wc -l <" + calls + c.args}, RepeatUntil: &c.until}
		err := RunKubectlSteps(t.Context(), kubectl.Command{"sh", "-c"}, []KubectlStep{step}, io.Discard, io.Discard)
		lines, _ := os.ReadFile(calls)
		if got := fmt.Sprint(err, " after ", len(lines)); !strings.Contains(got, c.want) {
			t.Errorf("%+v: got %q, want %q", c.until, got, c.want)
		}
	}
}

func TestRunWaitsForPods(t *testing.T) {
	t.Parallel()
	sn, w := &Snapshot{PodWaitTimeout: 1}, waypointRef{"shop", "waypoint"}
	next := KubectlStep{Args: []string{"get", "next"}}
	outputs := map[string]string{"next": "moved", "-n shop -l " + gatewayNameLabel + "=waypoint": `{"items":[` + waypointPodJSON + `]}`}
	k := kubectltest.Fake(t, outputs)
	for _, c := range []struct {
		step KubectlStep
		want string
	}{
		{sn.waitImageStep(w, nil), "is ready (ready pods: 1)\nmoved"},
		{sn.waitImageStep(w, new("a/new")), "No label was changed"},
		{sn.waitImageStep(waypointRef{"infra", "shared"}, nil), "No label was changed"},
		{sn.waitFallbackStep(waypointRef{"infra", "shared"}), "warning: cannot check the pods of waypoint infra/shared"},
	} {
		var out bytes.Buffer
		err := RunKubectlSteps(t.Context(), k, []KubectlStep{c.step, next}, &out, &out)
		if got := fmt.Sprint(&out, err); !strings.Contains(got, c.want) {
			t.Errorf("%v: got %q, want %q", c.step.Args, got, c.want)
		}
		if strings.Contains(out.String(), "moved") != (err == nil) {
			t.Errorf("%v: got error %v and output %q, want the next step to run only after a success", c.step.Args, err, &out)
		}
	}
}

func TestPauseEndsAtInterrupt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		start, pause := time.Now(), sleepStep(2*time.Second)
		err := RunKubectlSteps(ctx, nil, []KubectlStep{pause, pause, pause}, io.Discard, io.Discard)
		if took := time.Since(start); err == nil || took != 3*time.Second {
			t.Errorf("got error %v after %v, want an error after 3s", err, took)
		}
	})
}
