package cli

import (
	"bytes"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/rollout"
)

// applyWithYAML runs apply in a cluster that answers only reads. Its Gateway is deployed,
// but has no pod.
func applyWithYAML(t *testing.T, flags string) (stdout, stderr string, err error) {
	const objects = `{"items":[
{"kind":"Pod","apiVersion":"v1","metadata":{"name":"cart-0","namespace":"shop","labels":{"app":"cart"}},"spec":{"serviceAccountName":"cart"}},
{"kind":"Service","apiVersion":"v1","metadata":{"name":"cart","namespace":"shop"},"spec":{"selector":{"app":"cart"},"ports":[{"name":"http","port":80}]}},
{"kind":"Gateway","apiVersion":"gateway.networking.k8s.io/v1","metadata":{"name":"cart-waypoint","namespace":"shop",
	"labels":{"istio.io/waypoint-for":"service","kustomize.toolkit.fluxcd.io/name":"shop"},
	"annotations":{"gowaypoint.io/service-accounts":"cart","sidecar.istio.io/proxyImage":"a/old"}},
	"spec":{"gatewayClassName":"istio-waypoint","listeners":[{"name":"mesh","port":15008,"protocol":"HBONE"}]}}]}`
	k := kubectltest.Script(t, `case "$*" in
"get -o json pods,services,"*) echo '`+objects+`' ;;
get*" namespace shop") echo '{"kind":"Namespace","apiVersion":"v1","metadata":{"name":"shop"}}' ;;
get*) echo '{"items":[]}' ;;
*) exit 1 ;;
esac`)

	var out, log bytes.Buffer
	root := newRootCommand()
	root.SetOut(&out)
	root.SetErr(&log)
	root.SetArgs(strings.Fields("apply -n shop -o yaml --timeout 1ms --kubectl " + strings.Join(k, ",") + " " + flags))
	err = root.ExecuteContext(t.Context())
	return out.String(), log.String(), err
}

func TestYAMLOutputAlwaysHasGateway(t *testing.T) {
	for _, c := range []struct{ flags, image, wantErr string }{
		{"--service-account cart --image a/new", "a/new", ""},
		{"--service-account cart", "a/old", "is not ready"},
		{"--service-account crat --name cart-waypoint --image a/new", "a/old", "no pod in namespace shop"},
		{"--service-account cart --image a/new --yes", "a/old", "--yes cannot be combined"},
	} {
		stdout, stderr, err := applyWithYAML(t, c.flags)
		if (err != nil) != (c.wantErr != "") || (err != nil && !strings.Contains(err.Error(), c.wantErr)) {
			t.Errorf("%s: got error %v, want %q\n%s", c.flags, err, c.wantErr, stderr)
		}
		if !strings.HasPrefix(stdout, "apiVersion: gateway.") || !strings.Contains(stdout, "proxyImage: "+c.image+"\n") {
			t.Errorf("%s printed:\n%s\nwant a Gateway with the image %s", c.flags, stdout, c.image)
		}
		if strings.Contains(stderr, "istio.io/use-waypoint: cart-waypoint") {
			t.Errorf("%s advises the label of a waypoint that is not ready:\n%s", c.flags, stderr)
		}
	}
}

func TestYAMLOutputExplainsMissingGateway(t *testing.T) {
	for _, c := range []struct {
		flags   string
		isEmpty bool
	}{
		{"--service-account crat", true},
		{"--service-account cart --canary 150%", true},
		{"--service-account cart --timeout 0s", true},
		{"--service-account cart --yes", false},
	} {
		stdout, _, err := applyWithYAML(t, c.flags)
		if err == nil || (stdout == "") != c.isEmpty || strings.Contains(err.Error(), "restore that file") != c.isEmpty {
			t.Errorf("%s: got error %v and the output %q, want empty output and advice = %v", c.flags, err, stdout, c.isEmpty)
		}
	}
}

func TestYAMLOutputStartsWithWholePlan(t *testing.T) {
	_, stderr, err := applyWithYAML(t, "--service-account cart --image a/new")
	const want = "# plan: update Gateway shop/cart-waypoint\n" +
		"# plan: move Service cart from no waypoint to waypoint shop/cart-waypoint\n"
	if err != nil || !strings.HasPrefix(stderr, want) {
		t.Errorf("got error %v and:\n%s\nwant this first:\n%s", err, stderr, want)
	}
}

// TestYAMLOutputAsksForGateway covers the Gateways that match the cluster's. After --yes,
// they differ from the repository's.
func TestYAMLOutputAsksForGateway(t *testing.T) {
	const gateway, commit = "kind: Gateway", "# Commit the Gateway on standard output"
	for _, c := range []struct {
		name   string
		commit rollout.Commit
		want   string // empty if the output must not mention the Gateway
	}{
		{"with further commits", rollout.Commit{Left: 2, Gateway: gateway}, commit},
		{"in the last commit", rollout.Commit{Left: 1, Gateway: gateway}, commit},
		{"without a commit", rollout.Commit{Gateway: gateway}, commit},
		{"to be deleted", rollout.Commit{Left: 1, Gateway: gateway, RemovesGateway: true}, "# Remove the Gateway's manifest"},
		{"deleted", rollout.Commit{}, "# If you have deleted the Gateway with --yes"},
		{"from the chart", rollout.Commit{Left: 1, Gateway: gateway, IsFromChart: true}, ""},
	} {
		var log strings.Builder
		printCommit(&log, &c.commit, nil)
		got := log.String()
		if !strings.Contains(got, c.want) || strings.Contains(got, commit) != (c.want == commit) {
			t.Errorf("%s: got:\n%swant %q", c.name, got, c.want)
		}
	}
}
