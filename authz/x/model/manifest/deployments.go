package manifest

import (
	"bytes"
	"cmp"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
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
	kustomized         bool // kustomize reads the file
}

// A deploymentPlanner decides how each file that the walker found is read.
type deploymentPlanner struct {
	*inputFileWalker
	builds       map[*foundDir]buildResult
	included     map[*foundDir]*inclusions
	applications map[*foundFile][]application
	// claims maps each directory that a Flux or Argo CD object names to the
	// first such object, even if that object is not deployed.
	claims map[*foundDir]*application
	// listed holds the absolute paths that some kustomization uses.
	listed map[string]bool
	deploymentPlan
}

// A deploymentPlan is the result of following all deployments.
type deploymentPlan struct {
	deployments []*foundDir
	visited     map[placedDir]bool
	placements  map[*foundFile][]placement // of the files that are read as they are
	followed    map[*foundFile]bool        // the files whose applications were applied
	// used holds the files that are part of a kustomization but are not read as
	// manifests: the input of builds, patches and kustomization files.
	used map[*foundFile]bool
	// disabled holds the absolute paths that the input visibly turns off.
	disabled map[string]bool
	// plain holds the directories whose kustomization an application ignores.
	plain   map[*foundDir]bool
	routes  map[*foundFile]InputFile
	planned []*readStep // the output of builds, and reports
}

type placedDir struct {
	dir *foundDir
	placement
}

type buildResult struct {
	output  []byte
	err     error
	sources *kustomizeSources
}

// inclusions holds what a kustomization uses, directly or through others.
type inclusions struct {
	files map[*foundFile]bool
	dirs  map[*foundDir]bool
}

// readDeployments reads what kustomize, Flux and Argo CD would deploy, and
// accounts for all other files.
func (w *inputFileWalker) readDeployments() {
	p := &deploymentPlanner{
		inputFileWalker: w,
		builds:          map[*foundDir]buildResult{},
		included:        map[*foundDir]*inclusions{},
		applications:    map[*foundFile][]application{},
		claims:          map[*foundDir]*application{},
		listed:          map[string]bool{},
	}
	// The output of a build can claim a directory that seemed to stand alone.
	for claims := -1; claims < len(p.claims); {
		p.findReferences()
		claims = len(p.claims)
		p.plan()
	}
	p.steps = append(p.steps, p.planned...)
	for _, f := range p.files {
		for _, at := range p.placements[f] {
			p.readFile(f, at)
		}
	}
	skipped := p.otherVariants()
	p.steps = slices.DeleteFunc(p.steps, func(step *readStep) bool { return skipped[step.deployment] })
	p.findMeshFiles()
	p.accountForFiles()
}

// findReferences follows the references of all kustomizations and all Flux and
// Argo CD objects, which can find more files.
func (p *deploymentPlanner) findReferences() {
	for dirs, files := 0, 0; dirs < len(p.dirs) || files < len(p.files); {
		if dirs < len(p.dirs) {
			if d := p.dirs[dirs]; !d.hidden {
				p.includedBy(d)
			}
			dirs++
			continue
		}
		if f := p.files[files]; !f.hidden && (f.named || isManifest(f.name)) {
			p.applicationsIn(f)
		}
		files++
	}
}

// includedBy returns what the kustomization in d uses. The result is empty if d
// has none.
func (p *deploymentPlanner) includedBy(d *foundDir) *inclusions {
	if all := p.included[d]; all != nil {
		return all
	}
	all := &inclusions{map[*foundFile]bool{}, map[*foundDir]bool{}}
	p.included[d] = all // ends a cycle
	k := d.kustomization
	if k == nil || k.root == nil {
		return all
	}
	for _, name := range append(k.filesNamedIn(k.root), k.file) {
		if f, _ := p.find(name); f != nil {
			all.files[f] = true
			p.listed[p.absPath(name)] = true
		}
	}
	for _, e := range slices.Concat(k.resources(), k.root.memberValue("transformers").elements(),
		k.root.memberValue("generators").elements()) {
		name := filepath.Join(k.dir, e.scalarText)
		_, sub := p.find(name)
		if sub != nil && sub != d {
			all.dirs[sub] = true
			p.listed[p.absPath(sub.name)] = true
			maps.Copy(all.files, p.includedBy(sub).files)
			maps.Copy(all.dirs, p.includedBy(sub).dirs)
		}
	}
	return all
}

