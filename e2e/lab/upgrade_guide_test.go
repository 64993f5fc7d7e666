//go:build lab

package lab

import (
	"context"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	// documentedRepository is where the manual pushes its images.
	documentedRepository = "registry.example/gowaypoint/waypoint"
	// installedVersion is the tag that a waypoint runs before the upgrade.
	installedVersion = "0.1.0"
)

// An upgradeTest follows docs/guides/upgrade.md in a namespace of its own.
type upgradeTest struct {
	waypointCLIRunner
	namespace string
	helm      string // the path of the program, if the chart installs the waypoint
}

// testUpgradeGuide runs the commands of docs/guides/upgrade.md on a waypoint
// that istiod manages, and on a release of Helm 3 and of Helm 4. The lab has no
// registry, so both tags stand for the program that it has built.
func (mt *meshTest) testUpgradeGuide(ctx context.Context, t *testing.T) {
	guide := testutil.ReadFile(t, "../../docs/guides/upgrade.md")
	version := documentedVersion(ctx, t, guide)
	for _, tag := range []string{installedVersion, version} {
		t.Cleanup(mt.PodRunner.AddImage(documentedRepository+":"+tag, defaultImages()[WaypointImage]))
	}
	// The guide starts with the rollback, which has some of the same commands.
	rollback, steps, _ := strings.Cut(guide, "\n## Before you upgrade\n")
	preflight := documentedLine(t, steps, "waypoint preflight ")
	status := documentedLine(t, steps, "waypoint status ")

	t.Run("switch", func(t *testing.T) {
		u := mt.startUpgradeTest(ctx, t, "upgrade-switch", "")
		gateway := testutil.ReadFile(t, "../../docs/examples/waypoint.yaml")
		mt.applyManifests(ctx, t, strings.NewReplacer(
			"namespace: shop", "namespace: "+u.namespace, "localhost/gowaypoint/waypoint", documentedRepository).Replace(gateway))
		u.follow(ctx, t, "kubectl label namespace shop istio.io/use-waypoint=waypoint", "")
		u.expectBuild(ctx, t, status, installedVersion)

		upgrade := documentedLine(t, steps, "waypoint switch ")
		u.follow(ctx, t, preflight, version)
		u.follow(ctx, t, upgrade, version)
		u.expectBuild(ctx, t, status, version)

		out := u.follow(ctx, t, documentedLine(t, rollback, "waypoint switch "), "")
		if strings.Contains(out, "watching the traffic of waypoint") {
			t.Error("the rollback watched the traffic, want it to act at once")
		}
		u.expectBuild(ctx, t, status, installedVersion)
	})

	programs, err := findHelm()
	testutil.NoError(t, err)
	for _, helm := range []string{"helm3", "helm4"} {
		t.Run(helm, func(t *testing.T) {
			u := mt.startUpgradeTest(ctx, t, "upgrade-"+helm, filepath.Join(programs, helm))
			readme := testutil.ReadFile(t, "../../charts/waypoint/README.md")
			u.follow(ctx, t, documentedLine(t, readme, "helm install "), installedVersion)
			u.follow(ctx, t, documentedLine(t, readme, "kubectl -n shop rollout status "), "")
			u.expectBuild(ctx, t, status, installedVersion)

			u.follow(ctx, t, preflight, version)
			u.follow(ctx, t, documentedLine(t, guide, "helm upgrade "), version)
			u.expectBuild(ctx, t, status, version)

			u.follow(ctx, t, documentedLine(t, guide, "helm rollback "), "")
			u.expectBuild(ctx, t, status, installedVersion)
		})
	}
}

// documentedLine returns the first command on page that starts with prefix. It
// is either a line of its own, or a code span.
func documentedLine(t *testing.T, page, prefix string) string {
	t.Helper()
	m := regexp.MustCompile("(?m)(?:^|`)(" + regexp.QuoteMeta(prefix) + "[^`\n]+)").FindStringSubmatch(page)
	if m == nil {
		t.Fatalf("the page has no command that starts with %q", prefix)
	}
	return m[1]
}

// documentedVersion runs the line with which guide names a build, and checks
// that the guide pushes the image under that name.
func documentedVersion(ctx context.Context, t *testing.T, guide string) string {
	script := documentedLine(t, guide, "VERSION=") + ` && echo "$VERSION"`
	out, err := exec.CommandContext(ctx, "sh", "-c", script).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	want := "PUSH=" + documentedRepository + ":$VERSION"
	if push := documentedLine(t, guide, "make image "); !strings.HasSuffix(push, want) {
		t.Fatalf("the guide builds the image with %q, want %s", push, want)
	}
	version := strings.TrimSpace(string(out))
	if version == installedVersion {
		t.Fatalf("the new build has the installed version, %s", version)
	}
	return version
}

// startUpgradeTest creates a namespace with a client, and a Service whose
// policies allow GET and deny POST.
func (mt *meshTest) startUpgradeTest(ctx context.Context, t *testing.T, namespace, helm string) *upgradeTest {
	mt.applyManifests(ctx, t, strings.NewReplacer("IMAGE", HelloV1Image, "orders", namespace).Replace(ordersNamespaceYAML))
	t.Cleanup(func() { _, _ = mt.RunShellCommand(ctx, "kubectl delete namespace "+namespace+" --wait=false") })
	u := &upgradeTest{waypointCLIRunner: waypointCLIRunner{meshTest: mt}, namespace: namespace, helm: helm}
	clients, err := mt.WaitForReadyPods(ctx, namespace, "app=client", 1, time.Minute)
	testutil.NoError(t, err)
	_, err = mt.WaitForReadyPods(ctx, namespace, "app="+namespace, 1, time.Minute)
	testutil.NoError(t, err)
	u.meshClient, err = mt.MeshRoutedClient(ctx, namespace, clients[0].Name)
	testutil.NoError(t, err)
	t.Cleanup(u.meshClient.Close)
	u.vip, err = mt.VIP(ctx, namespace, namespace, 80)
	testutil.NoError(t, err)
	return u
}

// follow runs a documented command in the test's namespace, with version as the
// value of $VERSION. The command must succeed, and print each of texts. follow
// returns its output.
func (u *upgradeTest) follow(ctx context.Context, t *testing.T, command, version string, texts ...string) string {
	t.Helper()
	chart, err := filepath.Abs("../../charts/waypoint")
	testutil.NoError(t, err)
	return u.run(ctx, t, strings.NewReplacer(
		" shop", " "+u.namespace, "$VERSION", version, "helm ", u.helm+" ", "charts/waypoint", chart,
	).Replace(command), "0", texts...)
}

// expectBuild checks that the status command reports the image with the given
// tag, and that the policies are enforced.
func (u *upgradeTest) expectBuild(ctx context.Context, t *testing.T, status, tag string) {
	t.Helper()
	u.follow(ctx, t, status, "", "ok   running image: "+documentedRepository+":"+tag+"\n", " runs gowaypoint ")
	client := u.meshClient.HTTPClient(u.vip, false)
	u.retryRequestUntilStatus(t, client, http.MethodGet, http.StatusOK)
	u.retryRequestUntilStatus(t, client, http.MethodPost, http.StatusForbidden)
}
