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

// labelStepWithOwner returns a step that labels a Service with the given marks of a tool.
func labelStepWithOwner(t *testing.T, owner string, marks ...edit) KubectlStep {
	owners := edit{cartService, "metadata: {managedFields: [{" + owner + ", fieldsV1: {'f:spec': {}}}]}"}
	return labelStep(&twoWaypoints(t, nil, append(marks, owners)...).Services[0], jsonObject{"a": "b"})
}

var helmRelease = withAnnotations(cartService, "meta.helm.sh/release-name: shop")

func TestToolsThatKeepTheirOwners(t *testing.T) {
	argo := withLabels(cartService, "argocd.argoproj.io/instance: a, app.kubernetes.io/managed-by: Helm")
	for _, c := range []struct {
		name, owner string
		marks       []edit
		want        bool
	}{
		{"Helm 3", "manager: helm, operation: Update", []edit{helmRelease}, true},
		{"Helm 4", "manager: helm, operation: Apply", []edit{helmRelease}, true},
		{"Flux's HelmRelease", "manager: helm-controller, operation: Update", []edit{helmRelease, withLabels(cartService, "helm.toolkit.fluxcd.io/name: a")}, true},
		{"Flux's Kustomization", "manager: kustomize-controller, operation: Apply", []edit{helmRelease, withLabels(cartService, "kustomize.toolkit.fluxcd.io/name: a")}, false},
		{"Argo CD", "manager: argocd-controller, operation: Update", []edit{argo}, false},
		{"Argo CD with server-side apply", "manager: argocd-controller, operation: Apply", []edit{argo}, true},
		{"server-side apply", "manager: kubectl, operation: Apply", nil, true},
		{"client-side apply", "manager: kubectl-client-side-apply, operation: Update", nil, false},
	} {
		step := labelStepWithOwner(t, c.owner, c.marks...)
		if got := step.unownedEdit() != nil; got != c.want {
			t.Errorf("%s: the edit keeps the owners = %v, want %v", c.name, got, c.want)
		}
	}
}

func TestUnownedEdit(t *testing.T) {
	const (
		label   = "label service cart -n shop --overwrite a=b --field-manager kubectl-waypoint\n"
		restore = "patch service cart -n shop --type json -p [the owners]\n"
	)
	step := labelStepWithOwner(t, "manager: tool, operation: Apply", helmRelease)
	for _, c := range []struct {
		failing, calls string // calls follow the read
		warns, fails   bool
	}{
		{failing: "nothing", calls: label + restore},
		{failing: "get", calls: label, warns: true},
		{failing: "label", calls: label, fails: true},
		{failing: "patch", calls: label + restore, warns: true},
	} {
		file := filepath.Join(t.TempDir(), "calls")
		k := kubectl.Command{"sh", "-c", `echo "$*" >>"$0"; printf '[the owners]'; [ $1 != ` + c.failing + ` ]`, file}
		var out, log strings.Builder
		if err := RunKubectlSteps(t.Context(), k, []KubectlStep{step}, &out, &log); (err != nil) != c.fails {
			t.Errorf("if %s fails: got error %v, want one = %v", c.failing, err, c.fails)
		}
		calls := string(testutil.Must(os.ReadFile(file)))
		if read, rest, _ := strings.Cut(calls, "\n"); !strings.Contains(read, `@.manager=="tool"`) || rest != c.calls {
			t.Errorf("if %s fails: kubectl calls:\n%swant a read of the owners, and then:\n%s", c.failing, calls, c.calls)
		}
		if got := strings.Contains(log.String(), "kubectl now owns"); got != c.warns {
			t.Errorf("if %s fails: log = %q, want a warning = %v", c.failing, log.String(), c.warns)
		}
		if c.failing != "nothing" {
			continue
		}
		testutil.NoError(t, os.Remove(file))
		testutil.NoError(t, exec.Command("sh", "-c", step.ShellCommand(k)).Run())
		if printed := string(testutil.Must(os.ReadFile(file))); printed != calls {
			t.Errorf("the printed command calls:\n%swant the same as with --yes:\n%s", printed, calls)
		}
	}
}
