package manifest

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/mesh"
)

// This file determines what a repository deploys. A deployment is a directory
// that Flux or Argo CD applies, or a kustomization that no other includes. A
// file that belongs to a kustomization counts only as part of a deployment.

// A placement says how the objects of a file are applied.
type placement struct {
	deployment string // the directory; "" for a loose file
	// override replaces the namespace of every object, and fallback is for the
	// objects that have none.
	override, fallback string
}

// An appliedDir is a directory that is applied with a placement.
type appliedDir struct {
	dir string
	placement
}

// A deploymentPlanner finds the deployments under one input path.
type deploymentPlanner struct {
	*inputFileWalker
	root       string
	visited    map[appliedDir]bool
	placements map[string][]placement // by absolute path of the file
}

// planDeployments builds the kustomizations under root that modify objects, and
// returns the placements of the files that are read as they are.
func (w *inputFileWalker) planDeployments(root string) map[string][]placement {
	p := &deploymentPlanner{w, root, map[appliedDir]bool{}, map[string][]placement{}}
	// The output of a build can name further directories.
	for visited := -1; visited < len(p.visited); {
		visited = len(p.visited)
		w.followRefs(root)
		for _, d := range p.withoutAlternatives(p.deployments()) {
			if !slices.Contains(w.resultReceiver.options.skippedDeployments, d.dir) {
				p.visit(d.dir, d.placement)
			}
		}
	}
	return p.placements
}

// withoutAlternatives removes the other overlays of the chosen variant's base.
// Their objects can have other names, so they need not conflict with it.
func (p *deploymentPlanner) withoutAlternatives(all []appliedDir) []appliedDir {
	variant := p.resultReceiver.options.variant
	if variant == nil {
		return all
	}
	for _, chosen := range slices.Clone(all) {
		if !variant.matches(chosen.dir) {
			continue
		}
		variant.deployment = chosen.dir
		all = slices.DeleteFunc(all, func(d appliedDir) bool {
			// An overlay of the same name is the same environment of another application.
			return filepath.Base(d.dir) != filepath.Base(chosen.dir) && p.shareBase(d.dir, chosen.dir)
		})
	}
	return all
}

// shareBase reports whether two kustomizations include the same Service, workload
// or Gateway. Applications may have other files in common, such as a policy.
func (p *deploymentPlanner) shareBase(a, b string) bool {
	for path := range p.includedBy(a) {
		if p.includedBy(b)[path] && !p.walkedDirs[path] && selectablePattern().Match(readFileWithinLimit(path)) {
			return true
		}
	}
	return false
}

// includedBy returns the absolute paths that the kustomization in dir lists,
// directly or through other kustomizations.
func (w *inputFileWalker) includedBy(dir string) map[string]bool {
	if all := w.included[dir]; all != nil {
		return all
	}
	all := map[string]bool{}
	w.included[dir] = all // ends a cycle
	for _, e := range kustomizationResources(readKustomization(dir)) {
		path := filepath.Join(dir, e.scalarText)
		all[w.absPath(path)] = true
		maps.Copy(all, w.includedBy(path))
	}
	return all
}

// owner returns the nearest directory with a kustomization above path, without
// leaving the walked directories. It returns "" if there is none.
func (w *inputFileWalker) owner(path string) string {
	for dir := filepath.Dir(path); dir != path && w.walkedDirs[w.absPath(dir)]; dir = filepath.Dir(dir) {
		if slices.Contains(w.kustomizationDirs, dir) {
			return dir
		}
		path = dir
	}
	return ""
}

func (p *deploymentPlanner) deployments() []appliedDir {
	out := slices.Clone(p.appliedDirs)
	included := map[string]bool{}
	for _, d := range p.appliedDirs {
		included[p.absPath(d.dir)] = true
	}
	for _, dir := range p.kustomizationDirs {
		maps.Copy(included, p.includedBy(dir))
	}
	for _, dir := range p.kustomizationDirs {
		if included[p.absPath(dir)] || p.isAppliedWithParent(dir) ||
			readKustomization(dir).stringField("kind") == "Component" && dir != filepath.Clean(p.root) {
			continue
		}
		// A kustomization below another that does not include it is not
		// deployed, unless it is an overlay of something outside itself.
		owner := p.owner(dir)
		if owner == "" || owner != filepath.Clean(p.root) && p.isOverlay(dir) {
			out = append(out, appliedDir{dir, placement{deployment: dir}})
		}
	}
	return out
}

