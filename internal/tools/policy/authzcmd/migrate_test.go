package authzcmd

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const sidecarService = `apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec: {selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
`

const sidecarDeployment = `apiVersion: apps/v1
kind: Deployment
metadata: {name: cart, namespace: shop}
spec:
  selector: {matchLabels: {app: cart}}
  template:
    metadata: {labels: {app: cart}}
    spec: {containers: [{name: cart, image: cart}]}
---
`

func sidecarPolicy(action, rule string) string {
	return `apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: cart, namespace: shop}
spec: {selector: {matchLabels: {app: cart}}, action: ` + action + `, rules: [` + rule + `]}
`
}

func runMigrate(t *testing.T, mesh, outputDir string, args ...string) (string, int) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "mesh.yaml")
	testutil.WriteFile(t, file, mesh)
	command := []string{"migrate", file, "-n", "shop", "--trust-domain", "cluster.local", "--output-dir", outputDir}
	return runAuthz(t, append(command, args...)...)
}

func TestMigrateCommandOutput(t *testing.T) {
	byNamespace := sidecarPolicy("ALLOW", "{from: [{source: {namespaces: [web]}}]}")
	byPath := sidecarPolicy("DENY", `{to: [{operation: {paths: [/admin], ports: ["8080"]}}]}`)
	for name, tt := range map[string]struct {
		mesh, want string
		code       int
	}{
		"L4 rules":     {sidecarService + sidecarDeployment + byNamespace, "No decision changes.", 0},
		"DENY by path": {sidecarService + sidecarDeployment + byPath, "3-deny-direct-access.yaml", 1},
		"no workload":  {sidecarService + byNamespace, "direct requests to its pods were not compared", 1},
		"headless": {
			strings.Replace(sidecarService, "spec: {", "spec: {clusterIP: None, ", 1) + sidecarDeployment + byPath,
			"it is headless", 1,
		},
		"no Service": {sidecarDeployment + byNamespace, "no Service in namespace shop", 2},
		"no policy":  {sidecarService + sidecarDeployment, "no AuthorizationPolicy", 2},
		"invalid address": {
			sidecarService + sidecarPolicy("DENY", "{from: [{source: {ipBlocks: [web]}}]}"), "ipBlocks", 2,
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "out")
			out, code := runMigrate(t, tt.mesh, dir)
			if code != tt.code || !strings.Contains(out, tt.want) {
				t.Errorf("exit code %d, want %d and %q in:\n%s", code, tt.code, tt.want, out)
			}
			if _, err := os.Stat(dir); (err == nil) != (tt.code != 2) {
				t.Errorf("Stat() of the output directory after exit code %d = %v, want it to exist unless the code is 2",
					code, err)
			}
		})
	}
}

func TestMigrateKeepsEditedFiles(t *testing.T) {
	mesh, dir := sidecarService+sidecarDeployment+sidecarPolicy("ALLOW", "{to: [{operation: {methods: [GET]}}]}"),
		t.TempDir()
	runMigrate(t, mesh, dir)
	out, code := runMigrate(t, mesh, dir, "-o", "json") // unchanged files may be overwritten
	var report struct{ Differences, Steps []any }
	err := json.Unmarshal([]byte(out), &report)
	if err != nil {
		t.Fatalf("decoding the report: %v; output:\n%s", err, out)
	}
	if code != 1 {
		t.Fatalf("exit code = %d, want 1; output:\n%s", code, out)
	}
	if len(report.Differences) != 1 {
		t.Fatalf("number of differences = %d, want 1; output:\n%s", len(report.Differences), out)
	}
	if len(report.Steps) != 5 {
		t.Fatalf("number of steps = %d, want 5; output:\n%s", len(report.Steps), out)
	}
	file := filepath.Join(dir, "2-ztunnel.yaml")
	testutil.WriteFile(t, file, "edited")
	out, code = runMigrate(t, mesh, dir)
	text, err := os.ReadFile(file)
	testutil.NoError(t, err)
	if code != 2 {
		t.Errorf("exit code after an edit = %d, want 2; output:\n%s", code, out)
	}
	if string(text) != "edited" {
		t.Errorf(`edited file = %q, want "edited"`, text)
	}
}
