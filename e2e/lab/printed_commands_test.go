//go:build lab

package lab

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// hintedCommand returns the kubectl command that starts with verb in the output of
// a command. It ends with its line, or at a closing quote.
func hintedCommand(t *testing.T, out, verb string) string {
	t.Helper()
	m := regexp.MustCompile(`"(kubectl ` + verb + `\b[^"]*)"|((?:owners=\$\(.*?)?kubectl ` + verb + `\b.*)`).FindStringSubmatch(out)
	if m == nil {
		t.Fatalf("the output has no kubectl %s command:\n%s", verb, out)
	}
	return m[1] + m[2]
}

// brokenPodsYAML has a waypoint pod for each hint about a pod that is not ready.
const brokenPodsYAML = `
apiVersion: v1
kind: Pod
metadata: {name: crashing, namespace: hints, labels: {gateway.networking.k8s.io/gateway-name: waypoint}}
spec: {containers: [{name: istio-proxy, image: IMAGE, args: [crash]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: unready, namespace: hints, labels: {gateway.networking.k8s.io/gateway-name: waypoint}}
spec: {containers: [{name: istio-proxy, image: IMAGE, readinessProbe: {httpGet: {path: /, port: 1}}}]}
---
apiVersion: v1
kind: Pod
metadata: {name: pending, namespace: hints, labels: {gateway.networking.k8s.io/gateway-name: waypoint}}
spec: {nodeName: gone, containers: [{name: istio-proxy, image: IMAGE}]}
`

// sidecarsYAML is an input for which "waypoint authz migrate" prints each of its
// steps.
const sidecarsYAML = `
{apiVersion: v1, kind: Namespace, metadata: {name: sidecars, labels: {istio-injection: enabled}}}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: sidecars}
spec: {selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 5000}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cart, namespace: sidecars}
spec:
  replicas: 0
  selector: {matchLabels: {app: cart}}
  template:
    metadata: {labels: {app: cart}}
    spec: {containers: [{name: main, image: a/b}]}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report, namespace: sidecars}
spec:
  schedule: "@yearly"
  jobTemplate:
    spec:
      template:
        metadata: {labels: {sidecar.istio.io/inject: "false"}}
        spec: {restartPolicy: Never, containers: [{name: main, image: a/b}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read, namespace: sidecars}
spec:
  selector: {matchLabels: {app: cart}}
  rules: [{to: [{operation: {methods: [GET]}}]}]
`

// A printedCommandsTest runs printed commands in the namespace hints.
type printedCommandsTest struct{ waypointCLIRunner }

// testPrintedCommands runs the kubectl commands that the CLI prints, and checks
// their effects. testSwitchCommand, testSwitchFromEnvoy and testStates run those
// of switch, preflight and the fixes.
func (mt *meshTest) testPrintedCommands(ctx context.Context, t *testing.T) {
	mt.applyManifests(ctx, t, strings.NewReplacer("IMAGE", HelloV1Image, "orders", "hints", "swap", "hints").Replace(
		ordersNamespaceYAML+fmt.Sprintf(switchGatewayYAML, "")))
	mt.disown(ctx, t, "hints", "no-post")
	t.Cleanup(func() { _, _ = mt.RunShellCommand(ctx, "kubectl delete namespace hints --wait=false") })
	p := &printedCommandsTest{waypointCLIRunner{meshTest: mt}}
	if !t.Run("hints of status", func(t *testing.T) { p.testHints(ctx, t) }) {
		return
	}
	p.expectWaypoint(ctx, t, "waypoint")
	t.Run("examples in the help", func(t *testing.T) { p.testHelpExamples(ctx, t) })
	t.Run("plans", func(t *testing.T) { p.testPlans(ctx, t) })
	t.Run("authz migrate", func(t *testing.T) { p.testMigration(ctx, t) })
}

