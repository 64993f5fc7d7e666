package manifest

import (
	"cmp"
	"errors"
	"path/filepath"
	"slices"
	"strings"
)

// A repository can define one object differently in several overlays, examples
// or exercises. Only one of these definitions is applied at a time, so each is
// loaded into a separate Set, together with all objects that do not conflict
// with it.

// An OverlayManifests holds the manifests of one kustomize overlay or
// environment in a repository. Unlike the repository as a whole, it has only
// one definition of each object.
type OverlayManifests struct {
	// OverlayPath is the directory or file that identifies the variant. It is
	// empty if the input has no conflicting definitions.
	OverlayPath string
	*Set
}

// maxLoadedOverlays limits how many overlays or environments of a repository
// LoadPerOverlay loads. Each of them requires decoding the objects again.
const maxLoadedOverlays = 30

// LoadPerOverlay is like [Load], but returns a separate set of manifests for
// each kustomize overlay or environment directory, such as staging and prod.
// Use it for a repository in which those directories define the same policies,
// Gateways or MeshConfigs differently. Every definition appears in at least one
// result.
//
// If dir is not empty, only the overlay in that directory is returned.
// LoadPerOverlay returns an error if there are more than 30 overlays, or if a
// single file contains conflicting definitions.
func LoadPerOverlay(paths []string, o Options, dir string) ([]OverlayManifests, error) {
	if dir != "" {
		o.variant = &chosenVariant{name: filepath.Clean(dir)}
	}
	input := planInput(paths, o)
	set, err := input.read(input.steps)
	l := multiEnvironmentLoader{
		input:           input,
		overlappingDirs: map[[2]string]bool{},
		deployments:     map[string]bool{},
		loaded:          map[string]bool{},
	}
	if err == nil { // no conflicts, so there is one variant
		return []OverlayManifests{{Set: set}}, nil
	}
	if !l.recordOverlap(err) {
		return nil, err
	}
	if o.Cache == nil {
		input.options.Cache = NewParseCache()
	}
	var out []OverlayManifests
	if dir != "" {
		if i := slices.IndexFunc(l.conflictingDirs, o.variant.matches); i >= 0 {
			dir = l.conflictingDirs[i]
		} else if dir = o.variant.deployment; dir != "" {
			l.conflictingDirs = append(l.conflictingDirs, dir)
		} else {
			return nil, &UnknownOverlayError{o.variant.name, slices.Sorted(slices.Values(l.conflictingDirs))}
		}
		set, _, err := l.loadEnvironmentManifests(dir)
		if err != nil {
			return nil, err
		}
		return []OverlayManifests{{OverlayPath: dir, Set: set}}, nil
	}
	for i := 0; i < len(l.conflictingDirs); i++ { // Loading can find more of them.
		variantDir := l.conflictingDirs[i]
		if l.loaded[variantDir] {
			continue
		}
		set, taken, err := l.loadEnvironmentManifests(variantDir)
		if err != nil {
			return nil, err
		}
		for _, f := range taken {
			l.loaded[f] = true
		}
		if out = append(out, OverlayManifests{OverlayPath: variantDir, Set: set}); len(out) > maxLoadedOverlays {
			return nil, errors.New("the input has more than 30 overlays or environments that define the same resources; " +
				"run the command on each directory separately")
		}
	}
	l.reportFilesInNoVariant(out)
	return out, nil
}

// reportFilesInNoVariant adds the files that every variant leaves out to the
// opaque input.
func (l *multiEnvironmentLoader) reportFilesInNoVariant(all []OverlayManifests) {
	for _, step := range l.input.steps {
		if !step.done && isManifest(step.path) {
			text := readFileWithinLimit(step.path)
			lost := Skipped{File: step.path, Reason: "is not part of any variant; run the command on its directory separately"}
			lost = lost.with(placement{}, text, l.input.meshFiles.evidenceInFile(step.path, text))
			for _, v := range all {
				v.OpaqueInputs = append(v.OpaqueInputs, lost)
			}
		}
	}
}

// A chosenVariant is the overlay that the user asked for.
type chosenVariant struct {
	name       string
	deployment string // a deployment that matches, once Load has found one
}

// matches reports whether c names dir. A suffix of the path is enough, so that
// one name works for two checkouts of a repository.
func (c *chosenVariant) matches(dir string) bool {
	return dir == c.name || strings.HasSuffix(dir, string(filepath.Separator)+c.name)
}

// An UnknownOverlayError reports that the directory passed to [LoadPerOverlay]
// is not one of the overlays or environments in the manifests.
type UnknownOverlayError struct {
	Dir string
	// KnownDirs lists the directories that can be chosen.
	KnownDirs []string
}

func (e *UnknownOverlayError) Error() string {
	return "the input has no overlay or environment in " + e.Dir + "; choose one of these with --variant:\n  " + strings.Join(e.KnownDirs, "\n  ")
}

