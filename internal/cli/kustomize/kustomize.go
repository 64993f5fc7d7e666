// Package kustomize builds kustomizations as kubectl does, provided that they
// need only local files. It runs no other program and does not use the network.
package kustomize

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/kustomize/api/krusty"
	"sigs.k8s.io/kustomize/api/types"
	"sigs.k8s.io/kustomize/kyaml/filesys"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// Build returns the YAML that "kubectl kustomize" would print for dir. If the
// kustomization needs the network, another program or an option, the error is a
// [manifest.BuildError].
//
// Build redirects [os.Stderr] while it runs, so no other goroutine may use that
// variable.
func Build(dir string) (output []byte, err error) {
	c := checker{seen: map[string]bool{}}
	if err := c.check(dir); err != nil {
		return nil, err
	}
	if c.needs.Err != nil {
		return nil, &c.needs
	}
	defer discardWarnings()()
	// Kustomize panics on some mistakes, such as an empty list item.
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("kustomize crashed on %s: %v", dir, cause)
		}
	}()
	options := krusty.MakeDefaultOptions()
	options.Reorder = krusty.ReorderOptionUnspecified // as in kubectl; otherwise sortOptions logs a warning
	objects, err := krusty.MakeKustomizer(options).Run(filesys.MakeFsOnDisk(), dir)
	switch {
	case err == nil:
		return objects.AsYaml()
	case strings.Contains(err.Error(), "external plugins disabled"):
		return nil, &manifest.BuildError{Flags: []string{"--enable-alpha-plugins"}, Err: err}
	}
	return nil, err
}

// discardWarnings discards the warnings about deprecated fields until restore is
// called. Kustomize writes them to os.Stderr for every build, names no file, and
// has no option to turn them off. Converting the fields first would change the
// output: patchesJson6902 runs after namePrefix but patches before it, and vars
// has no equivalent.
func discardWarnings() (restore func()) {
	null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	if err != nil {
		return func() {}
	}
	stderr := os.Stderr
	os.Stderr = null
	return func() {
		os.Stderr = stderr
		_ = null.Close()
	}
}

// A checker finds what a kustomization needs besides the local files below it.
// Kustomize would try to fetch any reference that is not a local file.
type checker struct {
	seen  map[string]bool
	needs manifest.BuildError
}

// need records a reason why only kubectl can build the kustomization, and the
// flag that it requires, if any.
func (c *checker) need(flag, format string, args ...any) {
	c.needs.Err = cmp.Or(c.needs.Err, fmt.Errorf(format, args...))
	if flag != "" && !slices.Contains(c.needs.Flags, flag) {
		c.needs.Flags = append(c.needs.Flags, flag)
	}
}

// check examines the kustomization in dir and those that it includes. It returns
// an error if kubectl would fail too.
func (c *checker) check(dir string) error {
	if dir = filepath.Clean(dir); c.seen[dir] {
		return nil
	}
	c.seen[dir] = true
	k, err := readKustomization(dir)
	if err != nil {
		return err
	}
	if len(k.HelmCharts)+len(k.HelmChartInflationGenerator) > 0 {
		c.need("--enable-helm", "%s uses a Helm chart", dir)
	}
	checkFile := func(name string) {
		if name != "" && !strings.Contains(name, "\n") && !filepath.IsLocal(name[strings.IndexByte(name, '=')+1:]) {
			c.need("--load-restrictor=LoadRestrictionsNone", "%s refers to the file %s outside it", dir, name)
		}
	}
	for _, name := range referencedFiles(k) {
		if remoteURLPattern.MatchString(name) {
			c.need("", "%s refers to %s, which is not available locally", dir, name)
		} else {
			checkFile(name)
		}
	}
	for _, name := range slices.Concat(k.Resources,
		k.Bases, //nolint:staticcheck // deprecated but still in use
		k.Components, k.Generators, k.Transformers, k.Validators, k.Configurations, k.Crds) {
		path := filepath.Join(dir, name)
		info, err := os.Stat(path)
		switch {
		case err != nil && (strings.Contains(name, "\n") || repositoryPattern.MatchString(name)):
			c.need("", "%s refers to %s, which is not available locally", dir, name)
		case err != nil:
			return fmt.Errorf("%s refers to %s, which does not exist", dir, name)
		case !info.IsDir():
			checkFile(name)
		default:
			if err := c.check(path); err != nil {
				return err
			}
		}
	}
	return nil
}

// repositoryPattern matches a resource that names a host.
var repositoryPattern = regexp.MustCompile(`://|^[\w-]+@|^git::|^\w[\w-]*(\.[\w-]+)+[:/]`)

// remoteURLPattern matches a file reference that kustomize would fetch over the
// network. In a generator, the URL may follow a key, as in key=URL.
var remoteURLPattern = regexp.MustCompile(`(?i)^([^=]*=)?https?://`)

// referencedFiles returns the files that k reads in addition to its resources,
// such as patches and generator inputs.
func referencedFiles(k *types.Kustomization) (names []string) {
	for _, p := range slices.Concat(k.Patches, k.PatchesJson6902) { //nolint:staticcheck // deprecated but still in use
		names = append(names, p.Path)
	}
	for _, p := range k.PatchesStrategicMerge { //nolint:staticcheck // deprecated but still in use
		names = append(names, string(p)) // a file name or an inline patch
	}
	for _, r := range k.Replacements {
		names = append(names, r.Path)
	}
	generators := make([]types.KvPairSources, 0, len(k.ConfigMapGenerator)+len(k.SecretGenerator))
	for i := range k.ConfigMapGenerator {
		generators = append(generators, k.ConfigMapGenerator[i].KvPairSources)
	}
	for i := range k.SecretGenerator {
		generators = append(generators, k.SecretGenerator[i].KvPairSources)
	}
	for i := range generators {
		names = append(append(append(names, generators[i].FileSources...), generators[i].EnvSources...),
			generators[i].EnvSource)
	}
	return append(names, k.OpenAPI["path"])
}

func readKustomization(dir string) (*types.Kustomization, error) {
	for _, name := range []string{"kustomization.yaml", "kustomization.yml", "Kustomization"} {
		b, err := os.ReadFile(filepath.Join(dir, name))
		if os.IsNotExist(err) {
			continue
		}
		k := &types.Kustomization{}
		if err == nil {
			err = yaml.Unmarshal(b, k)
		}
		return k, err
	}
	return nil, fmt.Errorf("%s has no kustomization file", dir)
}