// expectWaypoint checks that the Service uses the named waypoint, which enforces
// the policies.
func (p *printedCommandsTest) expectWaypoint(ctx context.Context, t *testing.T, name string) {
	t.Helper()
	p.run(ctx, t, "waypoint status -n hints --wait 1m "+name, "0", "Service hints uses the waypoint")
	// A plan for pod addresses replaces the client's pod too.
	clients, err := p.WaitForReadyPods(ctx, "hints", "app=client", 1, time.Minute)
	testutil.NoError(t, err)
	dialer, err := p.MeshRoutedClient(ctx, "hints", clients[0].Name)
	testutil.NoError(t, err)
	defer dialer.Close()
	vip, err := p.VIP(ctx, "hints", "hints", 80)
	testutil.NoError(t, err)
	client := dialer.HTTPClient(vip, false)
	client.Transport = hostOverride{client.Transport, "hints"} // replay reads the host from the log
	p.retryRequestUntilStatus(t, client, http.MethodGet, http.StatusOK)
	p.retryRequestUntilStatus(t, client, http.MethodPost, http.StatusForbidden)
}

// A hostOverride replaces the Host header of each request.
type hostOverride struct {
	next http.RoundTripper
	host string
}

func (o hostOverride) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Host = o.host
	return o.next.RoundTrip(r)
}

// testHints breaks everything for which status prints a command, so that one run
// prints them all. It leaves a working waypoint.
func (p *printedCommandsTest) testHints(ctx context.Context, t *testing.T) {
	p.applyManifests(ctx, t, strings.ReplaceAll(brokenPodsYAML, "IMAGE", HelloV1Image))
	labelZtunnel := "kubectl label pod ztunnel-lab --overwrite -n " + p.istioNamespace + " app.kubernetes.io/name="
	p.run(ctx, t, labelZtunnel+"istio-cni && kubectl label namespace hints istio.io/use-waypoint=waypoint istio.io/dataplane-mode-", "0")
	defer p.run(ctx, t, labelZtunnel+"ztunnel", "0")
	// The lab has no default image, so the waypoint's own pod cannot start.
	var out string
	testutil.Within(t, time.Minute, func() error {
		out, _ = p.RunShellCommand(ctx, "waypoint status -n hints waypoint")
		for _, want := range []string{"ImagePullBackOff", "--previous", "logs -n hints unready", "without a ready ztunnel"} {
			if !strings.Contains(out, want) {
				return fmt.Errorf("status does not print %q:\n%s", want, out)
			}
		}
		return nil
	})
	p.run(ctx, t, hintedCommand(t, out, "describe deployment"), "0", "1 unavailable")
	p.run(ctx, t, hintedCommand(t, out, "logs -n hints crashing"), "0", `unknown command "crash"`)
	p.run(ctx, t, hintedCommand(t, out, "logs -n hints unready"), "0")
	p.run(ctx, t, hintedCommand(t, out, "describe pod -n hints pending"), "0", "Pending")
	p.run(ctx, t, labelZtunnel+"ztunnel >/dev/null && "+hintedCommand(t, out, "get"), "0", "pod/ztunnel-lab")
	// expectWaypoint checks the effect of these.
	p.run(ctx, t, hintedCommand(t, out, "label"), "0")
	p.run(ctx, t, "kubectl delete pod -n hints crashing unready pending --force --ignore-not-found && "+
		"kubectl annotate gateway waypoint -n hints sidecar.istio.io/proxyImage="+WaypointImage, "0")
	p.run(ctx, t, hintedCommand(t, out, "rollout status"), "0", "successfully rolled out")
}

// testHelpExamples runs the examples that pipe the output of kubectl into a command.
func (p *printedCommandsTest) testHelpExamples(ctx context.Context, t *testing.T) {
	const dir = stateDir + "/examples"
	p.run(ctx, t, "mkdir -p "+dir+"/policies && kubectl get authorizationpolicies,services,gateways -n hints -o yaml >"+
		dir+"/policies/all.yaml && kubectl get namespace hints -o yaml >"+dir+"/policies/namespace.yaml", "0")
	// The proxy writes its access log in batches, after it has responded.
	testutil.Within(t, 30*time.Second, func() error {
		_, err := p.RunShellCommand(ctx, `kubectl logs -n hints deploy/waypoint | grep '"POST /hello.* 403 '`)
		return err
	})
	here := strings.NewReplacer("shop/cart", "hints/hints", "shop", "hints")
	for _, c := range []struct{ command, flags, output string }{
		{"replay", "", "DENY policy hints/no-post"},
		{"suggest", " --allow-any-client", "- /hello"}, // Istio's default format has no identities.
	} {
		help, err := p.RunShellCommand(ctx, "waypoint authz "+c.command+" --help")
		testutil.NoError(t, err)
		example := regexp.MustCompile(`(?m)^  (kubectl .*)`).FindStringSubmatch(help)
		if example == nil {
			t.Fatalf("the help has no example with kubectl:\n%s", help)
		}
		command, _, _ := strings.Cut(here.Replace(example[1]), " > ")
		// Exit code 1 reports a finding.
		p.run(ctx, t, "cd "+dir+" && "+command+c.flags+" || [ $? = 1 ]", "0", c.output)
	}
}

