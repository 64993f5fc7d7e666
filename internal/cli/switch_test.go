//go:build unix

package cli

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/rollout"
)

func TestSwitchAll(t *testing.T) {
	obstacle := usageError{errors.New("obstacle")}
	for _, c := range []struct {
		name   string
		errs   map[string]error // by call
		dryRun bool
		calls  string
		line   string
		code   int
	}{
		{name: "success", calls: "check a, check b, check c, change a, change b, change c"},
		{name: "dry run", dryRun: true, calls: "check a, check b, check c", line: "shop/c: can switch"},
		{name: "obstacle", errs: map[string]error{"check b": obstacle}, calls: "check a, check b, check c", line: "shop/c: can switch", code: 2},
		{
			name:  "not managed",
			errs:  map[string]error{"check b": usageError{rollout.ErrNotManaged}},
			calls: "check a, check b, check c, change a, change c",
			line:  "shop/b: skipped",
		},
		{
			name:  "failure",
			errs:  map[string]error{"change a": errors.New("restored\nhint")},
			calls: "check a, check b, check c, change a",
			line:  "shop/a: failed: restored\n",
			code:  255,
		},
		{
			name:  "new obstacle after a change",
			errs:  map[string]error{"change b": obstacle},
			calls: "check a, check b, check c, change a, change b",
			line:  "shop/c: can switch, not changed",
			code:  255,
		},
	} {
		var calls []string
		record := func(verb string) func(*switchResult) error {
			return func(r *switchResult) error {
				calls = append(calls, verb+" "+r.Gateway)
				return c.errs[verb+" "+r.Gateway]
			}
		}
		var results []*switchResult
		for _, name := range []string{"a", "b", "c"} {
			results = append(results, &switchResult{Namespace: "shop", Gateway: name})
		}
		var out strings.Builder
		err := switchAll(results, c.dryRun, &out, record("check"), record("change"))
		if got := strings.Join(calls, ", "); got != c.calls {
			t.Errorf("%s: calls = %q, want %q", c.name, got, c.calls)
		}
		if strings.Count(out.String(), "# shop/") != len(results) || !strings.Contains(out.String(), c.line) {
			t.Errorf("%s: output = %q, want a line for each waypoint, and %q", c.name, out.String(), c.line)
		}
		code := 0
		if _, usage := errors.AsType[usageError](err); usage {
			code = 2
		} else if err != nil {
			code = 255
		}
		if code != c.code {
			t.Errorf("%s: error %v has the exit code %d, want %d", c.name, err, code, c.code)
		}
	}
}

func TestAllNamespacesReportsUnreadableWaypoints(t *testing.T) {
	gateway := func(namespace string) string {
		return fmt.Sprintf(`{"metadata":{"name":"w","namespace":%q},"spec":{"gatewayClassName":"istio-waypoint"}}`, namespace)
	}
	k := kubectltest.Fake(t, map[string]string{
		"gateways.gateway.networking.k8s.io --all-namespaces": `{"items":[` + gateway("a") + "," + gateway("b") + `]}`,
	})
	for _, c := range []struct {
		args, want string
		code       int
	}{
		{"switch -A --image a/b", "# b/w: not checked: missing permission", 255},
		{"status -A", "Waypoint a/w has failed checks.\nWaypoint b/w has failed checks.\n", 1},
		{"status -A -o json", `"waypoints": [`, 1},
		{"status -A w", "cannot be combined", 2},
	} {
		out, code := runCommand(t, append(strings.Fields(c.args), "--kubectl", strings.Join(k, ","))...)
		if code != c.code || !strings.Contains(out, c.want) {
			t.Errorf("%s: exit code %d and output %q, want %d and %q", c.args, code, out, c.code, c.want)
		}
	}
}

// TestSwitchRepeatsNoCommand runs a switch up to its edit, which the cluster denies.
func TestSwitchRepeatsNoCommand(t *testing.T) {
	const pod = `{"kind":"Pod","apiVersion":"v1","metadata":{"name":"w-0","namespace":"shop",
	"labels":{"gateway.networking.k8s.io/gateway-name":"waypoint"}},"spec":{"containers":[{"name":"istio-proxy","image":"a/old"}]},
	"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True"}]}}`
	const gateway = `{"kind":"Gateway","apiVersion":"gateway.networking.k8s.io/v1","metadata":{"name":"waypoint","namespace":"shop",
	"annotations":{"sidecar.istio.io/proxyImage":"a/old"}},"spec":{"gatewayClassName":"istio-waypoint"}}`
	log := filepath.Join(t.TempDir(), "calls")
	k := kubectltest.Script(t, `echo "$*" >>`+log+`
case "$*" in
"get -o json pods,services,"*) echo '{"items":[`+pod+","+gateway+`]}' ;;
get*" gateways.gateway.networking.k8s.io --namespace=shop") echo '{"items":[`+gateway+`]}' ;;
get*"pods -n shop -l "*) echo '{"items":[`+pod+`]}' ;;
get*) echo '{"items":[]}' ;;
exec*" config_dump"*) echo '{"configs":[]}' ;;
exec*) echo '{"version":"0/0.1.0/Clean/RELEASE/go1.27"}' ;;
*) echo 'Error from server (Forbidden): cannot patch resource "gateways"' >&2; exit 1 ;;
esac`)

	root := newRootCommand()
	root.SetOut(io.Discard)
	root.SetErr(io.Discard)
	root.SetArgs(strings.Fields("switch -n shop --image a/new --verify 0 --force --kubectl " + strings.Join(k, ",")))
	err := root.ExecuteContext(t.Context())

	calls := strings.Split(strings.TrimSpace(testutil.ReadFile(t, log)), "\n")
	if last := calls[len(calls)-1]; !strings.HasPrefix(last, "annotate ") {
		t.Fatalf("the command stopped at %q with the error %v, want it to reach its edit", last, err)
	}
	for i, call := range calls {
		if slices.Contains(calls[:i], call) {
			t.Errorf("kubectl ran again with %q", call)
		}
	}
}
