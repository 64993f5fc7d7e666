package policyfile

import (
	"path/filepath"

	"github.com/gowaypoint/gowaypoint/internal/lazyregexp"
)

// A rootKustomization is one that no other kustomization includes.
type rootKustomization struct {
	name string
	// includes holds the files and kustomizations that it refers to, at any depth.
	includes    map[string]bool
	isComponent bool
}

// roots returns the root kustomizations among those that c has checked.
func (c *kustomizationChecker) roots() (all []rootKustomization) {
	isIncluded := map[string]bool{}
	for _, names := range c.references {
		for _, name := range names {
			isIncluded[name] = true
		}
	}
	for _, name := range c.kustomizations {
		if isIncluded[name] {
			continue
		}
		k := rootKustomization{name, map[string]bool{}, c.isComponent[name]}
		for queue := []string{name}; len(queue) > 0; queue = queue[1:] {
			if next := filepath.Clean(queue[0]); !k.includes[next] {
				k.includes[next] = true
				queue = append(queue, c.references[queue[0]]...)
			}
		}
		all = append(all, k)
	}
	return all
}

var overlayDirPattern = lazyregexp.New(
	`(^|/)(overlays?|envs?|environments|clusters)/[^/]+$|(^|[-/])(dev|development|local|test|qa|stage|staging|prod|production)(-[^/]*)?$`)

// subjects returns what k deploys. Kustomizations with a common subject are
// overlays, of which only one is applied. Others are applied side by side, even
// if they share a policy.
func (k *rootKustomization) subjects(contents map[string]fileContents) map[string]bool {
	var subjects, applications, policies []string
	if dir := filepath.Dir(k.name); overlayDirPattern().MatchString(filepath.ToSlash(dir)) {
		subjects = append(subjects, filepath.Dir(dir))
	}
	for name := range k.includes {
		applications = append(applications, contents[name].applications...)
		policies = append(policies, contents[name].policies...)
		if filepath.Base(filepath.Dir(name)) == "base" {
			subjects = append(subjects, name)
		}
	}
	if applications == nil {
		return setOf(append(subjects, policies...))
	}
	return setOf(append(subjects, applications...))
}

// doubtfulFiles maps the clean name of each file that a kustomization leaves
// out, or that only some overlays include, to a message with the remedy.
func (f *policyFilesSnapshot) doubtfulFiles(contents map[string]fileContents) map[string]string {
	byDir := map[string]string{}
	for _, name := range f.kustomizations {
		byDir[filepath.Dir(name)] = name
	}
	enclosing := func(name string) string {
		for name != filepath.Dir(name) && filepath.Base(name) != ".." {
			name = filepath.Dir(name)
			if k := byDir[name]; k != "" {
				return k
			}
		}
		return ""
	}
	overlays := map[string][]rootKustomization{} // by subject
	used := map[string]bool{}
	for _, k := range f.roots {
		for subject := range k.subjects(contents) {
			overlays[subject] = append(overlays[subject], k)
		}
		isLeftOut := enclosing(filepath.Dir(k.name)) != "" || (k.isComponent && len(f.roots) > 1)
		for name := range k.includes {
			used[name] = used[name] || !isLeftOut
		}
	}
	isPartial := filesOfSomeOverlays(overlays)
	doubts := map[string]string{}
	for _, source := range f.sources {
		switch name := filepath.Clean(source.Name); {
		case !source.FoundByDirectoryWalk: // The caller named it.
		case isPartial[name]:
			doubts[name] = name + ": only some overlays include the file: load one overlay and its bases"
		case !used[name] && enclosing(name) != "":
			doubts[name] = name + ": the kustomization leaves the file out: add it to the resources, or remove it"
		}
	}
	return doubts
}

// filesOfSomeOverlays returns the files that some overlays of a subject include,
// and others do not.
func filesOfSomeOverlays(overlays map[string][]rootKustomization) map[string]bool {
	files := map[string]bool{}
	compared := map[[2]string]bool{}
	for _, group := range overlays {
		for i, k := range group {
			next := group[(i+1)%len(group)]
			if pair := [2]string{k.name, next.name}; !compared[pair] {
				compared[pair] = true
				for name := range k.includes {
					files[name] = files[name] || !next.includes[name]
				}
			}
		}
	}
	return files
}
