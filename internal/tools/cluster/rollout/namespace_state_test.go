package rollout

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
)

// restrictedKubectl is a script that responds to "get -o json KINDS". Its cluster
// has no TrafficExtension CRD and forbids reading Telemetries. A call fails if
// any of its kinds does.
const restrictedKubectl = `[ "$4" != --show-managed-fields ] || shift
case "$4" in
*trafficextensions*) echo "error: the server doesn't have a resource type \"trafficextensions\"" >&2; exit 1 ;;
*telemetries*) echo 'Error from server (Forbidden): telemetries.telemetry.istio.io is forbidden' >&2; exit 1 ;;
namespace) echo '{"kind":"Namespace","metadata":{"name":"shop","labels":{"istio.io/use-waypoint":"old"}}}' ;;
pods) echo '{"items":[{"kind":"Pod","metadata":{"name":"a"}}]}' ;;
gateways.gateway.networking.k8s.io) echo '{"items":[{"kind":"Gateway","metadata":{"name":"old"}}]}' ;;
envoyfilters.networking.istio.io) echo '{"items":[{"kind":"EnvoyFilter","metadata":{"name":"lua"}}]}' ;;
networkpolicies.networking.k8s.io) echo '{"items":[{"kind":"NetworkPolicy","metadata":{"name":"web"}}]}' ;;
*) echo '{"items":[]}' ;;
esac`

// recordingKubectl returns a kubectl that appends its arguments to the file log,
// and fails if one of them is failOn. It prints a line first, because output must
// not hide a later failure.
func recordingKubectl(t *testing.T, log, failOn string) kubectl.Command {
	const script = `log=$1 fail_on=$2
shift 2
printf '%s\n' "$*" >>"$log"
echo "$1 done"
for arg; do [ "$arg" != "$fail_on" ] || exit 1; done`
	return append(kubectltest.Script(t, script), log, failOn)
}

func TestReadNamespace(t *testing.T) {
	k := kubectltest.Script(t, restrictedKubectl)
	sn, err := ReadNamespace(t.Context(), k, installation.Options{Namespace: "shop"})
	if err != nil {
		t.Fatal(err)
	}
	if got, want := sn.namespaceWaypoint(), (waypointRef{"shop", "old"}); got != want {
		t.Errorf("namespaceWaypoint() = %v, want %v", got, want)
	}
	if len(sn.extensionResources) != 1 {
		t.Errorf("number of extension resources = %d, want 1", len(sn.extensionResources))
	}
	if len(sn.networkPolicies) != 1 {
		t.Errorf("number of NetworkPolicies = %d, want 1", len(sn.networkPolicies))
	}
	if len(sn.Pods) != 1 {
		t.Errorf("number of pods = %d, want 1", len(sn.Pods))
	}
	if sn.findGateway("old") == nil {
		t.Error(`findGateway("old") = nil, want the Gateway`)
	}
	const want = "telemetries.telemetry.istio.io is forbidden"
	if len(sn.unread) != 1 || !strings.Contains(joinUnread(sn.unread).Error(), want) {
		t.Errorf("got read errors %v, want only %q", sn.unread, want)
	}
}

// TestRunStopsAtFirstFailedStep verifies that no step runs after a failed one,
// whichever step fails.
func TestRunStopsAtFirstFailedStep(t *testing.T) {
	sn := shopNamespaceState(t, "waypoint")
	steps, _, err := Apply(sn, DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", TrafficPercent: 10, Image: "a/b"})
	if err != nil || len(steps) < 5 {
		t.Fatalf("Apply() = %d steps, %v, want at least 5", len(steps), err)
	}
	for i := range steps {
		fails := fmt.Sprintf("step-%d", i)
		marked := slices.Clone(steps)
		for j := range marked {
			marked[j].Args = append([]string{marked[j].Args[0], fmt.Sprintf("step-%d", j)}, marked[j].Args[1:]...)
			// The fake kubectl records every step as a call.
			marked[j].awaitedReadiness = nil
			marked[j].pauseDuration = 0
			if marked[j].RepeatUntil != nil {
				marked[j].RepeatUntil = &ExpectedKubectlOutput{Substring: "done"}
			}
		}
		log := t.TempDir() + "/calls"
		err := RunKubectlSteps(t.Context(), recordingKubectl(t, log, fails), marked, io.Discard, io.Discard)
		calls, readErr := os.ReadFile(log)
		if err == nil {
			t.Errorf("with step %d failing: RunKubectlSteps() succeeded, want an error", i)
		}
		if readErr != nil {
			t.Errorf("with step %d failing: %v", i, readErr)
			continue
		}
		if n := strings.Count(string(calls), "\n"); n != i+1 {
			t.Errorf("with step %d failing: kubectl ran %d times, want %d:\n%s", i, n, i+1, calls)
		}
	}
}