// A multiEnvironmentLoader loads a repository whose directories define the same
// Kubernetes object in different ways, such as staging/ and prod/. It records
// which pairs of directories conflict, so that the two are never loaded
// together.
type multiEnvironmentLoader struct {
	input           *inputFileWalker
	conflictingDirs []string // in input order
	overlappingDirs map[[2]string]bool
	deployments     map[string]bool // the conflictingDirs that are deployments
	loaded          map[string]bool // those that an earlier variant includes
}

// recordOverlap extracts from the load error err the pairs of directories that
// define the same object differently, and stores them in l. It returns false if
// loading the directories separately would not fix err. That is the case if err
// includes any other problem, or if both definitions are in one file.
func (l *multiEnvironmentLoader) recordOverlap(err error) bool {
	var all Errors
	if !errors.As(err, &all) {
		return false
	}
	for _, e := range all {
		a, b := e.conflictingDirs[0], e.conflictingDirs[1]
		if a == b && (e.conflictingFile == "" || e.conflictingFile == e.File) {
			return false
		}
		cutA, cutB := cutPathsAfterFirstDifference(e.conflictingFile, e.File)
		if a == b {
			a = ""
			b = ""
		}
		l.deployments[a] = true
		l.deployments[b] = true
		a = cmp.Or(a, cutA)
		b = cmp.Or(b, cutB)
		for _, f := range []string{a, b} {
			if !slices.Contains(l.conflictingDirs, f) {
				l.conflictingDirs = append(l.conflictingDirs, f)
			}
		}
		l.overlappingDirs[[2]string{a, b}] = true
		l.overlappingDirs[[2]string{b, a}] = true
	}
	return true
}

// excludes reports whether a and b cannot be in one variant. A path inherits the
// conflicts of the directories above it, because excluding one of those would
// exclude the path too.
func (l *multiEnvironmentLoader) excludes(a, b string) bool {
	others := l.withParents(b)
	return slices.ContainsFunc(l.withParents(a), func(x string) bool {
		return slices.ContainsFunc(others, func(y string) bool { return l.overlappingDirs[[2]string{x, y}] })
	})
}

// withParents returns path and the directories above it that are not deployments.
// Skipping a deployment does not affect the others in its directory.
func (l *multiEnvironmentLoader) withParents(path string) []string {
	all := []string{path}
	for filepath.Dir(path) != path {
		if path = filepath.Dir(path); !l.deployments[path] {
			all = append(all, path)
		}
	}
	return all
}

// cutPathsAfterFirstDifference returns the paths a and b up to and including
// the first element in which they differ.
func cutPathsAfterFirstDifference(a, b string) (string, string) {
	x := strings.Split(filepath.Clean(a), string(filepath.Separator))
	y := strings.Split(filepath.Clean(b), string(filepath.Separator))
	n := 0
	for n < len(x)-1 && n < len(y)-1 && x[n] == y[n] {
		n++
	}
	join := func(s []string) string { return strings.Join(s[:n+1], string(filepath.Separator)) }
	return join(x), join(y)
}

// loadEnvironmentManifests reads the manifests for one environment, such as the
// directory prod/ given in variantDir. It reads all of the input, but
// skips directories that define the same objects differently, such as staging/.
// The second result lists variantDir and the other directories with known
// conflicts that were included.
func (l *multiEnvironmentLoader) loadEnvironmentManifests(variantDir string) (*Set, []string, error) {
	for {
		taken, left := []string{variantDir}, map[string]bool{}
		// Prefer the same environment of other applications, and then those
		// that no variant has covered yet.
		rank := func(dir string) int {
			switch {
			case filepath.Base(dir) == filepath.Base(variantDir):
				return 0
			case !l.loaded[dir]:
				return 1
			}
			return 2
		}
		for _, f := range slices.SortedStableFunc(slices.Values(l.conflictingDirs), func(a, b string) int {
			return rank(a) - rank(b)
		}) {
			if f == variantDir {
				continue
			}
			if slices.ContainsFunc(taken, func(t string) bool { return l.excludes(t, f) }) {
				left[f] = true
			} else {
				taken = append(taken, f)
			}
		}
		steps := slices.DeleteFunc(slices.Clone(l.input.steps), func(step *readStep) bool {
			return left[step.deployment] || slices.ContainsFunc(l.withParents(step.path), func(path string) bool {
				// The caller says that its paths are applied together.
				return left[path] && !l.deployments[path] && !slices.Contains(l.input.paths, path)
			})
		})
		known := len(l.overlappingDirs)
		set, err := l.input.read(steps)
		if err == nil {
			for _, step := range steps {
				step.done = true
			}
			return set, taken, nil
		}
		// Without a new conflict, the variants cannot be separated.
		if !l.recordOverlap(err) || len(l.overlappingDirs) == known {
			return nil, nil, err
		}
	}
}