// isAppliedWithParent reports whether Flux or Argo CD applies a plain directory
// that contains dir.
func (p *deploymentPlanner) isAppliedWithParent(dir string) bool {
	return slices.ContainsFunc(p.appliedDirs, func(d appliedDir) bool {
		return isInside(p.absPath(dir), p.absPath(d.dir)) && !slices.Contains(p.kustomizationDirs, d.dir)
	})
}

func (p *deploymentPlanner) isOverlay(dir string) bool {
	for path := range p.includedBy(dir) {
		if !isInside(path, p.absPath(dir)) {
			return true
		}
	}
	return false
}

func isInside(path, dir string) bool { return strings.HasPrefix(path, dir+string(filepath.Separator)) }

// visit applies the file or directory at path.
func (p *deploymentPlanner) visit(path string, at placement) {
	if p.visited[appliedDir{path, at}] || p.isUnderExclusion(path) {
		return
	}
	p.visited[appliedDir{path, at}] = true
	if abs := p.absPath(path); !p.walkedDirs[abs] {
		p.placements[abs] = append(p.placements[abs], at)
		return
	}
	k := readKustomization(path)
	if k == nil {
		entries, _ := os.ReadDir(path) //nolint:errcheck // The walker has reported the error.
		for _, e := range entries {
			p.visit(filepath.Join(path, e.Name()), at)
		}
		return
	}
	if (kustomizationTransformsResources(k) || k.memberValue("components") != nil) &&
		k.stringField("kind") != "Component" && p.buildKustomization(p.root, path, at) {
		return
	}
	p.recordUnbuilt(path, at)
	// As in kustomize, the outermost namespace wins.
	at.override = cmp.Or(at.override, k.stringField("namespace"))
	for _, e := range kustomizationResources(k) {
		p.visit(filepath.Join(path, e.scalarText), at)
	}
}

// belongsToKustomization reports whether a file without a placement is left out
// on purpose: it was built, is part of another variant, or is not included.
func (w *inputFileWalker) belongsToKustomization(file string) bool {
	abs := w.absPath(file)
	if slices.ContainsFunc(w.kustomizationDirs, func(dir string) bool { return w.includedBy(dir)[abs] }) ||
		slices.ContainsFunc(w.appliedDirs, func(d appliedDir) bool {
			return slices.Contains(w.resultReceiver.options.skippedDeployments, d.dir) &&
				isInside(abs, w.absPath(d.dir))
		}) {
		return true
	}
	return w.owner(file) != ""
}

// recordIfLeftOut warns about a policy file that no deployment includes.
func (w *inputFileWalker) recordIfLeftOut(file string, deployed map[string]bool) {
	if deployed[w.absPath(file)] {
		return
	}
	const reason = "is not included by a kustomization, so it is not deployed"
	text := readFileWithinLimit(file)
	hasPolicies := embeddedPolicyPattern().Match(text) && textDefinesIstioPolicies(text)
	w.enqueue(func(r *manifestReader) {
		r.addUnused(SourceLocation{File: file}, "file", reason)
		if hasPolicies {
			r.addSkipped(Skipped{
				File: file, Reason: reason + "; to evaluate it, pass it too", NotDeployed: true,
			}, text)
		}
	})
}

// deployedFiles returns the absolute paths that any deployment includes, in
// this variant or another.
func (w *inputFileWalker) deployedFiles(root string) map[string]bool {
	all := map[string]bool{}
	p := &deploymentPlanner{inputFileWalker: w, root: root}
	for _, d := range p.deployments() {
		maps.Copy(all, w.includedBy(d.dir))
		for _, dir := range w.kustomizationDirs {
			if !slices.Contains(w.kustomizationDirs, d.dir) && isInside(w.absPath(dir), w.absPath(d.dir)) {
				maps.Copy(all, w.includedBy(dir))
			}
		}
	}
	return all
}

// followArgoApplications adds the local directories that the Argo CD
// Applications in text apply. See followFluxKustomizations for the parameters.
func (w *inputFileWalker) followArgoApplications(root, file, dir string, text []byte) {
	if !bytes.Contains(text, []byte("argoproj.io/")) {
		return
	}
	for _, d := range parseSource(SourceFile{Name: file, Data: text}).documents {
		if d.stringField("kind") != "Application" || !strings.HasPrefix(d.stringField("apiVersion"), "argoproj.io/") {
			continue
		}
		spec := d.memberValue("spec")
		for _, source := range append(slices.Clip(spec.memberValue("sources").elements()), spec.memberValue("source")) {
			target := w.resolveFluxPath(root, dir, source.stringField("path"))
			if target == "" || readFileWithinLimit(filepath.Join(target, "Chart.yaml")) != nil {
				continue
			}
			options := source.memberValue("kustomize")
			at := placement{
				target, options.stringField("namespace"),
				untemplated(spec.memberValue("destination").stringField("namespace")),
			}
			if modifiesPlacement(options) {
				skipped := Skipped{
					File:            file,
					Line:            options.line,
					Impact:          ImpactUnknown,
					skippedPolicies: []templatedPolicySummary{{namespace: cmp.Or(at.override, at.fallback)}},
					Reason:          "has kustomize options that were not applied; pass the output of `argocd app manifests` instead",
				}
				w.enqueue(func(r *manifestReader) { r.addSkipped(skipped, options.toJSON()) })
			}
			w.addAppliedDir(appliedDir{target, at})
		}
	}
}

