package manifest

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

const policyTemplate = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: %}\n"

// writeFileTree writes files to a temporary directory and returns its path. A
// name that ends in "->" creates a symbolic link whose target is the map value.
func writeFileTree(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		link, isLink := strings.CutSuffix(name, "->")
		path := filepath.Join(dir, link)
		testutil.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		var err error
		if isLink {
			err = os.Symlink(text, path)
		} else {
			err = os.WriteFile(path, []byte(text), 0o600)
		}
		testutil.NoError(t, err)
	}
	return dir
}

func buildPolicyYAMLWithName(name string) string {
	return strings.ReplaceAll(policyTemplate, "%", name)
}

// TestLoadWalksDirectory verifies that directories are read recursively in name
// order and that hidden entries are skipped. Symbolic links are followed, as a
// mounted ConfigMap requires, but cycles are not.
func TestLoadWalksDirectory(t *testing.T) {
	dir := writeFileTree(t, map[string]string{
		"b.yaml": buildPolicyYAMLWithName("b"), "a/z.yml": buildPolicyYAMLWithName("z"),
		"a/b/y.json":   `{"apiVersion": "security.istio.io/v1", "kind": "AuthorizationPolicy", "metadata": {"name": "y"}}`,
		".hidden.yaml": "nonsense: [", ".git/x.yaml": "nonsense: [", "notes.txt": "nonsense: [",
		"kustomization.yaml": "resources: []",
		"..data/m.yaml":      buildPolicyYAMLWithName("m"), "m.yaml->": "..data/m.yaml", "a/loop->": "..",
		"cases.yaml": "cases:\n- name: x\n",
	})
	set, err := Load([]string{dir}, Options{})
	testutil.NoError(t, err)
	var names []string
	for _, p := range set.Policies {
		names = append(names, p.Name)
	}
	if got := strings.Join(names, " "); got != "y z b m" {
		t.Errorf(`loaded policies = %q, want "y z b m"`, got)
	}
	if len(set.IgnoredInputs) != 3 { // notes.txt, kustomization.yaml, cases.yaml
		t.Errorf("IgnoredInputs = %v, want three", set.IgnoredInputs)
	}
	if l := set.Policies[1].FieldLocation("metadata.name"); l.Line != 3 || !strings.HasSuffix(l.File, "a/z.yml") {
		t.Errorf("FieldLocation() = %s, want line 3 of a/z.yml", l)
	}
}

// TestLoadMultiplePathsAndStdin verifies that Load reads several paths
// including standard input, and reports the errors of all of them together.
func TestLoadMultiplePathsAndStdin(t *testing.T) {
	dir := writeFileTree(t, map[string]string{
		"one.yaml": buildPolicyYAMLWithName("one"), "bad.json": "{\n \"kind\": 1,\n}", "empty/x.txt": "",
	})
	set, err := Load([]string{filepath.Join(dir, "one.yaml"), "-"},
		Options{Stdin: strings.NewReader(buildPolicyYAMLWithName("two")), Namespace: "shop"})
	testutil.NoError(t, err)
	if len(set.Policies) != 2 {
		t.Fatalf("number of policies = %d, want 2", len(set.Policies))
	}
	if set.Policies[1].Namespace != "shop" {
		t.Fatalf(`namespace of the second policy = %q, want "shop"`, set.Policies[1].Namespace)
	}
	_, err = Load([]string{
		filepath.Join(dir, "bad.json"), filepath.Join(dir, "empty"), "-",
	},
		Options{Stdin: iotest.ErrReader(errors.New("broken pipe"))})
	var all Errors
	if !errors.As(err, &all) || len(all) != 3 {
		t.Fatalf("Load() error = %v, want three errors", err)
	}
	for i, want := range []string{
		"bad.json:2: document 1: invalid JSON", "empty: no manifests found",
		"standard input: broken pipe",
	} {
		if !strings.Contains(all[i].Error(), want) {
			t.Errorf("error %d = %s, want %s", i, all[i], want)
		}
	}
	if _, err := Load([]string{"-"}, Options{}); err == nil {
		t.Error(`Load("-") without standard input succeeded, want an error`)
	}
}

