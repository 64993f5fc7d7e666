//go:build lab

package lab

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// testDefaultImage applies the ConfigMap of docs/getting-started/install.md.
func (mt *meshTest) testDefaultImage(ctx context.Context, t *testing.T) {
	page := testutil.ReadFile(t, "../../docs/getting-started/install.md")
	example := docManifestPattern.FindStringSubmatch(page)
	if example == nil {
		t.Fatal("the page has no manifest")
	}
	awaitImage := func(t *testing.T, gateway, want string) {
		t.Helper()
		testutil.Within(t, time.Minute, func() error {
			d, err := mt.KubeClient.AppsV1().Deployments("defaults").Get(ctx, gateway, metav1.GetOptions{})
			if err != nil {
				return err
			}
			if got := d.Spec.Template.Spec.Containers[0].Image; got != want {
				return fmt.Errorf("waypoint %s has the image %s, want %s", gateway, got, want)
			}
			return nil
		})
	}
	r := &waypointCLIRunner{meshTest: mt}
	r.run(ctx, t, "kubectl create namespace defaults", "0")
	t.Cleanup(func() { _, _ = mt.RunShellCommand(ctx, "kubectl delete namespace defaults --wait=false") })
	r.run(ctx, t, "istioctl waypoint apply -n defaults --name earlier", "0")
	awaitImage(t, "earlier", mt.defaultProxyImage)

	t.Run("with the ConfigMap", func(t *testing.T) {
		mt.applyManifestsWithCleanup(ctx, t,
			strings.ReplaceAll(example[1], "registry.example/gowaypoint/waypoint:0.1.0", WaypointImage))
		r.run(ctx, t, "istioctl waypoint apply -n defaults --name later", "0")
		for _, gateway := range []string{"earlier", "later"} {
			awaitImage(t, gateway, WaypointImage)
			r.run(ctx, t, "kubectl rollout status -n defaults --timeout=2m deployment/"+gateway, "0")
		}
	})
	awaitImage(t, "earlier", mt.defaultProxyImage)
}