// hasFile reports whether match is true for the text of a file that applying d
// reads.
func (p *deploymentPlanner) hasFile(d *foundDir, match func([]byte) bool) bool {
	files := d.files
	isInSubdir := func(sub *foundDir) bool { return sub.parent == d && p.hasFile(sub, match) }
	if d.kustomization != nil {
		files = slices.Collect(maps.Keys(p.includedBy(d).files))
	} else if slices.ContainsFunc(d.dirs, isInSubdir) {
		return true
	}
	return slices.ContainsFunc(files, func(f *foundFile) bool { return match(f.text()) })
}

// isOverlay reports whether the kustomization in d uses anything outside d.
func (p *deploymentPlanner) isOverlay(d *foundDir) bool {
	for f := range p.includedBy(d).files {
		if !isInside(p.absPath(f.name), p.absPath(d.name)) {
			return true
		}
	}
	return false
}

// owner returns the nearest directory above path that has a kustomization or
// that Flux or Argo CD applies. It returns nil if there is none, or if the
// caller asked for path or for a directory in between.
func (p *deploymentPlanner) owner(path *foundPath) *foundDir {
	for ; !path.passed && path.parent != nil; path = &path.parent.foundPath {
		if d := path.parent; (d.kustomization != nil && d.kustomization.root != nil) || p.claims[d] != nil {
			return d
		}
	}
	return nil
}

// standsAlone reports whether the kustomization in d is taken to be applied by
// hand, because nothing in the input says otherwise.
func (p *deploymentPlanner) standsAlone(d *foundDir) bool {
	switch {
	case d.kustomization == nil || d.outside || d.hidden || p.claims[d] != nil:
		return false
	case d.passed:
		return true
	case p.listed[p.absPath(d.name)] || d.kustomization.isComponent():
		return false
	}
	owner := p.owner(&d.foundPath)
	switch {
	case owner == nil:
		return true
	case p.claims[owner] != nil && p.claims[owner].plain:
		// A root application often selects only other applications, beside overlays.
		return !slices.ContainsFunc(d.files, p.claims[owner].applies)
	case owner.kustomization == nil:
		return !p.claims[owner].recursive
	default:
		return !owner.passed && p.isOverlay(d)
	}
}

// plan follows everything that stands alone.
func (p *deploymentPlanner) plan() {
	p.deploymentPlan = deploymentPlan{
		visited:    map[placedDir]bool{},
		placements: map[*foundFile][]placement{},
		followed:   map[*foundFile]bool{},
		used:       map[*foundFile]bool{},
		disabled:   map[string]bool{},
		plain:      map[*foundDir]bool{},
		routes:     map[*foundFile]InputFile{},
	}
	for _, name := range p.options.Undeployed {
		if isKustomizationFile(name) {
			name = filepath.Dir(name)
		}
		p.disable(name)
	}
	for _, d := range p.dirs {
		if p.standsAlone(d) && !p.disabled[p.absPath(d.name)] {
			p.deploy(d, placement{deployment: d.name}, nil)
		}
	}
	for _, f := range p.files {
		isLoose := isManifest(f.name) && !f.outside && !f.hidden && !p.disabled[p.absPath(f.name)] &&
			(f.passed || (p.owner(&f.foundPath) == nil && !p.listed[p.absPath(f.name)]))
		if f.named || isLoose {
			p.place(f, placement{})
		}
	}
	p.bootstrap()
}

