package manifest

import (
	"bytes"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/lazyregexp"
)

// Every file of the input is evaluated, shown to be irrelevant, or reported. A
// file that no deployment reaches is reported unless its text shows that it
// cannot affect a decision.

// A FileStatus records how the loader handled a file.
type FileStatus uint8

// The states of a file.
const (
	// Irrelevant means that the file cannot affect a decision.
	Irrelevant FileStatus = iota
	// Evaluated means that the file was read, or was the input of a build.
	Evaluated
	// Reported means that [Set.SkippedInputs] or [Set.OpaqueInputs] lists the file
	// or a part of it.
	Reported
)

// An InputFile records what became of a file, and why it counts as deployed.
type InputFile struct {
	Status FileStatus
	// Deployed is true if the file is read or used in some variant.
	Deployed bool
	// StandsAlone is true if the file, or the kustomization that it holds, is taken
	// to be applied by hand.
	StandsAlone bool
	// Referrer names a file that deploys this one directly, if there is any.
	Referrer string

	invalid       bool     // the file is a kustomization that does not parse
	byApplication bool     // the referrer is a Flux or Argo CD object
	origins       []string // see application.origin
}

// accountForFiles fills in Set.Files, and reports the files that the plan does
// not reach.
func (p *deploymentPlanner) accountForFiles() {
	record := map[string]InputFile{}
	// Programs in these languages may import any other file of their language.
	languages := map[string]bool{}
	var others []*foundFile
	for _, f := range p.files {
		entry := p.routes[f]
		entry.Deployed = p.placements[f] != nil || p.used[f]
		entry.invalid = isKustomizationFile(f.name) && f.parent != nil && f.parent.kustomization != nil &&
			f.parent.kustomization.root == nil
		switch {
		case entry.Deployed:
			entry.Status = Evaluated
		case filepath.Base(f.name) == ".gitmodules":
			p.reportSubmodules(f)
		case isKustomizationFile(f.name):
			p.reportLeftOutKustomization(f)
		case isManifest(f.name) && !isDeployerSetting(f.name):
			p.reportLeftOut(f)
		default:
			if reported := p.reportOtherFile(f); reported {
				languages[languageOf(f.name)] = true
			} else {
				others = append(others, f)
			}
		}
		record[f.name] = entry
		if entry.Deployed && p.options.deployedFiles != nil {
			p.options.deployedFiles[f.name] = true
		}
	}
	for _, f := range others {
		if language := languageOf(f.name); language != "" && languages[language] {
			p.enqueue(func(r *manifestReader) {
				r.addOpaque(SourceLocation{File: f.name},
					"may be imported by a file with policies; "+r.reviewStep(f.name),
					withoutContainerSettings(readFileWithinLimit(f.name)))
			})
		} else if !f.hidden {
			p.ignoreExtension(f)
		}
	}
	p.enqueue(func(r *manifestReader) { r.set.Files = record })
}

// finishFileRecord marks the files that were reported.
func (r *manifestReader) finishFileRecord() {
	for _, s := range slices.Concat(r.set.SkippedInputs, r.set.OpaqueInputs) {
		if entry, ok := r.set.Files[s.File]; ok {
			entry.Status = Reported
			r.set.Files[s.File] = entry
		}
	}
}

