package authzcmd

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// enterRepositoryWithSkippedInput changes to a new checkout that has each kind of input
// that lint cannot evaluate. The messages about it name files and directories.
func enterRepositoryWithSkippedInput(t *testing.T) {
	t.Helper()
	const template = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata:\n  name: {{ .Values.name }}\nspec: {}\n"
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{
		".git/HEAD":              "",
		"chart/Chart.yaml":       "name: c\n",
		"chart/templates/p.yaml": template,
		"release.yaml": "apiVersion: argoproj.io/v1alpha1\nkind: Application\nmetadata: {name: app, namespace: ops}\n" +
			"spec: {destination: {namespace: shop}, source: {path: chart}}\n",
		"loose.yaml": template,
		"p.j2":       template,
		"k8s/p.yaml": "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: p, namespace: shop}\nspec: {}\n",
		"flux.yaml": "apiVersion: kustomize.toolkit.fluxcd.io/v1\nkind: Kustomization\nmetadata: {name: app, namespace: ops}\n" +
			"spec: {path: ./k8s, patches: [{target: {kind: AuthorizationPolicy}, patch: '[]'}]}\n",
		"built/kustomization.yaml": "resources: [f.yaml]\nnamePrefix: a-\n",
		"built/f.yaml": "apiVersion: kustomize.toolkit.fluxcd.io/v1\nkind: Kustomization\nmetadata: {name: b, namespace: ops}\n" +
			"spec: {path: ./k8s, postBuild: {substituteFrom: [{name: v}]}, patches: [{target: {kind: Authorizatio" +
			"nPolicy}, patch: '[]'}]}\n",
		"remote.yaml": "apiVersion: argoproj.io/v1alpha1\nkind: Application\nmetadata: {name: web, namespace: ops}\n" +
			"spec: {destination: {namespace: shop}, source: {chart: web, helm: {valuesObject: {authorizationPolic" +
			"y: {enabled: true}}}}}\n",
		"lfs.yaml":  "version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 300\n",
		"link.yaml": "../p.yaml",
		"mixed.yaml": "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: '${A}'}\nspec: {}\n---\n" +
			"apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: '${B}'}\nspec: {}\n---\n" +
			"apiVersion: helm.toolkit.fluxcd.io/v2\nkind: HelmRelease\nmetadata: {name: r}\n" +
			"spec: {values: {authorizationPolicy: {}}}\n",
	} {
		testutil.WriteFile(t, name, text)
	}
}

// TestFingerprintsDoNotChange compares finding/v2 with the values that users have stored.
// Do not update them when a message is reworded or a repeated finding is left out.
func TestFingerprintsDoNotChange(t *testing.T) {
	enterRepositoryWithSkippedInput(t)
	want := []string{
		"built%20%28kustomize%20output%29 530d2fec4deba95741e6e8d336d30b36:1",
		"chart/templates/p.yaml b22792ef59a4c7af44a5b81fa22f2a5e:1",
		"lfs.yaml 5a25dfcf6d15ccbe744dd8d7bac06ff7:1",
		"link.yaml b4fc92157a8f20a3d7b981f76af9ac35:1",
		"loose.yaml 75c05e035a2a405c2e4dc9cee0af179a:1",
		"mixed.yaml a546d3435bff5680903f884e54f848f8:1",
		"mixed.yaml a546d3435bff5680903f884e54f848f8:3",
		"p.j2 b38baf80935a94550970974d0704c4ce:1",
		"remote.yaml 0eb5caa36246d9b04fcfe6c8784c6505:1",
	}
	checkFingerprints(t, want)
}