// bootstrap follows the Flux and Argo CD objects that nothing deploys and that
// are not turned off. Someone has to apply the first of them by hand, and it is
// often in the directory that it applies.
func (p *deploymentPlanner) bootstrap() {
	// Those that no other object could deploy go first.
	for _, first := range []bool{true, false} {
		for _, f := range p.files {
			if len(p.applications[f]) == 0 || p.followed[f] || f.outside || p.isDisabled(&f.foundPath) {
				continue
			}
			p.disableUnusedTargets()
			if p.used[f] || p.isDisabled(&f.foundPath) || (first && p.isClaimedByAnother(f)) {
				continue
			}
			if route := p.routes[f]; route.Referrer == "" {
				route.StandsAlone = true
				p.routes[f] = route
			}
			p.follow(f)
		}
	}
	p.disableUnusedTargets()
}

func (p *deploymentPlanner) isClaimedByAnother(f *foundFile) bool {
	for d, a := range p.claims {
		if a.file != f.name && (p.includedBy(d).files[f] ||
			(d.kustomization == nil && isInside(p.absPath(f.name), p.absPath(d.name)))) {
			return true
		}
	}
	return false
}

// disableUnusedTargets disables the directories of the Flux and Argo CD objects
// that are turned off, or that a build has replaced.
func (p *deploymentPlanner) disableUnusedTargets() {
	for count := -1; count < len(p.disabled); {
		count = len(p.disabled)
		for f, all := range p.applications {
			for _, a := range all {
				if a.target != nil && !p.followed[f] && !slices.Contains(p.deployments, a.target) &&
					(p.used[f] || p.isDisabled(&f.foundPath)) {
					p.disable(a.target.name)
				}
			}
		}
	}
}

// disable records that the input turns off path, and with it what it includes.
func (p *deploymentPlanner) disable(path string) {
	if p.disabled[p.absPath(path)] {
		return
	}
	p.disabled[p.absPath(path)] = true
	if d := p.dirByPath[p.absPath(path)]; d != nil {
		for f := range p.includedBy(d).files {
			p.disabled[p.absPath(f.name)] = true
		}
	}
}

func (p *deploymentPlanner) isDisabled(path *foundPath) bool {
	return p.disabled[p.absPath(path.name)] || (path.parent != nil && p.isDisabled(&path.parent.foundPath))
}

// add plans a report about file, which is part of the deployment at.
func (p *deploymentPlanner) add(file string, at placement, report func(*manifestReader)) {
	p.planned = append(p.planned, &readStep{path: sourceFile(file), placement: at, report: report})
}

// deploy applies the directory d, for the application a or else by hand.
func (p *deploymentPlanner) deploy(d *foundDir, at placement, a *application) {
	if !slices.Contains(p.deployments, d) {
		p.deployments = append(p.deployments, d)
	}
	if k := d.kustomization; k != nil && (a == nil || !a.plain) {
		f, _ := p.find(k.file)
		p.noteRoute(f, a, "")
		p.visit(d, at, nil)
		return
	}
	var walk func(sub *foundDir)
	walk = func(sub *foundDir) {
		if sub.kustomization != nil && (sub == d || slices.ContainsFunc(sub.files, a.applies)) {
			p.plain[sub] = true
			// Without the route, diff would take the directory to be applied by hand
			// once the application no longer reaches it.
			f, _ := p.find(sub.kustomization.file)
			p.noteRoute(f, a, "")
		}
		for _, f := range sub.files {
			if !isManifest(f.name) || isDeployerSetting(f.name) {
				continue
			}
			if a.selects(f) {
				p.noteRoute(f, a, "")
				p.place(f, at)
			} else {
				p.disable(f.name)
			}
		}
		for _, next := range sub.dirs {
			if !a.recursive || next.parent != sub {
				continue
			}
			if next.kustomization != nil && !a.plain {
				f, _ := p.find(next.kustomization.file)
				p.noteRoute(f, a, "")
				p.visit(next, at, nil)
			} else {
				walk(next)
			}
		}
	}
	walk(d)
}

