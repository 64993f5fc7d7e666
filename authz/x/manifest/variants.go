package manifest

import (
	"errors"
	"maps"
	"path/filepath"
	"slices"
	"strings"
)

// Repositories have one object in several versions: in overlays, in examples, in exercises. Only one of them is applied, so that each is a set of its own,
// with all that lies beside and has one version.

// Version is the input with one version of each object.
type Variant struct {
	// Folder, or file, that this version is named by; "" if the input has no object in several versions.
	Dir string
	// Built says that it is what the kustomization of Folder makes.
	IsBuiltOverlay bool
	*Set
}

// mostVersions bounds how often the input is read.
const maxVariants = 30

// LoadVersions is Load for an input that may have policies, Gateways or MeshConfigs in several versions: one set for each, of which every version is in
// one at least. With a folder, only the version of it. More than 30 versions are an error, and so are two in one file.
func LoadVariants(paths []string, o Options, dir string) ([]Variant, error) {
	if overlay := findOverlay(paths, dir); overlay != "" && o.Kustomize != nil {
		set, err := loadOverlay(paths, o, overlay)
		return []Variant{{overlay, true, set}}, err
	}
	all, err := loadConflictingVariants(paths, o, dir)
	if err != nil || !o.BuildOverlays || o.Kustomize == nil || dir != "" {
		return all, err
	}
	done := map[string]bool{}
	for _, v := range all {
		for _, overlay := range v.policyOverlays {
			if done[overlay] || slices.Contains(paths, overlay) { // one that is named is built if it can be
				continue
			}
			done[overlay] = true
			if set, err := loadOverlay(paths, o, overlay); err == nil && len(set.policyOverlays) == 0 { // else it stays one of Kustomized, of which users are warned
				all = append(all, Variant{overlay, true, set})
			}
		}
	}
	// The patches of a built overlay, and of its bases and components, are
	// covered by its variant.
	covered := map[string]bool{}
	for _, v := range all {
		if v.IsBuiltOverlay {
			maps.Copy(covered, loadKustomizeSources(v.Dir).visitedDirs)
		}
	}
	for _, v := range all {
		v.Skipped = slices.DeleteFunc(v.Skipped, func(k SkippedInput) bool {
			return k.overlay != "" && covered[filepath.Clean(k.overlay)]
		})
	}
	return all, nil
}

// overlayIn finds a folder of the input whose kustomization patches policies, by its path or by the rest of that; "" if it is none.
func findOverlay(paths []string, dir string) string {
	for _, path := range paths {
		for _, overlay := range []string{filepath.Join(path, dir), dir} {
			within, err := filepath.Rel(path, overlay)
			if dir == "" || err != nil || !filepath.IsLocal(within) {
				continue
			}
			if merged, others := policyPatches(overlay); len(merged)+len(others) > 0 {
				return filepath.Clean(overlay)
			}
		}
	}
	return ""
}

// loadOverlay reads what a kustomization builds in place of the folder that it lies in, and all other input as it is.
func loadOverlay(paths []string, o Options, overlay string) (*Set, error) {
	others := slices.DeleteFunc(slices.Clone(paths), func(path string) bool {
		within, err := filepath.Rel(path, overlay)
		return path == "-" && o.BuildOverlays || err == nil && filepath.IsLocal(within) // standard input is read once
	})
	return Load(append(others, overlay), o)
}

func loadConflictingVariants(paths []string, o Options, dir string) ([]Variant, error) {
	set, err := Load(paths, o)
	v := variantLoader{conflicts: map[[2]string]bool{}}
	if err == nil { // there is nothing to choose
		return []Variant{{Set: set}}, nil
	}
	if !v.recordConflicts(err) {
		return nil, err
	}
	if o.Cache == nil {
		o.Cache = NewCache()
	}
	var out []Variant
	done := map[string]bool{}
	for {
		first := dir // with one there is one round
		for _, f := range v.dirs {
			if dir == "" && !done[f] {
				first = f
				break
			}
		}
		if first == "" || dir != "" && len(out) > 0 {
			return out, nil
		}
		if first = filepath.Clean(first); dir != "" { // also by the end of its path, as in two states of a repository
			if i := slices.IndexFunc(v.dirs, func(f string) bool {
				return strings.HasSuffix(f, string(filepath.Separator)+first)
			}); i >= 0 {
				first = v.dirs[i]
			}
		}
		if !slices.Contains(v.dirs, first) {
			return nil, &UnknownVariantError{first, slices.Sorted(slices.Values(v.dirs))}
		}
		set, taken, err := v.load(paths, o, first)
		if err != nil {
			return nil, err
		}
		for _, f := range taken {
			done[f] = true
		}
		if out = append(out, Variant{Dir: first, Set: set}); len(out) > maxVariants {
			return nil, errors.New("the input has more than 30 overlays or environments that define the same " +
				"resources; run the command on each directory separately")
		}
	}
}

// UnknownVersion says that there is no version in the folder that was chosen.
type UnknownVariantError struct {
	Dir string
	// Known are the folders to choose from.
	KnownDirs []string
}

func (e *UnknownVariantError) Error() string {
	return "the input has no overlay or environment in " + e.Dir + "; " +
		"choose one of these with --variant:\n  " + strings.Join(e.KnownDirs, "\n  ")
}

// versions is what is known of folders with different versions.
type variantLoader struct {
	dirs      []string // in the order of the input
	conflicts map[[2]string]bool
}

// learn takes from an error which folders have versions that differ. False: something else is wrong, or both versions are in one file.
func (v *variantLoader) recordConflicts(err error) bool {
	var all Errors
	if !errors.As(err, &all) {
		return false
	}
	for _, e := range all {
		if e.conflictingFile == "" || e.conflictingFile == e.File {
			return false
		}
		a, b := divergingPrefixes(e.conflictingFile, e.File)
		for _, f := range []string{a, b} {
			if !slices.Contains(v.dirs, f) {
				v.dirs = append(v.dirs, f)
			}
		}
		v.conflicts[[2]string{a, b}], v.conflicts[[2]string{b, a}] = true, true
	}
	return true
}

// part gives the first folders, or the files, in which two paths differ.
func divergingPrefixes(a, b string) (string, string) {
	x, y := strings.Split(filepath.Clean(a), string(filepath.Separator)),
		strings.Split(filepath.Clean(b), string(filepath.Separator))
	n := 0
	for n < len(x)-1 && n < len(y)-1 && x[n] == y[n] {
		n++
	}
	join := func(s []string) string { return strings.Join(s[:n+1], string(filepath.Separator)) }
	return join(x), join(y)
}

// load reads one version, and with it all folders that it goes together with.
func (v *variantLoader) load(paths []string, o Options, first string) (*Set, []string, error) {
	for {
		taken, left := []string{first}, map[string]bool{}
		for _, f := range v.dirs {
			switch {
			case f == first:
			case slices.ContainsFunc(taken, func(t string) bool { return v.conflicts[[2]string{t, f}] }):
				left[f] = true
			default:
				taken = append(taken, f)
			}
		}
		with := o
		with.Exclude = slices.Concat(o.Exclude, slices.Sorted(maps.Keys(left)))
		known := len(v.conflicts)
		set, err := Load(paths, with)
		if err == nil {
			set.MatchedExcludes = slices.DeleteFunc(set.MatchedExcludes, func(f string) bool { return left[f] })
			return set, taken, nil
		}
		if !v.recordConflicts(err) || len(v.conflicts) == known { // nothing new: the versions cannot be told apart
			return nil, nil, err
		}
	}
}
