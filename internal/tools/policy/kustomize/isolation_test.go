package kustomize

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"sigs.k8s.io/kustomize/api/types"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A tripwire notices connections to its server, and replaces the programs that
// kustomize can run.
type tripwire struct {
	address     string
	connections atomic.Int64
	ran         string // a file that the programs create
}

func newTripwire(t *testing.T) *tripwire {
	bin := t.TempDir()
	w := &tripwire{ran: filepath.Join(bin, "ran")}
	for _, name := range []string{"git", "helm", "docker", "plugin"} {
		testutil.NoError(t, os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\necho $0 >"+w.ran+"\nexit 1\n"), 0o700))
	}
	t.Setenv("PATH", bin)
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			w.connections.Add(1)
		}
	}
	server.Config.SetKeepAlivesEnabled(false)
	server.Start()
	t.Cleanup(server.Close)
	w.address = server.Listener.Addr().String()
	return w
}

// build builds dir, and fails the test if that has used the network or a program.
func (w *tripwire) build(t *testing.T, dir string, input any) error {
	t.Helper()
	_, err := Build(dir)
	if n := w.connections.Swap(0); n > 0 {
		t.Errorf("Build() opened %d connections for %q", n, input)
	}
	if program, err := os.ReadFile(w.ran); err == nil {
		t.Errorf("Build() ran %s for %q", program, input)
		testutil.NoError(t, os.Remove(w.ran))
	}
	return err
}

// stringFields returns one YAML value of type typ for each string that it can
// hold, with @ in that place.
func stringFields(typ reflect.Type) (values []string) {
	wrap := func(format string, inner reflect.Type) {
		for _, v := range stringFields(inner) {
			values = append(values, fmt.Sprintf(format, v))
		}
	}
	switch typ.Kind() {
	case reflect.String:
		return []string{"'@'"}
	case reflect.Pointer:
		return stringFields(typ.Elem())
	case reflect.Slice:
		wrap("[%s]", typ.Elem())
	case reflect.Map:
		wrap("{path: %s}", typ.Elem())
	case reflect.Struct:
		for f := range typ.Fields() {
			if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); name != "" {
				wrap("{"+name+": %s}", f.Type)
			} else if f.Anonymous {
				wrap("%s", f.Type)
			}
		}
	default:
	}
	return values
}

// pluginsWithPaths lists the fields of built-in plugins that take a path.
var pluginsWithPaths = []string{
	"kind: PatchTransformer\npath: '@'",
	"kind: PatchJson6902Transformer\ntarget: {name: read}\npath: '@'",
	"kind: PatchStrategicMergeTransformer\npaths: ['@']",
	"kind: ReplacementTransformer\nreplacements: [{path: '@'}]",
	"kind: ValueAddTransformer\ntargetFilePath: '@'",
	"kind: ConfigMapGenerator\nfiles: ['key=@']",
	"kind: ConfigMapGenerator\nenvs: ['@']",
	"kind: SecretGenerator\nfiles: ['key=@']",
	"kind: SecretGenerator\nenvs: ['@']",
	"kind: HelmChartInflationGenerator\nname: a\nrepo: '@'",
	"kind: HelmChartInflationGenerator\nname: a\nvaluesFile: '@'",
	"kind: HelmChartInflationGenerator\nname: a\nadditionalValuesFiles: ['@']",
}

const pluginHeader = "apiVersion: builtin\nmetadata: {name: a}\n"

// pluginFiles returns the ways to configure a plugin whose path is @.
func pluginFiles(plugin string) []map[string]string {
	field := "transformers"
	if strings.Contains(plugin, "Generator") {
		field = "generators"
	}
	plugin = pluginHeader + plugin
	head := "resources: [policy.yaml]\n" + field
	return []map[string]string{
		{"kustomization.yaml": head + ": [plugin.yaml]", "plugin.yaml": plugin},
		{"kustomization.yaml": head + fmt.Sprintf(": [%q]", plugin)},
		{"kustomization.yaml": head + ": [p]", "p/kustomization.yaml": "resources: [plugin.yaml]", "p/plugin.yaml": plugin},
	}
}