// TestYAMLAliasesAndInvalidDocuments verifies that YAML aliases are expanded
// only up to a limit, and that malformed documents produce specific errors.
func TestYAMLAliasesAndInvalidDocuments(t *testing.T) {
	bomb := "a: &a [x, x, x, x, x, x, x, x, x, x]\n"
	for c := 'b'; c < 'j'; c++ {
		bomb += string(c) + ": &" + string(c) + " [" +
			strings.TrimSuffix(strings.Repeat("*"+string(c-1)+", ", 10), ", ") + "]\n"
	}
	for text, want := range map[string]string{
		bomb:                              "aliases expand to more than",
		"a: &a {b: *a}\n":                 "*a refers to itself",
		"a: !!binary aGVsbG8=\n":          "unsupported YAML tag !!binary",
		"{yes: 1}\n":                      "the key yes as a boolean",
		"? [a]\n: b\n":                    "keys must be strings",
		"a: .inf\n":                       ".inf cannot be represented as a JSON number",
		"a: &x 1\n<<: *x\n":               "merge key << requires an object",
		"a: b\na: c\n":                    `duplicate key "a"`,
		"- a\n":                           "a list is not a manifest",
		"just text\n":                     "a string is not a manifest",
		"a: b\n":                          "unrecognized document",
		"\tx: y\n":                        "invalid YAML",
		"kind: List\nitems: [1]\n":        "expected an object, got a number (1)",
		"kind: List\nitems: x\n":          `expected a list, got a string ("x")`,
		"[{\"kind\": 1}, {\"a\": 1}] x\n": "invalid YAML",
	} {
		_, err := Read([]SourceFile{{Name: "x.yaml", Data: []byte(text)}}, Options{})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Read(%q) error = %v, want %s", text[:min(len(text), 60)], err, want)
		}
	}
	merged := "status: {x: &x {name: p}}\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: " +
		"{<<: *x, namespace: ns}\n"
	_, err := Read([]SourceFile{{Name: "x.yaml", Data: []byte(merged)}}, Options{})
	if err != nil {
		t.Errorf("Read() with merge keys failed: %v", err)
	}
}