// leftOutReason says why f is not read and how to change that. It also reports
// whether the input shows that f is not deployed.
func (p *deploymentPlanner) leftOutReason(f *foundFile) (reason string, certain bool) {
	path := &f.foundPath
	if f.hidden {
		for path.parent != nil && path.parent.hidden {
			path = &path.parent.foundPath
		}
		// Flux and Argo CD apply hidden files too.
		owner := p.owner(path)
		mayBeApplied := owner != nil && (owner.kustomization == nil || p.plain[owner]) && !p.isDisabled(path)
		return "is hidden; to evaluate it, pass --include " + p.resultReceiver.pattern(path.name), !mayBeApplied
	}
	// A kustomization can use a chart without listing its files.
	chart := chartOf(f.name)
	if chart != "" && !f.outside && !p.isDisabled(path) &&
		readFileWithinLimit(filepath.Join(chart, "Chart.yaml")) != nil {
		return "is a Helm template; " + p.resultReceiver.renderStep("helm template "+shellPath(chart), chart), false
	}
	owner := p.owner(path)
	isSibling := false
	switch {
	case p.plain[owner]:
		// What an ignored kustomization lists does not show what is deployed.
	case owner != nil && owner.kustomization != nil && p.includedBy(owner).files[f]:
		path = &owner.foundPath
	case owner != nil && owner == f.parent:
		// "kubectl apply -f" fails for a directory with a kustomization.
		isSibling = true
	case owner != nil && !slices.ContainsFunc(f.parent.files, func(other *foundFile) bool {
		return p.used[other] || p.placements[other] != nil
	}):
		path = &f.parent.foundPath
	}
	if f.outside {
		return "is not included by a kustomization, so it is not deployed; to evaluate it, pass it too", true
	}
	step := "--include " + p.resultReceiver.pattern(path.name)
	if isSibling || p.isDisabled(&f.foundPath) {
		return "is not included by a kustomization or application, so it is not deployed; to evaluate it, pass " + step, true
	}
	return "is not included by a kustomization or application; if it is deployed in another way, pass " + step +
		", and if not, " + p.resultReceiver.excludeStep(path.name), false
}

// reportLeftOut reports a manifest that nothing deploys.
func (p *deploymentPlanner) reportLeftOut(f *foundFile) {
	if p.reportIfIndirect(f) {
		return
	}
	text := readFileWithinLimit(f.name)
	reason, certain := p.leftOutReason(f)
	isApplied := f.hidden && p.isSelected(f)
	p.enqueue(func(r *manifestReader) {
		at := SourceLocation{File: f.name}
		if !f.hidden {
			r.addUnused(at, "file", reason)
		}
		essence := essentialText(f.name, text)
		if essence == nil {
			// It may hold the values of a chart.
			for _, d := range parseSource(SourceFile{Name: f.name, Data: text}).documents {
				if !f.hidden && d.kind == kindObject && d.memberValue("kind") == nil {
					r.helm.documents = append(r.helm.documents, d)
				}
			}
			return
		}
		skipped := Skipped{File: f.name, Reason: reason, LeftOut: true}
		essence = append(r.templateDependencies(f.name, essence, true), essence...)
		if isApplied {
			// A change to the application can deploy the same text.
			essence = append(essence, "\napplied"...)
		}
		hasPolicies := embeddedPolicyPattern().Match(text) && textDefinesIstioPolicies(text)
		switch {
		case hasPolicies && !certain:
			skipped.Impact = ImpactUnknown
			skipped.skippedPolicies = r.summarizeTemplate(text)
		case meshSettingsPattern().Match(text) && !certain:
			skipped.Impact = ImpactUnknown
		case enforcingProxySettingsPattern().Match(text) && !certain:
			skipped.Impact = ImpactEnforcingProxies
			skipped.mayDefine = guessObjects(text)
		case !hasPolicies:
			r.set.OpaqueInputs = append(r.set.OpaqueInputs, r.withDigest(skipped, essence))
			return
		}
		r.addSkipped(skipped, essence)
	})
}

// isSelected reports whether any application above f would apply it.
func (p *deploymentPlanner) isSelected(f *foundFile) bool {
	for d := f.parent; d != nil; d = d.parent {
		if slices.ContainsFunc(p.readers[d], func(a *application) bool { return a.applies(f) }) {
			return true
		}
	}
	return false
}

// meshSettingsPattern matches the MeshConfig fields that affect every decision.
var meshSettingsPattern = lazyregexp.New(`(?m)^[^#\n]*\b(trustDomain(Aliases)?|rootNamespace|pathNormalization)"?:`)

