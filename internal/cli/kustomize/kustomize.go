// Package kustomize builds kustomizations as kubectl does, provided that they
// need only local files. It runs no other program and does not use the network.
package kustomize

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"sigs.k8s.io/kustomize/api/krusty"
	"sigs.k8s.io/kustomize/api/types"
	"sigs.k8s.io/kustomize/kyaml/filesys"
	"sigs.k8s.io/yaml"
)

// Build returns the YAML that "kubectl kustomize" would print for dir. It
// returns an error if the kustomization needs anything other than local files.
func Build(dir string) ([]byte, error) {
	if err := checkOnlyLocalReferences(dir, map[string]bool{}); err != nil {
		return nil, err
	}
	options := krusty.MakeDefaultOptions()
	options.Reorder = krusty.ReorderOptionUnspecified // as in kubectl; otherwise sortOptions logs a warning
	objects, err := krusty.MakeKustomizer(options).Run(filesys.MakeFsOnDisk(), dir)
	if err != nil {
		return nil, err
	}
	return objects.AsYaml()
}

// checkOnlyLocalReferences returns an error if the kustomization in dir, or one
// that it includes, refers to anything that is not a local file or directory.
// kustomize would try to fetch such a reference.
func checkOnlyLocalReferences(dir string, seen map[string]bool) error {
	if dir = filepath.Clean(dir); seen[dir] {
		return nil
	}
	seen[dir] = true
	k, err := readKustomization(dir)
	if err != nil {
		return err
	}
	for _, name := range referencedFiles(k) {
		if remoteURLPattern.MatchString(name) {
			return fmt.Errorf("%s refers to %s, which is not available locally", dir, name)
		}
	}
	for _, list := range [][]string{
		k.Resources,
		k.Bases, //nolint:staticcheck // deprecated but still in use
		k.Components, k.Generators, k.Transformers, k.Validators, k.Configurations, k.Crds,
	} {
		for _, name := range list {
			path := filepath.Join(dir, name)
			info, err := os.Stat(path)
			switch {
			case err != nil:
				return fmt.Errorf("%s refers to %s, which is not available locally", dir, name)
			case !info.IsDir():
			default:
				if err := checkOnlyLocalReferences(path, seen); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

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
