//go:build lab

package lab

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// skippedDocCommands lists the commands in the documentation that this test
// does not run, unless the tutorial gives their output. Each key is a command
// prefix, and its value is the reason.
var skippedDocCommands = map[string]string{
	"kind create cluster":                            "the lab is the cluster",
	"kubectl apply --server-side -f https://github.": "the lab applies the same CRDs from the Go module",
	"istioctl install": "the lab has applied what it generates, and runs istiod " +
		"as a process",
	"make image": "a program takes the image's place; make release opens the " +
		"image itself",
	"kind load":                      "the lab does not use kind",
	"kubectl apply -f https://raw.":  "nothing is fetched; e2e/telemetry/metrics runs Prometheus",
	"istioctl dashboard":             "it opens a browser and runs until interrupted",
	"helm install":                   "testUpgradeGuide runs it with a local image",
	"helm upgrade":                   "see helm install",
	"kubectl -n shop rollout status": "see helm install",
	"kubectl annotate gateway.gateway.networking.k8s.io waypoint -n shop sidecar.istio.io/proxyImage=registry.example/": "the registry is a placeholder; docs/getting-started/kubernetes.md runs it with a local image",
	"kubectl annotate gateway.gateway.networking.k8s.io waypoint -n shop ambient.istio.io/xfcc":                         "testXFCCExample runs it",
	"waypoint tap ":                         "it runs until interrupted; testOperatorCommands tests it",
	"waypoint dashboard ":                   "it runs until interrupted; testOperatorCommands tests it",
	"kubectl port-forward":                  "it runs until interrupted",
	"kubectl logs deploy/waypoint | grep f": "the log has no failure to find",
	"waypoint apply ": "testRolloutToDedicatedWaypoint runs it and the three related " +
		"commands with a local image",
	"waypoint status cart-waypoint ":                           "see waypoint apply",
	"waypoint status -n shop waypoint && waypoint delete old ": "it follows helm install next to another waypoint",

	"waypoint preflight istio-eastwestgateway ":       "package multicluster runs it",
	"waypoint status istio-eastwestgateway ":          "package multicluster runs it",
	"kubectl annotate gateway istio-eastwestgateway ": "package multicluster runs it",

	"kubectl label service cart cart-v1 ": "the tutorial has neither cart-v1 nor an ingress gateway",

	"kubectl logs -n shop deploy/waypoint | grep 'request denied'": "the tutorial runs it just after a denial",

	"waypoint switch ":                   "testSwitchCommand runs it with a real Envoy and a local image",
	"kubectl create clusterrolebinding ": "testSwitchCommand runs it",
	"waypoint canary ":                   "see waypoint apply",
	"waypoint delete ":                   "see waypoint apply",
}

// toleratedExitStatusByCommand maps a documented command to the exit error that
// the test tolerates. These commands use a nonzero exit status to report a
// result, such as a denied request, rather than a failure.
var toleratedExitStatusByCommand = map[string]string{
	"waypoint preflight": "exit status 1", "waypoint authz ": "exit status 1",
}

var (
	docManifestPattern = regexp.MustCompile("(?ms)^```yaml[^\n]*\n(apiVersion: .*?)^```$")
	docCommandPattern  = regexp.MustCompile(
		`^(?:\$ )?((?:helm|istioctl|kind|kubectl|make image|waypoint (?:apply|canary|conformance|dashboard|delete|preflight|status|switch|tap|top)|until kubectl) .*|make image)$`)
	docRequestPattern = regexp.MustCompile(
		`^kubectl exec -n shop deploy/client -- curl -s -w ' %\{http_code}'(?: -X ([A-Z]+))? http://cart(/\S*)$`)
)

// testGettingStartedGuide runs the commands of
// docs/getting-started/kubernetes.md in order. If a command has a # comment,
// its output must contain the text of that comment.
func (mt *meshTest) testGettingStartedGuide(ctx context.Context, t *testing.T) {
	page := testutil.ReadFile(t, "../../docs/getting-started/kubernetes.md")
	dir := filepath.Join(stateDir, "page")
	testutil.NoError(t, os.CopyFS(filepath.Join(dir, "docs/examples"), os.DirFS("../../docs/examples")))
	t.Cleanup(func() { _, _ = mt.RunShellCommand(ctx, "kubectl delete namespace shop --wait=false") })
	ran := 0
	for _, line := range extractDocCommands(page) {
		// The other pages expect cart to use the namespace's waypoint.
		if strings.HasPrefix(line, "waypoint apply ") {
			ran += mt.runRemainingDocExamples(ctx, t, dir, extractDocCommands(page))
		}
		command, want, _ := strings.Cut(line, "    # ")
		ran += mt.checkDocCommand(ctx, t, dir, command, want)
	}
	if ran < 15 {
		t.Errorf("ran %d commands, want at least 15", ran)
	}
}