func TestFingerprintsOfZtunnelFindingsDoNotChange(t *testing.T) {
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "mesh.yaml", "meshConfig: {trustDomain: cluster.local}")
	testutil.WriteFile(t, "fp.yaml", `---
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: cart, namespace: shop, labels: {app: cart}}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: empty, namespace: shop}, spec: {selector: {}}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: domains, namespace: shop}, spec: {rules: [
  {from: [{source: {trustDomains: [a.example]}}]}, {from: [{source: {trustDomains: [b.example], namespaces: [shop]}}]}]}}
`)
	checkFingerprints(t, []string{
		"fp.yaml 09f613caa5bc27e0b1366827d6e77484:1",
		"fp.yaml c91b40313ed6d6e9dbf17143ae91d832:1",
		"fp.yaml edaccec2d5ed9b4fe96dfbfd29974841:1",
		"fp.yaml a4bbc950ce840c942d65661f9536cebe:1",
	}, "--istio", "1.32.0")
}

// An omitted finding must not pass its fingerprint, and a dismissal with it, to the next.
func TestFingerprintAfterHarmlessFindingDoesNotChange(t *testing.T) {
	t.Chdir(t.TempDir())
	var text strings.Builder
	for _, name := range []string{"closed", "open"} {
		fmt.Fprintf(&text, `---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: %[1]s, namespace: shop}, spec: {gatewayClassName: istio-waypoint}}
---
{apiVersion: v1, kind: Service, metadata: {name: %[1]s, namespace: shop, labels: {istio.io/use-waypoint: %[1]s}}, spec: {ports: [{port: 80}]}}
`, name)
	}
	testutil.WriteFile(t, "fp.yaml", text.String()+`---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: pods, namespace: shop}, spec: {}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: waypoint, namespace: shop},
  spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: closed}]}}
`)
	checkFingerprints(t, []string{"fp.yaml 20e571624eb45f97fedc32f08f0354c2:2"})
}

func TestFingerprintsDoNotDependOnCheckout(t *testing.T) {
	fingerprints := func(isAbsolute bool) (all []string) {
		enterRepositoryWithSkippedInput(t)
		testutil.WriteFile(t, "patched.yaml", "apiVersion: argoproj.io/v1alpha1\nkind: Application\nmetadata: {name: patched}\n"+
			"spec: {source: {path: k8s, kustomize: {patches: [{target: {kind: AuthorizationPolicy}, patch: '[]'}]}}}\n")
		input := "."
		if isAbsolute {
			input = testutil.Must(os.Getwd())
		}
		out, _ := runForStdout(t, "lint", input, "-o", "gitlab")
		var issues []gitLabIssue
		testutil.NoError(t, json.Unmarshal([]byte(out), &issues))
		for _, issue := range issues {
			all = append(all, issue.Location.Path+" "+issue.Fingerprint)
		}
		if !strings.Contains(out, "Argo CD") {
			t.Fatalf("no finding is about the Argo CD patch:\n%s", out)
		}
		out, _ = runForStdout(t, "lint", input, "-o", "sarif")
		var log sarifLog
		testutil.NoError(t, json.Unmarshal([]byte(out), &log))
		for _, r := range log.Runs[0].Results {
			// finding/v2 includes a skipped file's path as it was passed.
			if !isAbsolute {
				all = append(all, r.PartialFingerprints["finding/v2"])
			}
		}
		return all
	}
	for _, isAbsolute := range []bool{false, true} {
		if a, b := fingerprints(isAbsolute), fingerprints(isAbsolute); !slices.Equal(a, b) {
			t.Errorf("with an absolute path %t, two checkouts have the fingerprints %q and %q, want the same", isAbsolute, a, b)
		}
	}
}

// checkFingerprints lints the working directory. want has the file and the finding/v2
// fingerprint of each finding.
func checkFingerprints(t *testing.T, want []string, flags ...string) {
	t.Helper()
	out, _ := runForStdout(t, append([]string{"lint", ".", "-o", "sarif"}, flags...)...)
	var log sarifLog
	testutil.NoError(t, json.Unmarshal([]byte(out), &log))
	var got []string
	for _, r := range log.Runs[0].Results {
		file := r.Locations[0].PhysicalLocation.ArtifactLocation.URI
		got = append(got, file+" "+r.PartialFingerprints["finding/v2"])
	}
	if !slices.Equal(got, want) {
		t.Errorf("fingerprints = %q, want %q", got, want)
	}
}