// TestBuildStaysLocal puts a remote address into every string of a kustomization
// and every path of a built-in plugin, at a random depth of overlays.
func TestBuildStaysLocal(t *testing.T) {
	w := newTripwire(t)
	var inputs []map[string]string
	for _, text := range stringFields(reflect.TypeFor[types.Kustomization]()) {
		// With a resource, the build would load the slow OpenAPI schema.
		inputs = append(inputs, map[string]string{"kustomization.yaml": text})
	}
	fields := len(inputs)
	for _, plugin := range pluginsWithPaths {
		inputs = append(inputs, pluginFiles(plugin)...)
	}
	addresses := []string{
		"http://%s/a.yaml", "HTTP://%s/a.yaml", "https://%s/org/repo//dir?ref=v1", "ssh://git@%s/org/repo", "git@%s/org/repo",
	}
	r := rand.New(rand.NewPCG(1, 4))
	for round := range testutil.Scaled(10) {
		for i, input := range inputs {
			address := fmt.Sprintf(addresses[r.IntN(min(2+3*round, len(addresses)))], w.address)
			files := map[string]string{}
			dir := ""
			for range r.IntN(3) {
				files[dir+"kustomization.yaml"] = "resources: [base]"
				dir += "base/"
			}
			for name, text := range input {
				files[dir+name] = strings.ReplaceAll(text, "@", address)
			}
			files[dir+"policy.yaml"] = policyYAML
			err := w.build(t, writeTempFiles(t, files), files)
			isDownload := i >= fields && strings.HasSuffix(address, ".yaml")
			if _, ok := errors.AsType[*manifest.BuildError](err); !ok && isDownload {
				t.Errorf("Build() of %q: error = %v, want a BuildError", files, err)
			}
		}
	}
}

// No file has the URL, because the kustomization of the plugin assembles it.
func TestBuildFetchesNoComputedURL(t *testing.T) {
	w := newTripwire(t)
	files := map[string]string{
		"kustomization.yaml": "transformers: [p]",
		"p/plugin.yaml":      pluginHeader + "kind: PatchTransformer\npath: x://" + w.address + "/a.yaml\npatch: ''",
		"p/kustomization.yaml": "resources: [plugin.yaml]\nlabels: [{pairs: {scheme: http}}]\n" +
			"replacements: [{source: {name: a, fieldPath: metadata.labels.scheme}, " +
			"targets: [{select: {name: a}, fieldPaths: [path], options: {delimiter: ':', index: 0}}]}]",
	}
	err := w.build(t, writeTempFiles(t, files), files)
	if want := "http://" + w.address + "/a.yaml, which is not available locally"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("Build() error = %v, want %q", err, want)
	}
}

func TestBuildRunsNoProgram(t *testing.T) {
	w := newTripwire(t)
	repo := "git@" + w.address + "/org/repo"
	function := func(runtime string) string {
		return "apiVersion: example.com/v1\nkind: A\nmetadata: {name: a, annotations: {config.kubernetes.io/function: '" + runtime + "'}}"
	}
	for _, files := range []map[string]string{
		{"kustomization.yaml": "resources: ['" + repo + "']", repo + "/kustomization.yaml": "resources: []"},
		{"kustomization.yaml": "components: ['" + repo + "']", repo + "/kustomization.yaml": "resources: []"},
		{"kustomization.yaml": "bases: ['" + repo + "']", repo: "not: [yaml"},
		{"kustomization.yaml": "generators: ['" + repo + "']", repo: "not: [yaml"},
		{"kustomization.yaml": "transformers: ['" + repo + "']", repo: "not: [yaml"},
		{"kustomization.yaml": "validators: ['" + repo + "']", repo: "not: [yaml"},
		{"kustomization.yaml": "resources: [a.yaml]", "a.yaml": "", "Kustomization": "resources: ['" + repo + "']"},
		{"kustomization.yaml": "helmCharts: [{name: a}]"},
		{"kustomization.yaml": "generators: [a.yaml]", "a.yaml": function("exec: {path: plugin}")},
		{"kustomization.yaml": "generators: [a.yaml]", "a.yaml": function("container: {image: a}")},
	} {
		if _, ok := errors.AsType[*manifest.BuildError](w.build(t, writeTempFiles(t, files), files)); !ok {
			t.Errorf("Build() of %q returned no BuildError", files)
		}
	}

	// Kustomize resolves a symbolic link before "..".
	dir := writeTempFiles(t, map[string]string{
		"kustomization.yaml":           "resources: [link]",
		"base/kustomization.yaml":      "resources: []",
		"deep/app/kustomization.yaml":  "resources: [../base]",
		"deep/base/other.txt":          "resources: ['" + repo + "']",
		repo + "/x/kustomization.yaml": "namespace: a",
	})
	testutil.NoError(t, os.Symlink("deep/app", filepath.Join(dir, "link")))
	testutil.NoError(t, os.Symlink("other.txt", filepath.Join(dir, "deep/base/kustomization.yaml")))
	if _, ok := errors.AsType[*manifest.BuildError](w.build(t, dir, "symbolic links")); !ok {
		t.Error("Build() through symbolic links returned no BuildError")
	}
	t.Chdir(dir)
	testutil.NoError(t, w.build(t, repo+"/x", "a directory named like a repository"))
}

