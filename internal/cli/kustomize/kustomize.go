// Package kustomize builds kustomizations as kubectl does, where that needs nothing but the files at hand: no other program, and no network.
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

// Build returns the objects that `kubectl kustomize` makes of a folder, as YAML. An error says what it would take besides.
func Build(dir string) ([]byte, error) {
	if err := checkLocal(dir, map[string]bool{}); err != nil {
		return nil, err
	}
	objects, err := krusty.MakeKustomizer(krusty.MakeDefaultOptions()).Run(filesys.MakeFsOnDisk(), dir)
	if err != nil {
		return nil, err
	}
	return objects.AsYaml()
}

// local returns an error if a kustomization, or one that it builds on, names something that is not in a folder of this machine: kustomize would fetch it.
func checkLocal(dir string, seen map[string]bool) error {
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
		k.Resources, k.Bases, k.Components, k.Generators, k.Transformers, k.Validators, k.Configurations, k.Crds,
	} { //nolint:staticcheck // bases are old, and still in use
		for _, name := range list {
			path := filepath.Join(dir, name)
			info, err := os.Stat(path)
			switch {
			case err != nil:
				return fmt.Errorf("%s refers to %s, which is not available locally", dir, name)
			case !info.IsDir():
			default:
				if err := checkLocal(path, seen); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// address is what kustomize would fetch in place of a file; a generator's may follow a key, as in key=address.
var remoteURLPattern = regexp.MustCompile(`(?i)^([^=]*=)?https?://`)

// files are what a kustomization reads besides resources.
func referencedFiles(k *types.Kustomization) (names []string) {
	for _, p := range slices.Concat(k.Patches, k.PatchesJson6902) { //nolint:staticcheck // old, and still in use
		names = append(names, p.Path)
	}
	for _, p := range k.PatchesStrategicMerge { //nolint:staticcheck // old, and still in use
		names = append(names, string(p)) // or the patch itself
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
		b, err := os.ReadFile(filepath.Join(dir, name)) //nolint:gosec // the user's own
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