// runRemainingDocExamples tests the documentation's example commands that need
// a cluster, and returns how many it ran.
//
// It must run after the commands of docs/getting-started/kubernetes.md, because
// it uses the waypoint that they create. It skips that page. It also skips the
// commands in guideCommands, which have already been run for that page.
func (mt *meshTest) runRemainingDocExamples(
	ctx context.Context, t *testing.T, dir string, guideCommands []string,
) (ran int) {
	pages, err := filepath.Glob("../../docs/*/*.md")
	testutil.NoError(t, err)
	// The documents assume that the current namespace has the waypoint, as in
	// `kubectl logs deploy/waypoint`, and that the directory policies/ holds
	// the reader's policies.
	out, err := mt.RunShellCommand(ctx, "kubectl config set-context --current --namespace=shop && mkdir -p "+dir+
		"/policies && cp "+dir+"/docs/examples/policy.yaml "+dir+"/policies")
	if err != nil {
		t.Fatalf("preparing the examples: %v\n%s", err, out)
	}
	defer func() { _, _ = mt.RunShellCommand(ctx, "kubectl config set-context --current --namespace=default") }()
	for _, page := range append(pages, "../../README.md", "../../docs/README.md", "../../charts/waypoint/README.md") {
		if filepath.Base(page) == "kubernetes.md" {
			continue
		}
		text := testutil.ReadFile(t, page)
		// The policy guides contain invalid policies on purpose, and
		// TestConsoleExamples in internal/cli runs their examples.
		if !strings.Contains(filepath.Base(page), "polic") {
			mt.validateManifests(ctx, t, dir, text)
		}
		for _, line := range extractDocCommands(text) {
			// Here a comment is not expected output.
			if command, _, _ := strings.Cut(line, "  # "); !slices.Contains(guideCommands, line) {
				ran += mt.checkDocCommand(ctx, t, dir, command, "")
			}
		}
	}
	return ran
}

// validateManifests has the API server and istiod's webhook validate a page's
// example manifests without storing them.
func (mt *meshTest) validateManifests(ctx context.Context, t *testing.T, dir, page string) {
	for _, manifest := range docManifestPattern.FindAllStringSubmatch(page, -1) {
		testutil.NoError(t, os.WriteFile(filepath.Join(dir, "example.yaml"), []byte(manifest[1]), 0o600))
		mt.checkDocCommand(ctx, t, dir, "kubectl apply --dry-run=server -f example.yaml", "(server dry run)")
	}
}

// checkDocCommand runs a documented command and checks that its output contains
// want. It returns 1 if the command ran, or logs the reason and returns 0 if
// the command is skipped.
func (mt *meshTest) checkDocCommand(ctx context.Context, t *testing.T, dir, command, want string) int {
	command = strings.TrimSpace(command)
	want = strings.TrimSpace(want)
	if reason := docCommandSkipReason(command); reason != "" && want == "" {
		t.Logf("NOT RUN: %s\n\t%s", command, reason)
		return 0
	}
	if strings.HasPrefix(command, "waypoint top ") && !strings.Contains(command, "--once") {
		command += " --once --interval 100ms"
	}
	if strings.HasPrefix(command, "waypoint conformance ") && !strings.HasPrefix(command, "waypoint conformance matrix") {
		command += " --istiod 10.244.0.1:15012" // istiod is not a pod in the lab
		want = "Result: passed"
	}
	has := strings.Contains
	if docRequestPattern.MatchString(command) {
		has = strings.HasSuffix // match the status, not a number in the body
	}
	var out string
	// A reader pastes the commands without pauses, so each gets one attempt.
	// Only the log is written asynchronously.
	var timeout time.Duration
	if strings.HasPrefix(command, "kubectl logs") {
		timeout = 10 * time.Second
	}
	err := testutil.Poll(ctx, timeout, func() (err error) {
		out, err = mt.execDocCommand(ctx, dir, command)
		for prefix, allowedErr := range toleratedExitStatusByCommand {
			if err != nil && strings.Contains(command, prefix) && err.Error() == allowedErr {
				err = nil
			}
		}
		if err == nil && !has(out, want) {
			err = fmt.Errorf("the output does not contain %s", want)
		}
		return err
	})
	if err != nil {
		t.Fatalf("command %q failed: %v\n%s", command, err, lastBytes(out, 3000))
	}
	t.Logf("%s\n%s", command, lastBytes(out, 500))
	return 1
}

// extractDocCommands returns the commands on page that need a cluster. It
// considers only code blocks without a language.
func extractDocCommands(page string) (lines []string) {
	language, inside := "", false
	for _, line := range strings.Split(page, "\n") {
		if rest, fence := strings.CutPrefix(line, "```"); fence {
			language = rest
			inside = !inside
			continue
		}
		if m := docCommandPattern.FindStringSubmatch(line); m != nil && inside && language == "" {
			lines = append(lines, m[1])
		}
	}
	return lines
}

func docCommandSkipReason(command string) string {
	for prefix, reason := range skippedDocCommands {
		if strings.HasPrefix(command, prefix) {
			return reason
		}
	}
	return ""
}

// execDocCommand executes a documented command in dir. It sends a curl request
// through the lab's mesh client instead, because the client pod has no ztunnel
// to intercept curl's connections.
func (mt *meshTest) execDocCommand(ctx context.Context, dir, command string) (string, error) {
	request := docRequestPattern.FindStringSubmatch(command)
	if request == nil {
		return mt.RunShellCommand(ctx, "cd "+dir+" && "+command)
	}
	clients, err := mt.WaitForReadyPods(ctx, "shop", "app=client", 1, 0)
	if err != nil {
		return "", err
	}
	tunnels, err := mt.MeshRoutedClient(ctx, "shop", clients[0].Name)
	if err != nil {
		return "", err
	}
	defer tunnels.Close()
	address, err := mt.VIP(ctx, "shop", "cart", 80)
	if err != nil {
		return "", err
	}
	r, err := http.NewRequestWithContext(ctx, request[1], "http://cart"+request[2], http.NoBody)
	if err != nil {
		return "", err
	}
	response, err := tunnels.HTTPClient(address, false).Do(r)
	if err != nil {
		return "", err
	}
	defer func() { _ = response.Body.Close() }()
	body, err := io.ReadAll(response.Body)
	return fmt.Sprintf("%s %d", body, response.StatusCode), err
}
