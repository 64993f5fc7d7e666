package policyfile

import (
	"maps"
	"path/filepath"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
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

// overlayDir returns the directory that holds k and its alternatives, or "" if the
// name of k's directory is not that of an overlay.
func (k *rootKustomization) overlayDir() string {
	if dir := filepath.Dir(k.name); overlayDirPattern().MatchString(filepath.ToSlash(dir)) {
		return filepath.Dir(dir)
	}
	return ""
}

// subjects returns what k deploys. Kustomizations with a common subject are
// overlays, of which only one is applied. Others are applied side by side, even
// if they share a policy.
func (k *rootKustomization) subjects(contents map[string]fileContents) map[string]bool {
	var subjects, applications, policies []string
	if dir := k.overlayDir(); dir != "" {
		subjects = append(subjects, dir)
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

// services returns the Services that the files of k define or target, other than
// the files in skip.
func (k *rootKustomization) services(contents map[string]fileContents, skip map[string]bool) map[string]bool {
	var services []string
	for name := range k.includes {
		if !skip[name] {
			services = append(services, contents[name].services...)
			services = append(services, contents[name].targets...)
		}
	}
	return setOf(services)
}

// rootsThatDeploy returns the roots that define service or, if none does, those
// that have a policy for it.
func (f *policyFilesSnapshot) rootsThatDeploy(service string, contents map[string]fileContents) []rootKustomization {
	var defining, targeting []rootKustomization
	for _, k := range f.roots {
		var defines, targets bool
		for name := range k.includes {
			defines = defines || slices.Contains(contents[name].services, service)
			targets = targets || slices.Contains(contents[name].targets, service)
		}
		switch {
		case f.isLeftOut(&k):
		case defines:
			defining = append(defining, k)
		case targets:
			targeting = append(targeting, k)
		}
	}
	if defining != nil {
		return defining
	}
	return targeting
}

// otherApplications returns the roots that are applied beside those that deploy
// app, even if they share a base. Such a root has files of its own for another
// Service, and none for app. The result maps the name of each to its subjects.
func (f *policyFilesSnapshot) otherApplications(
	app istio.Object, contents map[string]fileContents,
) map[string]map[string]bool {
	service := serviceKey(app.Kind, app.Namespace, app.Name)
	deploying := f.rootsThatDeploy(service, contents)
	if deploying == nil {
		return nil
	}
	appFiles := map[string]bool{}
	appDirs := map[string]bool{}
	for _, k := range deploying {
		maps.Copy(appFiles, k.includes)
		appDirs[k.overlayDir()] = true
	}
	others := map[string]map[string]bool{}
	for _, k := range f.roots {
		dir := k.overlayDir()
		isSiblingOverlay := dir != "" && appDirs[dir]
		subjects := k.services(contents, appFiles)
		if isSiblingOverlay || len(subjects) == 0 || subjects[service] {
			continue
		}
		if dir != "" {
			subjects[dir] = true
		}
		others[k.name] = subjects
	}
	return others
}

// enclosingKustomization returns the nearest kustomization in a directory that
// contains the file or directory name, or "" if there is none.
func (f *policyFilesSnapshot) enclosingKustomization(name string) string {
	for name != filepath.Dir(name) && filepath.Base(name) != ".." {
		name = filepath.Dir(name)
		if k := f.kustomizationsByDir[name]; k != "" {
			return k
		}
	}
	return ""
}

// isLeftOut reports whether k is probably not applied, because another
// kustomization would have to include it.
func (f *policyFilesSnapshot) isLeftOut(k *rootKustomization) bool {
	return f.enclosingKustomization(filepath.Dir(k.name)) != "" || (k.isComponent && len(f.roots) > 1)
}

// doubtfulFiles maps the clean name of each file that a kustomization leaves
// out, or that only some overlays include, to a message with the remedy. others is
// the result of otherApplications.
func (f *policyFilesSnapshot) doubtfulFiles(
	contents map[string]fileContents, others map[string]map[string]bool,
) map[string]string {
	overlays := map[string][]rootKustomization{} // by subject
	used := map[string]bool{}
	for _, k := range f.roots {
		subjects, isOther := others[k.name]
		if !isOther {
			subjects = k.subjects(contents)
		}
		for subject := range subjects {
			overlays[subject] = append(overlays[subject], k)
		}
		isLeftOut := f.isLeftOut(&k)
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
		case !used[name] && f.enclosingKustomization(name) != "":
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