// noteRoute records that f is deployed by the application a, by the
// kustomization file referrer, or else by hand.
func (p *deploymentPlanner) noteRoute(f *foundFile, a *application, referrer string) {
	route := p.routes[f]
	switch {
	case a != nil:
		route.Referrer = a.file
		route.byApplication = true
		if !slices.Contains(route.origins, a.origin) {
			route.origins = append(route.origins, a.origin)
		}
	case referrer != "":
		route.Referrer = cmp.Or(route.Referrer, referrer)
	default:
		route.StandsAlone = true
	}
	p.routes[f] = route
}

// place reads the file f as it is.
func (p *deploymentPlanner) place(f *foundFile, at placement) {
	if at.deployment == "" {
		p.noteRoute(f, nil, "")
	}
	if !slices.Contains(p.placements[f], at) {
		p.placements[f] = append(p.placements[f], at)
	}
	p.follow(f)
}

func (p *deploymentPlanner) follow(f *foundFile) {
	if !p.followed[f] {
		p.followed[f] = true
		p.apply(p.applicationsIn(f))
	}
}

// visit applies the kustomization in d. failure is the error of the build that
// d is part of, if there was one.
func (p *deploymentPlanner) visit(d *foundDir, at placement, failure error) {
	k := d.kustomization
	if p.visited[placedDir{d, at}] {
		return
	}
	p.visited[placedDir{d, at}] = true
	p.use(d)
	if k.root == nil {
		p.reportInvalid(k, at)
		return
	}
	if k.transforms() && (!k.isComponent() || d.passed) {
		output, err := p.build(d)
		if err == nil {
			p.readBuild(d, at, output)
			return
		}
		failure = cmp.Or(failure, err)
	}
	p.reportUnbuilt(d, at, failure)
	at.kustomized = true
	// As in kustomize, the outermost namespace wins.
	at.override = cmp.Or(at.override, k.root.stringField("namespace"))
	for _, e := range k.resources() {
		f, sub := p.find(filepath.Join(k.dir, e.scalarText))
		switch {
		case f != nil:
			p.place(f, at)
		case sub != nil && sub.kustomization != nil:
			p.visit(sub, at, failure)
		case sub != nil: // Kustomize rejects this, but the intent is clear.
			p.deploy(sub, at, &application{file: k.file, target: sub, recursive: true})
		}
	}
}

// use records the files that the kustomization in d names itself.
func (p *deploymentPlanner) use(d *foundDir) {
	k := d.kustomization
	names := []string{k.file}
	if k.root != nil {
		names = append(names, k.filesNamedIn(k.root)...)
	}
	for _, name := range names {
		if f, _ := p.find(name); f != nil {
			p.used[f] = true
		}
	}
	for _, e := range k.resources() {
		f, sub := p.find(filepath.Join(k.dir, e.scalarText))
		if sub != nil && sub.kustomization != nil {
			f, _ = p.find(sub.kustomization.file)
		}
		p.noteRoute(f, nil, k.file)
	}
	for _, m := range commentedItemPattern().FindAllSubmatch(k.text, -1) {
		if name := filepath.Join(k.dir, string(m[1])); isInside(p.absPath(name), p.absPath(k.dir)) {
			if _, err := os.Stat(name); err == nil {
				p.disable(name)
			}
		}
	}
}

var errNoBuilder = &BuildError{Err: errors.New("kustomizations are not built")}