// testPlans runs the scripts that apply, canary and delete print.
func (p *printedCommandsTest) testPlans(ctx context.Context, t *testing.T) {
	const (
		account = " -n hints --service-account default"
		toShell = " | bash -e"
		pods    = "kubectl rollout status -n hints deployment/hints deployment/client && kubectl get pods -n hints -l app=hints --show-labels"
		remove  = "waypoint delete default-waypoint -n hints"
	)
	p.run(ctx, t, "waypoint apply --canary 10% --image "+WaypointImage+account+toShell, "0")
	p.run(ctx, t, "waypoint status -n hints default-waypoint", "0", "sends 10% of its connections")
	t.Run("canary", func(t *testing.T) {
		p.run(ctx, t, "waypoint canary 100%"+account+toShell, "0")
		p.expectWaypoint(ctx, t, "default-waypoint")
		p.run(ctx, t, "waypoint canary 0%"+account+toShell, "0")
		p.expectWaypoint(ctx, t, "waypoint")

		p.run(ctx, t, "kubectl label namespace hints istio.io/use-waypoint-canary=default-waypoint", "0")
		out := p.run(ctx, t, "waypoint canary 0%"+account, "2")
		p.run(ctx, t, hintedCommand(t, out, "label")+" && waypoint canary 0%"+account, "0")
	})
	p.run(ctx, t, "waypoint apply --canary 100% --for all --image "+WaypointImage+account+toShell, "0")
	p.run(ctx, t, pods, "0", "use-waypoint=default-waypoint")
	p.expectWaypoint(ctx, t, "default-waypoint")

	// The Gateway's policy now covers the pods' addresses, which the namespace's
	// waypoint does not handle.
	p.run(ctx, t, remove, "2", "would stop enforcing AuthorizationPolicy hints/no-post for Workload")
	p.run(ctx, t, remove+" --force"+toShell, "0", `"default-waypoint" deleted`)
	if out := p.run(ctx, t, pods, "0"); strings.Contains(out, "use-waypoint") {
		t.Error("a pod still has the label of the deleted waypoint")
	}
	p.expectWaypoint(ctx, t, "waypoint")
}

// testMigration runs the steps that "waypoint authz migrate" prints.
func (p *printedCommandsTest) testMigration(ctx context.Context, t *testing.T) {
	envoy, err := EnvoyImage(ctx)
	testutil.NoError(t, err)
	defer p.PodRunner.AddImage(p.defaultProxyImage, envoy)()
	p.applyManifests(ctx, t, sidecarsYAML)
	t.Cleanup(func() { _, _ = p.RunShellCommand(ctx, "kubectl delete namespace sidecars --wait=false") })
	// Exit code 1 asks for a review.
	out, _ := p.RunShellCommand(ctx, "waypoint authz migrate - -n sidecars --trust-domain cluster.local -o json --output-dir "+stateDir+
		"/migration <<'EOF'"+sidecarsYAML+"EOF")
	var plan struct{ Steps []struct{ Commands []string } }
	if err := json.Unmarshal([]byte(out), &plan); err != nil {
		t.Fatalf("decoding the plan: %v\n%s", err, out)
	}
	for _, step := range plan.Steps {
		p.run(ctx, t, strings.Join(step.Commands, " && "), "0")
	}
	p.run(ctx, t, "waypoint status -n sidecars --wait 1m", "0", "Service cart uses the waypoint", "applies to service cart")
	p.run(ctx, t, "kubectl get namespace sidecars --show-labels", "0", " istio.io/dataplane-mode=ambient,")
	p.run(ctx, t, "kubectl get cronjob,deployment -n sidecars -o yaml", "0", "istio.io/dataplane-mode: none", "restartedAt")
	p.run(ctx, t, "kubectl get authorizationpolicy read -n sidecars", "1", "NotFound")
}
