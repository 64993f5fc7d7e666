package rollout

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/cli/installation"
	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
)

// fakeKubectlOutput is the output of the fake kubectl for each resource kind.
// The fake cluster has no TrafficExtension CRD and forbids reading Telemetries.
var fakeKubectlOutput = map[string]string{
	"namespace":                             `{"kind":"Namespace","metadata":{"name":"shop","labels":{"istio.io/use-waypoint":"old"}}}`,
	podKind:                                 `{"items":[{"kind":"Pod","metadata":{"name":"a"}}]}`,
	gatewayKind:                             `{"items":[{"kind":"Gateway","metadata":{"name":"old"}}]}`,
	"envoyfilters.networking.istio.io":      `{"items":[{"kind":"EnvoyFilter","metadata":{"name":"lua"}}]}`,
	"trafficextensions.extensions.istio.io": `error: the server doesn't have a resource type "trafficextensions"`,
	"telemetries.telemetry.istio.io":        `Error from server (Forbidden): telemetries.telemetry.istio.io is forbidden`,
	"networkpolicies.networking.k8s.io":     `{"items":[{"kind":"NetworkPolicy","metadata":{"name":"web"}}]}`,
}

// TestMain runs the tests, unless a test has started this binary as a fake
// kubectl.
//
// If the first argument is "get", the fake prints canned objects. If the
// arguments are "said FILE WORD ARGS...", the fake appends ARGS to FILE, and
// fails if ARGS contains WORD.
func TestMain(m *testing.M) {
	switch {
	case len(os.Args) > 4 && os.Args[1] == "said":
		os.Exit(recordCall(os.Args[2], os.Args[3], os.Args[4:]))
	case len(os.Args) < 5 || os.Args[1] != "get": // get -o json KIND
		os.Exit(m.Run())
	}
	output, ok := fakeKubectlOutput[os.Args[4]]
	for kind := range strings.SplitSeq(os.Args[4], ",") { // A call fails if any of its kinds does.
		if failure := fakeKubectlOutput[kind]; failure != "" && !strings.HasPrefix(failure, "{") {
			output = failure
			ok = true
		}
	}
	switch {
	case !ok:
		fmt.Println(`{"items":[]}`)
	case strings.HasPrefix(output, "{"):
		fmt.Println(output)
	default:
		fmt.Fprintln(os.Stderr, output)
		os.Exit(1)
	}
	os.Exit(0)
}

func recordCall(file, fails string, args []string) int {
	// A path that the test chose.
	f, err := os.OpenFile(file, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return 3
	}
	_, err = fmt.Fprintln(f, strings.Join(args, " "))
	fmt.Println(args[0], "done") // output must not hide a later failure
	if err != nil || f.Close() != nil || slices.Contains(args, fails) {
		return 1
	}
	return 0
}

func TestReadNamespace(t *testing.T) {
	sn, err := ReadNamespace(t.Context(), kubectl.Command{os.Args[0]}, installation.Options{Namespace: "shop"})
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
		err := RunKubectlSteps(t.Context(), kubectl.Command{os.Args[0], "said", log, fails}, marked, io.Discard, io.Discard)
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