// FuzzRead verifies that Read terminates for any input and returns either a Set
// or an error with a message.
func FuzzRead(f *testing.F) {
	for _, file := range testutil.Glob(f, "testdata/*.txt") {
		for _, s := range golden.Read(f, file).Sections {
			f.Add([]byte(s.Text))
		}
	}
	f.Add([]byte(`{"configs": [{"@type": "type.googleapis.com/envoy.admin.v3.ListenersConfigDump", "dynamic_listeners": [{"active_state": {"listener": {"filter_chains": [{}]}}}]}]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		set, err := Read([]SourceFile{{Name: "x", Data: data}}, Options{})
		if (set == nil) == (err == nil) || (err != nil && err.Error() == "") {
			t.Errorf("Read() = %v, %v, want either a set or an error with a message", set, err)
		}
		if set == nil {
			return
		}
		for i := range set.FilterChains {
			_, _ = set.FilterChains[i].Compile()
		}
		_, _ = set.ResolveTarget(TargetOptions{})
	})
}

// TestLoadOmitsFilesOfOtherTools verifies that the files of other tools in a
// directory are omitted and counted. An invalid Kubernetes object is still an
// error, because it may determine which proxy enforces a policy.
func TestLoadOmitsFilesOfOtherTools(t *testing.T) {
	dir := writeFileTree(t, map[string]string{"p.yaml": buildPolicyYAMLWithName("one"), "mkdocs.yml": "site_name: docs",
		"notes.yaml": "\tnot: yaml", "model.yaml": "apiVersion: serving.example/v1\nkind: Model\nimage: {user}/x",
		"svc.yaml":     "{{ if .x }}\nkind: Service\n{{ end }}",
		"snippet.yaml": "kind: Namespace\nmetadata: {name: shop}"}) // kubectl would reject this
	set, err := Load([]string{dir}, Options{})
	testutil.NoError(t, err)
	if set.NonManifests != 5 {
		t.Errorf("NonManifests = %d, want 5", set.NonManifests)
	}
	if len(set.Policies) != 1 {
		t.Errorf("number of policies = %d, want 1", len(set.Policies))
	}
	for name, text := range map[string]string{
		"a Service that is not YAML": "apiVersion: v1\nkind: Service\n\tmetadata: {name: a}",
		"no kind":                    "metadata: {name: read}\nspec: {rules: []}",
	} {
		if _, err := Load([]string{
			writeFileTree(t, map[string]string{"p.yaml": buildPolicyYAMLWithName("one"), "wrong.yaml": text}),
		}, Options{}); err == nil {
			t.Errorf("%s: Load() succeeded, want an error", name)
		}
	}
}

// TestLoadRepositoryWithPatchesAndCharts verifies that Load can read a
// repository that contains more than plain manifests. The repository has
// kustomize patches in various directories, Helm charts and values files, and
// objects that are defined more than once.
func TestLoadRepositoryWithPatchesAndCharts(t *testing.T) {
	deployment := func(app string) string {
		return "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: web}\nspec: {selector: {}, template: " +
			"{metadata: {labels: {app: " + app + "}}}}"
	}
	dir := writeFileTree(t, map[string]string{
		"base/p.yaml": buildPolicyYAMLWithName("one"), "prod/p.yaml": buildPolicyYAMLWithName("one"),
		"base/kustomization.yaml": "resources: [p.yaml]\npatches: [{path: patches/more.yaml}, {path: " +
			"../shared/deny.yaml}]",
		"base/patches/more.yaml": buildPolicyYAMLWithName("one") + "spec: {action: DENY}",
		"shared/deny.yaml":       buildPolicyYAMLWithName("one") + "spec: {action: DENY}",
		"removed.yaml":           "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop}\n$patch: delete",
		"part.yaml":              "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: web}\nspec: {replicas: 2}",
		"chart/Chart.yaml":       "apiVersion: v2\nname: web\nversion: 1.0.0",
		"chart/values.yaml":      "certificates: {}\nimage: web\nreplicas: 1",
		"v1/web.yaml":            deployment("web"), "v2/web.yaml": deployment("web"),
		"v3/web.yaml": deployment("other"),
		"old/p.yaml":  buildPolicyYAMLWithName("one") + "spec: {action: DENY}",
	})
	set, err := Load([]string{dir}, Options{Exclude: []string{"old", "none"}})
	testutil.NoError(t, err)
	if len(set.Policies) != 1 {
		t.Errorf("number of policies = %d, want 1", len(set.Policies))
	}
	if len(set.Mesh.Workloads) != 2 {
		t.Errorf("number of workloads = %d, want 2", len(set.Mesh.Workloads))
	}
	if len(set.DefinitionConflicts) != 1 {
		t.Errorf("DefinitionConflicts = %v, want one", set.DefinitionConflicts)
	}
	if set.NonManifests != 6 {
		t.Errorf("NonManifests = %d, want 6", set.NonManifests)
	}
	if got := strings.Join(set.MatchedPatterns, " "); got != "old" {
		t.Errorf(`MatchedPatterns = %q, want "old"`, got)
	}
	_, err = Load([]string{dir}, Options{})
	if err == nil || !strings.Contains(err.Error(), "conflicts with the definition at") {
		t.Errorf(`Load() with a conflicting policy = %v, want "conflicts with the definition at"`, err)
	}
}

// TestConflictingMeshConfigsLoadSeparately verifies that LoadPerOverlay returns
// a separate OverlayManifests for each of the conflicting MeshConfigs in a
// repository. It also verifies that unknown MeshConfig fields from other Istio
// releases are ignored unless they affect authorization.
func TestConflictingMeshConfigsLoadSeparately(t *testing.T) {
	mesh := func(text string) string {
		return "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: istio, namespace: istio-system}\ndata:\n  " +
			"mesh: |\n    " + text
	}
	dir := writeFileTree(t, map[string]string{
		"p.yaml": buildPolicyYAMLWithName("one"),
		"old/mesh.yaml": mesh("{trustDomain: old.example, disablePolicyChecks: true, protocolDetectionTimeout: " +
			"100ms, defaultConfig: {parentShutdownDuration: 1m}}"),
		"new/mesh.yaml": mesh("trustDomain: new.example"),
	})
	all, err := LoadPerOverlay([]string{dir}, Options{}, "")
	testutil.NoError(t, err)
	if len(all) != 2 {
		t.Fatalf("LoadPerOverlay() returned %d sets, want 2", len(all))
	}
	for i, want := range []string{"new.example", "old.example"} {
		if got := all[i].TrustDomains()[0]; got != want {
			t.Errorf("set %d: trust domain = %q, want %q", i, got, want)
		}
	}
	_, err = Load([]string{writeFileTree(t, map[string]string{"mesh.yaml": mesh("trustDomian: a.example")})}, Options{})
	if err == nil || !strings.Contains(err.Error(), "did you mean trustDomain?") {
		t.Errorf(`Load() with a misspelled field = %v, want "did you mean trustDomain?"`, err)
	}
}

// TestKustomizationIsBuilt verifies that a kustomization is built if it
// modifies objects and Options.BuildKustomization is set. One that only lists
// files is not built, because reading the files preserves their locations.
func TestKustomizationIsBuilt(t *testing.T) {
	built := 0
	o := Options{
		SkipUnreadable: true,
		BuildKustomization: func(string) ([]byte, error) {
			built++
			return []byte(buildPolicyYAMLWithName("built")), nil
		},
	}
	for kustomization, want := range map[string]string{
		"resources: [p.yaml]": "p", "resources: [p.yaml]\nnamePrefix: x-": "built",
	} {
		set, err := Load([]string{
			writeFileTree(t, map[string]string{"p.yaml": buildPolicyYAMLWithName("p"), "kustomization.yaml": kustomization}),
		}, o)
		if err != nil {
			t.Errorf("%q: Load() failed: %v", kustomization, err)
			continue
		}
		if len(set.Policies) != 1 {
			t.Errorf("%q: number of policies = %d, want 1", kustomization, len(set.Policies))
			continue
		}
		if set.Policies[0].Name != want {
			t.Errorf("%q: policy name = %q, want %q", kustomization, set.Policies[0].Name, want)
		}
	}
	if built != 1 {
		t.Errorf("the kustomization was built %d times, want 1", built)
	}
}

// TestServiceWithoutNamespaceGivesError verifies that choosing a Service whose
// manifest has no namespace gives an error that explains how to set one.
func TestServiceWithoutNamespaceGivesError(t *testing.T) {
	sources := []SourceFile{
		{
			Name: "in.yaml",
			Data: []byte("apiVersion: v1\nkind: Service\nmetadata: {name: cart}\n---\napiVersion: v1\nkind: " +
				"Service\nmetadata: {name: other, namespace: shop}\n"),
		},
	}
	for namespace, want := range map[string]string{"": "use -n shop to set the default namespace", "shop": ""} {
		set, err := Read(sources, Options{Namespace: namespace})
		testutil.NoError(t, err)
		_, err = set.ChooseTarget(TargetOptions{TargetName: "Service/shop/cart"})
		if (err != nil) != (want != "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("ChooseTarget() with namespace %q: error = %v, want %q", namespace, err, want)
		}
	}
}

// TestUnbuiltKustomizationErrors verifies two error messages for loading a
// kustomize directory without running kustomize. In the first case, the
// directory has no manifests, only references to other locations. In the second
// case, a Service is not found because only kustomize would set its namespace.
func TestUnbuiltKustomizationErrors(t *testing.T) {
	dir := writeFileTree(t, map[string]string{
		"env/kustomization.yaml":  "namespace: shop\nresources: [../base, https://example.invalid/crds]\n",
		"base/kustomization.yaml": "resources: [cart.yaml]\nlabels: [{pairs: {a: b}}]\n",
		"base/cart.yaml": "apiVersion: v1\nkind: Service\nmetadata: {name: cart}\n---\napiVersion: " +
			"v1\nkind: Service\nmetadata: {name: other, namespace: shop}\n",
	})
	_, err := Load([]string{filepath.Join(dir, "env")}, Options{})
	if err == nil || !strings.Contains(err.Error(), "has only external resources") {
		t.Errorf(`Load() error = %v, want "has only external resources"`, err)
	}
	set, err := Load([]string{dir}, Options{})
	testutil.NoError(t, err)
	_, err = set.ChooseTarget(TargetOptions{TargetName: "Service/shop/cart"})
	if err == nil ||
		!strings.Contains(err.Error(), "Service/default/cart is, and "+
			"a kustomization may change its namespace") {
		t.Errorf("ChooseTarget() error = %v, want a hint that a kustomization may change the namespace", err)
	}
}