func (w *inputFileWalker) addAppliedDir(d appliedDir) {
	if !slices.Contains(w.appliedDirs, d) && !w.isUnderExclusion(d.dir) {
		w.appliedDirs = append(w.appliedDirs, d)
		w.walkDir(d.dir)
	}
}

// modifiesPlacement reports whether the kustomization k can change the names or
// labels by which policies select their targets.
func modifiesPlacement(k *documentNode) bool {
	return slices.ContainsFunc([]string{"labels", "commonLabels", "namePrefix", "nameSuffix"}, func(field string) bool {
		return k.memberValue(field) != nil
	})
}

// A deploymentContent summarizes the objects of a deployment.
type deploymentContent struct {
	// objects maps the objects that can affect a decision to their digests.
	objects      map[string][sha256.Size]byte
	applications map[string]bool // the Services and workloads among them
}

// recordDeployed adds the object n to the content of the current deployment.
func (r *manifestReader) recordDeployed(n *documentNode, kind string) {
	relevant := []*documentNode{n.memberValue("metadata").memberValue("labels"), n.memberValue("spec")}
	h, known := r.readers[kind]
	isWorkload := known && !h.affectsAttachment
	group, _, _ := strings.Cut(n.stringField("apiVersion"), "/")
	switch {
	case r.placement.deployment == "":
		return
	case isWorkload && kind != "Pod":
		pod := n.memberValue("spec").memberValue("template")
		relevant = []*documentNode{pod.memberValue("metadata"),
			pod.memberValue("spec").memberValue("serviceAccountName")}
	case !isWorkload && kind != "Service" && kind != "Namespace" && !mesh.IsMeshGroup(group):
		return
	}
	var text []byte
	for _, part := range relevant {
		if part != nil {
			text = part.appendJSON(text)
		}
	}
	c := r.deployed[r.placement.deployment]
	if c == nil {
		c = &deploymentContent{map[string][sha256.Size]byte{}, map[string]bool{}}
		r.deployed[r.placement.deployment] = c
	}
	key := kind + " " + r.namespaceOf(n) + "/" + n.memberValue("metadata").stringField("name")
	c.objects[key] = sha256.Sum256(text)
	if isWorkload || kind == "Service" {
		c.applications[key] = true
	}
	// A name prefix does not make two applications of one, because the Services of
	// both would select the pods of both.
	pods := stringMap(n.memberValue("spec").memberValue("template").memberValue("metadata").memberValue("labels"))
	if isWorkload && len(pods) > 0 {
		key = fmt.Sprint("a ", kind, " in ", r.namespaceOf(n), " with the labels ", pods)
		c.objects[key], c.applications[key] = [sha256.Size]byte{}, true
	}
}

// reportCompetingDeployments reports the deployments that are alternatives,
// because they define the same application and differ in what affects it.
func (r *manifestReader) reportCompetingDeployments() {
	dirs := slices.Sorted(maps.Keys(r.deployed))
	for i, first := range dirs {
		for _, second := range dirs[i+1:] {
			a, b := r.deployed[first], r.deployed[second]
			if shared := a.sharedObject(b); shared != "" && !maps.Equal(a.objects, b.objects) {
				r.errors = append(r.errors, &Error{
					SourceLocation:  SourceLocation{File: second},
					Problem:         "defines " + shared + ", and so does " + first + "; " + duplicateDefinitionHint,
					conflictingDirs: [2]string{first, second},
				})
			}
		}
	}
}

// sharedObject returns a Service or workload that both deployments define. If
// neither has any, a shared policy counts too.
func (c *deploymentContent) sharedObject(other *deploymentContent) string {
	shared := ""
	for key := range c.objects {
		_, both := other.objects[key]
		if both && (c.applications[key] ||
			len(c.applications)+len(other.applications) == 0 && !strings.HasPrefix(key, "Namespace ")) {
			shared = max(shared, key)
		}
	}
	return shared
}