// reportLeftOutKustomization reports a kustomization that nothing deploys.
func (p *deploymentPlanner) reportLeftOutKustomization(f *foundFile) {
	k := readKustomization(filepath.Dir(f.name))
	if k == nil {
		return
	}
	text := k.text
	if k.root != nil {
		text = nil
		for _, m := range k.root.objectMembers {
			if m.name == "components" || !slices.Contains(harmlessFields, m.name) {
				text = append(text, essentialJSON(m.value)...)
			}
		}
	}
	reason, _ := p.leftOutReason(f)
	if p.plain[f.parent] {
		reason = "is not built by Argo CD, because the Application in " + p.routes[f].Referrer +
			" sets recurse, include or exclude; " + p.resultReceiver.reviewStep(f.name)
	}
	p.enqueue(func(r *manifestReader) {
		skipped := Skipped{File: f.name, Reason: reason, LeftOut: true}
		r.set.OpaqueInputs = append(r.set.OpaqueInputs, r.withDigest(skipped, text))
	})
}

var submodulePathPattern = lazyregexp.New(`(?m)^\s*path\s*=\s*"?(.*?)"?\s*$`)

// reportSubmodules reports the submodules in the .gitmodules file f that are not
// checked out.
func (p *deploymentPlanner) reportSubmodules(f *foundFile) {
	for _, m := range submodulePathPattern().FindAllSubmatch(readFileWithinLimit(f.name), -1) {
		name := filepath.Join(filepath.Dir(f.name), string(m[1]))
		if entries, _ := os.ReadDir(name); len(entries) > 0 || p.isExcluded(name) { //nolint:errcheck // It may be missing.
			continue
		}
		// Only Git knows the submodule's commit. If it is deployed, the absolute
		// path makes it differ between any two checkouts.
		text, impact := m[1], ImpactNone
		if p.deploysPartOf(name) {
			text = []byte(p.absPath(name))
			impact = ImpactUnknown
		}
		p.enqueue(func(r *manifestReader) {
			reason := "has the submodule " + string(m[1]) + ", which is not checked out; run `git -C " +
				shellPath(filepath.Dir(f.name)) + " submodule update --init`, or " + r.excludeStep(name)
			r.addSkipped(Skipped{File: f.name, Reason: reason, Impact: impact}, text)
		})
	}
}

// deploysPartOf reports whether a kustomization or an application would read
// manifests from the named directory.
func (p *deploymentPlanner) deploysPartOf(dir string) bool {
	abs := p.absPath(dir)
	for path := range p.listed {
		if path == abs || isInside(path, abs) {
			return true
		}
	}
	if p.claims[p.dirByPath[abs]] != nil {
		return true
	}
	owner := p.owner(&foundPath{parent: p.dirByPath[filepath.Dir(abs)]})
	return p.plain[owner] || (owner != nil && owner.kustomization == nil && p.claims[owner].recursive)
}

// maxScriptBytes limits the files that are searched for policies although they
// are neither manifests nor templates. Larger ones are data or generated code.
const maxScriptBytes = 1 << 20

// reportOtherFile reports f, which is not a manifest, if it may create or change
// objects of the mesh. It returns false if f is irrelevant.
func (p *deploymentPlanner) reportOtherFile(f *foundFile) bool {
	isTemplate := isTemplateFile(f.name)
	if isDocumentation(f.name) {
		return false
	}
	if p.reportIfIndirect(f) {
		return true
	}
	if f.size > maxScriptBytes && !isTemplate {
		return false
	}
	text := readFileWithinLimit(f.name)
	isSetting := isDeployerSetting(f.name)
	isBinary := bytes.IndexByte(text, 0) >= 0
	mayMatter := bytes.Contains(text, []byte("stio")) || bytes.Contains(text, []byte("kind"))
	if !isSetting && (isBinary || !mayMatter) {
		return false
	}
	compact := bytes.ReplaceAll(text, []byte("  "), nil) // Terraform aligns its values.
	hasPolicies := textDefinesIstioPolicies(compact)
	var essence []byte
	switch {
	case isSetting:
		essence = essentialYAML(text)
	case hasPolicies || bytes.Contains(text, []byte("security.istio.io")) ||
		bytes.Contains(text, []byte("networking.istio.io")):
		essence = withoutContainerSettings(text)
	case isTemplate && chartOf(f.name) == "" && essentialText(f.name, text) != nil:
		essence = essentialText(f.name, text)
	default:
		for line := range bytes.Lines(text) {
			if enforcingProxySettingsPattern().Match(line) {
				essence = append(essence, bytes.TrimSpace(line)...)
			}
		}
	}
	if essence == nil {
		return false
	}
	p.enqueue(func(r *manifestReader) {
		switch {
		case hasPolicies && isTemplate && chartOf(f.name) != "" && !f.hidden:
			r.skipFile(f.name, text, r.templateReason(f.name))
		case hasPolicies && isTemplate && !f.hidden:
			r.skipFile(f.name, compact, "has policies but is not a .yaml, .yml or .json file; "+r.renderStep("",
				f.name))
		default:
			r.addOpaque(SourceLocation{File: f.name},
				"may configure the mesh, but is not a manifest; "+r.reviewStep(f.name), essence)
		}
	})
	return true
}

