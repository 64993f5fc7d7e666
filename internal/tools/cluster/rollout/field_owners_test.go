package rollout

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestSwitchKeepsOwners(t *testing.T) {
	const fields = `"fieldsV1":{"f:metadata":{"f:annotations":{"f:sidecar.istio.io/proxyImage":{}}}}`
	const live = `{"metadata":{"managedFields":[{` + fields + `,"manager":"helm"},{` + fields + `,"manager":"kubectl-annotate"}]}}`
	const want = `{"metadata":{"managedFields":[{` + fields + `,"manager":"helm"},` +
		`{"fieldsV1":{"f:metadata":{"f:annotations":{}}},"manager":"kubectl-annotate"}]}}` + "\n"
	for patchStatus, warning := range map[string]bool{"0": false, "1": true} {
		calls := filepath.Join(t.TempDir(), "calls")
		k := kubectl.Command{"sh", "-c", `echo "$*" >>"$0"; case $1 in get) echo '` + live + `' ;; patch) exit ` + patchStatus + ` ;; esac`, calls}
		var log strings.Builder
		steps := annotatedWaypoint(t, "", "a/envoy").PlanSwitch("waypoint", "a/ours", true).Steps
		testutil.NoError(t, runKeepingOwners(t.Context(), k, steps[0], &log))
		if got := string(testutil.Must(os.ReadFile(calls))); !strings.HasSuffix(got, want) {
			t.Errorf("kubectl calls:\n%swant the last to end with %s", got, want)
		}
		if got := strings.Contains(log.String(), "kubectl now owns"); got != warning {
			t.Errorf("with exit code %s of the patch: log = %q, want a warning = %v", patchStatus, log.String(), warning)
		}
	}
}

func TestPrintedCommandsKeepOwners(t *testing.T) {
	const owners = `[{"manager":"MANAGER","operation":"Apply","fieldsV1":{"f:spec":{}}}]`
	const object = "gateway.gateway.networking.k8s.io waypoint -n shop "
	for manager, kept := range map[string]bool{"helm": true, "kubectl": true, "istioctl": false, "kustomize-controller": false} {
		owners := strings.Replace(owners, "MANAGER", manager, 1)
		sn := twoWaypoints(t, nil, edit{firstGateway, "metadata: {managedFields: " + owners + "}"}, withImage("a/envoy"))
		plan := sn.PlanSwitch("waypoint", "a/ours", true)
		k := kubectl.Command{"sh", "-c", `if [ $1 = get ]; then echo '` + owners + `'; else echo "$*"; fi`, "kubectl"}
		g := sn.findGateway("waypoint").podSettings()
		for _, command := range []string{
			plan.Steps[0].ShellCommand(k), plan.undo[0].ShellCommand(k),
			g.AnnotateCommand(k, proxyImageAnnotation, "a/ours"), g.PinCommand(k, "1.27.9"),
		} {
			out := string(testutil.Must(exec.Command("sh", "-c", command).Output()))
			edit, rest, _ := strings.Cut(out, "\n")
			want := ""
			if kept {
				want = "patch " + object + `--type merge -p {"metadata":{"managedFields":` + owners + "}}\n"
			}
			if !strings.HasPrefix(edit, "annotate "+object) || rest != want {
				t.Errorf("%s\nran:\n%swant annotate, and then %q", command, out, want)
			}
		}
	}
}