// build returns the output of the kustomization in d.
func (p *deploymentPlanner) build(d *foundDir) ([]byte, error) {
	result, done := p.builds[d]
	if done {
		return result.output, result.err
	}
	// Kustomize needs far more memory than its input has.
	var size int64
	for f := range p.includedBy(d).files {
		size += f.size
	}
	result.err = errNoBuilder
	if size > MaxInputBytes {
		p.chargeSize(d.name, size)
	} else if p.options.BuildKustomization != nil {
		result.output, result.err = p.options.BuildKustomization(d.name)
	}
	if result.err == nil && p.chargeSize(d.name, int64(len(result.output))) {
		result.output = p.relevantOutput(d, result.output)
		result.sources = p.loadKustomizeSources(d)
	} else {
		result.output = nil
	}
	p.builds[d] = result
	return result.output, result.err
}

// readBuild reads the output of the kustomization in d.
func (p *deploymentPlanner) readBuild(d *foundDir, at placement, output []byte) {
	for sub := range p.includedBy(d).dirs {
		if sub.kustomization != nil {
			p.use(sub)
		}
	}
	source := SourceFile{Name: d.name + kustomizeSuffix, Data: output}
	read := func() (SourceFile, error) { return source, nil }
	step := &readStep{path: d.name, placement: at, read: read, fromDirectory: true, sources: p.builds[d].sources}
	p.planned = append(p.planned, step)
	p.apply(p.parseApplications(source, d.name))
}

// relevantOutput removes CRDs, which are large, and the objects of excluded files from
// the output of the kustomization in d. It finds those by kind and name, and keeps the
// ones that were renamed or that share their name with an object of another file.
func (p *deploymentPlanner) relevantOutput(d *foundDir, output []byte) (kept []byte) {
	excluded := map[string]int{}
	var walk func(path string, isExcluded bool)
	walk = func(path string, isExcluded bool) { // The build has shown that there is no cycle.
		isExcluded = isExcluded || p.isExcluded(path)
		if k := readKustomization(path); k != nil {
			for _, e := range k.resources() {
				walk(filepath.Join(path, e.scalarText), isExcluded)
			}
		} else if isExcluded {
			for _, o := range parseSource(SourceFile{Name: path, Data: readFileWithinLimit(path)}).documents {
				excluded[o.kindAndName()]++
			}
		}
	}
	if len(p.options.Exclude) > 0 {
		walk(d.name, false)
	}
	documents, _ := SplitDocuments(output)
	names := make([]string, len(documents))
	built := map[string]int{}
	for i := 0; i < len(documents) && len(excluded) > 0; i++ {
		for _, o := range parseSource(SourceFile{Data: documents[i]}).documents {
			names[i] = o.kindAndName()
			built[names[i]]++
		}
	}
	for i, text := range documents {
		isExcluded := len(excluded) > 0 && built[names[i]] <= excluded[names[i]]
		if !isExcluded && !bytes.Contains(text, []byte("\nkind: CustomResourceDefinition\n")) {
			kept = append(append(kept, "---\n"...), bytes.TrimPrefix(text, []byte("\n"))...)
		}
	}
	return kept
}

// otherVariants returns the deployments that are not part of the variant that
// the user chose.
func (p *deploymentPlanner) otherVariants() map[string]bool {
	skipped := map[string]bool{}
	variant := p.options.variant
	for _, chosen := range p.deployments {
		if variant == nil || !variant.matches(chosen.name) {
			continue
		}
		variant.deployment = chosen.name
		// The other overlays of its base can give their objects other names, so they
		// need not conflict with it. An overlay of the same name is the same
		// environment of another application.
		for _, d := range p.deployments {
			if filepath.Base(d.name) != filepath.Base(chosen.name) && p.shareBase(d, chosen) {
				skipped[d.name] = true
			}
		}
	}
	return skipped
}

// shareBase reports whether two kustomizations include the same Service, workload
// or Gateway. Applications may have other files in common, such as a policy.
func (p *deploymentPlanner) shareBase(a, b *foundDir) bool {
	for f := range p.includedBy(a).files {
		if p.includedBy(b).files[f] && selectablePattern().Match(f.text()) {
			return true
		}
	}
	return false
}
