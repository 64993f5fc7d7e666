package rollout

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
)

// answers is what the cluster of TestFind says about a kind. Its Istio has no TrafficExtension, and Telemetries are not for everybody.
var fakeKubectlOutput = map[string]string{
	"namespace":                             `{"kind":"Namespace","metadata":{"name":"shop","labels":{"istio.io/use-waypoint":"old"}}}`,
	requiredKinds:                           `{"items":[{"kind":"Pod","metadata":{"name":"a"}},{"kind":"Gateway","metadata":{"name":"old"}}]}`,
	"envoyfilters.networking.istio.io":      `{"items":[{"kind":"EnvoyFilter","metadata":{"name":"lua"}}]}`,
	"trafficextensions.extensions.istio.io": `error: the server doesn't have a resource type "trafficextensions"`,
	"telemetries.telemetry.istio.io":        `Error from server (Forbidden): telemetries.telemetry.istio.io is forbidden`,
	networkPolicyKind:                       `{"items":[{"kind":"NetworkPolicy","metadata":{"name":"web"}}]}`,
}

// TestMain makes this program a kubectl, when a test calls it as one. "said FILE FAILS …" notes the call in a file, and fails if the call has a word.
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
			output, ok = failure, true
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
	f, err := os.OpenFile(file, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600) //nolint:gosec // the test's own
	if err != nil {
		return 3
	}
	_, err = fmt.Fprintln(f, strings.Join(args, " "))
	fmt.Println(args[0], "done") // what kubectl has said so far is no reason to go on
	if err != nil || f.Close() != nil || slices.Contains(args, fails) {
		return 1
	}
	return 0
}

func TestReadNamespace(t *testing.T) {
	f, err := ReadNamespace(t.Context(), kubectl.Command{os.Args[0]}, "shop")
	if err != nil {
		t.Fatal(err)
	}
	if f.namespaceWaypoint() != (waypointRef{"shop", "old"}) || len(f.extensions) != 1 || len(f.networkPolicies) != 1 ||
		len(f.Pods) != 1 || f.findGateway("old") == nil {
		t.Errorf("%+v", f)
	}
	if len(f.extensionErrors) != 1 ||
		!strings.Contains(f.extensionErrors[0], "telemetries.telemetry.istio.io is forbidden") {
		t.Errorf("%q", f.extensionErrors)
	}
}

// Whichever step fails, none after it is done.
func TestRunStopsAtFirstFailedStep(t *testing.T) {
	f := shopState(t, "waypoint")
	steps, _, err := Apply(f, Options{Account: "cart", For: "service", Percent: 10, Image: "a/b"})
	if err != nil || len(steps) < 5 {
		t.Fatalf("%d steps: %v", len(steps), err)
	}
	for i := range steps {
		fails := fmt.Sprintf("step-%d", i)
		marked := slices.Clone(steps)
		for j := range marked {
			marked[j].Args = append([]string{marked[j].Args[0], fmt.Sprintf("step-%d", j)}, marked[j].Args[1:]...)
			marked[j].readiness, marked[j].delay = nil, 0 // The fake kubectl records every step as a call.
			if marked[j].Until != nil {
				marked[j].Until = &OutputCondition{Substring: "done"}
			}
		}
		log := t.TempDir() + "/calls"
		err := Run(t.Context(), kubectl.Command{os.Args[0], "said", log, fails}, marked, io.Discard, io.Discard)
		calls, readErr := os.ReadFile(log) //nolint:gosec // the test's own
		if err == nil || readErr != nil || strings.Count(string(calls), "\n") != i+1 {
			t.Errorf("step %d fails: %v, %v, and these were done:\n%s", i, err, readErr, calls)
		}
	}
}
