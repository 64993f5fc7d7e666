package rollout

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestSyncThatWouldDropPolicyIsUnsafe(t *testing.T) {
	owner := func(manager, operation, field string) string {
		return `"managedFields":[{"manager":"` + manager + `","operation":"` + operation + `","fieldsV1":{"f:` + field + `":{}}}]`
	}
	const unsafe = "whose next sync would stop it from applying at waypoint shop/second"
	for metadata, want := range map[string]string{
		owner("helm", "Update", "spec"):                      unsafe,
		owner("argocd-controller", "Update", "spec"):         unsafe,
		owner("deployer", "Apply", "spec"):                   unsafe,
		owner("kubectl", "Apply", "spec"):                    unsafe,
		`"labels":{"kustomize.toolkit.fluxcd.io/name":"a"}`:  unsafe,
		owner("kubectl-client-side-apply", "Update", "spec"): "",
		owner("istioctl", "Apply", "spec"):                   "",
		owner("pilot-discovery", "Apply", "status"):          "",
		`"labels":{"app.kubernetes.io/instance":"a"}`:        "",
	} {
		for _, targets := range [][]string{{"waypoint"}, {"waypoint", "second"}} {
			policy := strings.Replace(gatewayPolicy("a", onlyGET, targets...), `"shop"`, `"shop",`+metadata, 1)
			sn := twoWaypoints(t, []string{policy})
			steps, _, err := PlanCanaryTrafficShift(sn,
				DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second", TrafficPercent: 100})
			testutil.NoError(t, err)
			if len(targets) == 2 { // the change has been committed
				want = ""
			}
			expectLine(t, metadata, sn.Effects(kubectl.DefaultCommand, "second", steps).Unsafe, want)
		}
	}
}

func TestSyncThatWouldBypassWaypointIsUnsafe(t *testing.T) {
	for _, c := range []struct {
		label   string
		targets []string
		owner   string // of the label
		unsafe  bool
	}{
		{"none", []string{"second"}, "helm", true},
		{"none", []string{"second"}, "kubectl-label", false},
		{"waypoint", []string{"second"}, "helm", true},
		{"waypoint", []string{"second", "waypoint"}, "helm", false},
	} {
		sn := twoWaypoints(t, []string{gatewayPolicy("a", onlyGET, c.targets...)},
			withWaypoint(cartService, c.label), withLabels(cartService, "app.kubernetes.io/managed-by: Helm"),
			edit{cartService, "metadata: {managedFields: [{manager: " + c.owner + ", fieldsV1: {'f:metadata': {'f:labels': {'f:istio.io/use-waypoint': {}}}}}]}"})
		steps, _, err := PlanCanaryTrafficShift(sn,
			DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second", TrafficPercent: 100})
		testutil.NoError(t, err)
		want := ""
		if c.unsafe {
			want = "use-waypoint=" + c.label + " again"
		}
		expectLine(t, fmt.Sprint(c), sn.Effects(kubectl.DefaultCommand, "second", steps).Unsafe, want)
	}
}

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
	for manager, kept := range map[string]bool{"helm": true, "kubectl": true, "istioctl": false} {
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