func TestBuildErrorHasFlags(t *testing.T) {
	for text, want := range map[string][]string{
		"patches: [{path: ../a.yaml}]":                        {"--load-restrictor=LoadRestrictionsNone"},
		"transformers: [outside.yaml]":                        {"--load-restrictor=LoadRestrictionsNone"},
		"generators: [helm.yaml]":                             {"--enable-helm"},
		"generators: [other.yaml]":                            {"--enable-alpha-plugins"},
		"resources: [../chart]\npatches: [{path: ../a.yaml}]": {"--enable-helm", "--load-restrictor=LoadRestrictionsNone"},
		"resources: [../chart] # not ../a.yaml":               {"--enable-helm"},
	} {
		dir := writeTempFiles(t, map[string]string{
			"a.yaml":                   policyYAML,
			"chart/kustomization.yaml": "helmCharts: [{name: a}]",
			"app/kustomization.yaml":   text,
			"app/outside.yaml":         pluginHeader + "kind: PatchTransformer\npath: ../a.yaml",
			"app/helm.yaml":            pluginHeader + "kind: HelmChartInflationGenerator\nname: a",
			"app/other.yaml":           "apiVersion: example.com/v1\nkind: A\nmetadata: {name: a}",
		})
		_, err := Build(filepath.Join(dir, "app"))
		if needs, ok := errors.AsType[*manifest.BuildError](err); !ok || !slices.Equal(needs.Flags, want) {
			t.Errorf("Build() of %q: error = %#v, want the flags %q", text, err, want)
		}
	}
}

func TestBuildReportsMistakes(t *testing.T) {
	for text, want := range map[string]string{
		"resources: [gone.yaml]": "refers to gone.yaml, which does not exist",
		"resourcse: []":          `kustomization.yaml: invalid Kustomization: json: unknown field "resourcse"`,
		"resources: [.]":         "cycle detected",
	} {
		_, err := Build(writeTempFiles(t, map[string]string{"kustomization.yaml": text}))
		if _, needs := errors.AsType[*manifest.BuildError](err); needs || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("Build() of %q: error = %v, want %q", text, err, want)
		}
	}
}

func TestBuildPrintsNoWarnings(t *testing.T) {
	stderr := os.Stderr
	defer func() { os.Stderr = stderr }()
	os.Stderr = testutil.Must(os.Create(filepath.Join(t.TempDir(), "stderr")))
	defer func() { _ = os.Stderr.Close() }()
	_, err := Build(writeTempFiles(t, map[string]string{"kustomization.yaml": "commonLabels: {a: b}"}))
	testutil.NoError(t, err)
	if text := testutil.Must(os.ReadFile(os.Stderr.Name())); len(text) > 0 {
		t.Errorf("Build() printed %q, want nothing", text)
	}
}

func TestBuildRunsInlineGenerator(t *testing.T) {
	out, err := Build(writeTempFiles(t, map[string]string{
		"kustomization.yaml": fmt.Sprintf("generators: [%q]", pluginHeader+"kind: ConfigMapGenerator\nliterals: [a=http://b]"),
	}))
	if err != nil || !strings.Contains(string(out), "kind: ConfigMap") {
		t.Errorf("Build() = %s, %v, want a ConfigMap", out, err)
	}
}

// Builds must not disturb each other or the rest of the process.
func TestConcurrentBuilds(t *testing.T) {
	stderr := os.Stderr
	defer func() { os.Stderr = stderr }()
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	dir := writeTempFiles(t, map[string]string{"policy.yaml": policyYAML, "kustomization.yaml": "resources: [policy.yaml]"})
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 20 {
				if _, err := Build(dir); err != nil {
					t.Error(err)
				}
				if resp, err := http.Get(server.URL); err != nil {
					t.Errorf("a request during a build failed: %v", err)
				} else {
					_ = resp.Body.Close()
				}
			}
		})
	}
	wg.Wait()
	if os.Stderr != stderr {
		t.Errorf("os.Stderr is now %s", os.Stderr.Name())
	}
}

func TestBuildIgnoresReplacedTransport(t *testing.T) {
	w := newTripwire(t)
	original, replaced := http.DefaultTransport, &http.Transport{}
	http.DefaultTransport = replaced
	defer func() { http.DefaultTransport = original }()
	files := map[string]string{"kustomization.yaml": "patches: [{path: 'http://" + w.address + "/a.yaml'}]"}
	if err := w.build(t, writeTempFiles(t, files), files); err == nil {
		t.Error("Build() succeeded, want an error")
	}
	if http.DefaultTransport != replaced {
		t.Error("Build() did not restore http.DefaultTransport")
	}
}

// A package with Go filters can replace http.DefaultTransport before this one is
// initialized.
func TestGuardAcceptsAnyTransport(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	for _, rt := range []http.RoundTripper{&http.Transport{}, struct{ http.RoundTripper }{}} {
		client := http.Client{Transport: guard(rt)}
		resp, err := client.Get(server.URL)
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
	}
}