// isDeployerSetting reports whether the named file changes what Flux or Argo CD
// makes of its directory.
func isDeployerSetting(name string) bool {
	return filepath.Base(name) == ".sourceignore" || strings.HasPrefix(filepath.Base(name), ".argocd-source")
}

func hasExtension(name string, extensions ...string) bool {
	return slices.Contains(extensions, strings.ToLower(filepath.Ext(name)))
}

// isTemplateFile reports whether name is a typical file name for the input of a
// tool that generates manifests.
func isTemplateFile(name string) bool {
	return !isKustomizationFile(name) && (languageOf(name) != "" ||
		hasExtension(name, ".j2", ".jinja", ".jinja2", ".tpl",
			".tftpl", ".tmpl", ".gotmpl", ".template", ".envsubst", ".erb", ".yaml", ".yml", ".json"))
}

// languageOf returns the configuration language of the named file, or "".
func languageOf(name string) string {
	switch {
	case hasExtension(name, ".jsonnet", ".libsonnet"):
		return "Jsonnet"
	case hasExtension(name, ".tf", ".tfvars"):
		return "Terraform"
	case hasExtension(name, ".cue"):
		return "CUE"
	}
	return ""
}

func isDocumentation(name string) bool {
	return strings.HasPrefix(strings.ToUpper(filepath.Base(name)), "README") || hasExtension(name, ".md", ".markdown",
		".mdx", ".rst", ".adoc", ".asciidoc", ".org", ".txt", ".html", ".svg", ".drawio", ".excalidraw", ".mmd",
		".puml",
		".log", ".pdf", ".png", ".jpg", ".gif")
}

// A Version is one of two versions of a repository.
type Version struct {
	Root  string // the path that was passed to Load
	Files map[string]InputFile
}

// Counterpart returns the entry for the file name of other in v.
func (v Version) Counterpart(other Version, name string) (InputFile, bool) {
	rel, err := filepath.Rel(other.Root, name)
	entry, ok := v.Files[filepath.Join(v.Root, rel)]
	return entry, ok && err == nil
}

// Undeployed returns the files of v that stand alone only because v lacks a
// reference that other has. A commit that removes a directory from a
// kustomization, or deletes its Application, stops deploying it, although the
// directory itself remains. The result is for [Options.Undeployed].
func Undeployed(v, other Version) (names []string) {
	for _, name := range slices.Sorted(maps.Keys(v.Files)) {
		there, _ := other.Counterpart(v, name)
		if !v.Files[name].StandsAlone || v.Files[name].Referrer != "" || there.StandsAlone || there.Referrer == "" {
			continue
		}
		// A kustomization that only one version has is another way to apply the
		// same files.
		referrer, edited := v.Counterpart(other, there.Referrer)
		if (edited || there.byApplication) && !referrer.invalid {
			names = append(names, name)
		}
	}
	return names
}

// Redirected returns the files of v whose Flux or Argo CD objects name another
// repository, revision or cluster than in other.
func Redirected(v, other Version) (names []string) {
	for name, here := range v.Files {
		there, _ := other.Counterpart(v, name)
		if here.origins != nil && there.origins != nil &&
			!slices.Equal(slices.Sorted(slices.Values(here.origins)), slices.Sorted(slices.Values(there.origins))) {
			names = append(names, here.Referrer)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
