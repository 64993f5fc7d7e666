package manifest

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// An InputFile records what became of a file, and why it counts as deployed.
type InputFile struct {
	// Digest changes with the content of a file that is not deployed. It is zero for
	// documentation.
	Digest [sha256.Size]byte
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
	var enrollments []string
	for _, f := range p.files {
		entry := p.routes[f]
		entry.Deployed = p.placements[f] != nil || p.used[f]
		entry.invalid = isKustomizationFile(f.name) && f.parent != nil && f.parent.kustomization != nil &&
			f.parent.kustomization.root == nil
		if !p.meshFiles.dirs[p.absPath(filepath.Dir(f.name))] {
			entry.origins = nil
		}
		switch {
		case entry.Deployed:
		case isDocumentation(f.name):
			p.ignoreExtension(f)
		case f.size > maxScriptBytes && !isTemplateFile(f.name):
			entry.Digest = sha256.Sum256(strconv.AppendInt(nil, f.size, 10))
			p.ignoreExtension(f)
		default:
			text := f.text()
			entry.Digest = sha256.Sum256(strconv.AppendInt(slices.Clip(text), f.size, 10)) // for binary files
			enrollments = append(enrollments, enrollmentCommands(text)...)
			if isKustomizationFile(f.name) || (isManifest(f.name) && !isDeployerSetting(f.name)) {
				p.reportLeftOut(f, text)
			} else {
				p.reportOtherFile(f, text)
			}
		}
		record[f.name] = entry
	}
	p.enqueue(func(r *manifestReader) {
		r.set.Files = record
		r.set.EnrollmentCommands = enrollments
	})
}

// leftOutReason says why f is not read and how to change that. It also reports
// whether the input shows that f is not deployed.
func (p *deploymentPlanner) leftOutReason(f *foundFile) (reason string, certain bool) {
	path := &f.foundPath
	if f.hidden {
		for path.parent != nil && path.parent.hidden {
			path = &path.parent.foundPath
		}
		return "is hidden; to evaluate it, pass --include " + p.pattern(path.name), true
	}
	// A kustomization can use a chart without listing its files.
	if chart := enclosingChart(f.name); chart != "" && !f.outside && !p.isDisabled(path) {
		return "is part of a Helm chart; " + p.helmStep(chart, p.options.Namespace), chartOf(f.name) == ""
	}
	owner := p.owner(path)
	isSibling := false
	switch {
	case p.plain[f.parent] && isKustomizationFile(f.name):
		return "is not built by Argo CD, because the Application in " + p.routes[f].Referrer +
			" sets recurse, include or exclude; " + p.reviewStep(f.name), true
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
	step := "--include " + p.pattern(path.name)
	if isSibling || p.isDisabled(&f.foundPath) {
		return "is not included by a kustomization or application, so it is not deployed; to evaluate it, pass " + step, true
	}
	return "is not included by a kustomization or application; if it is deployed in another way, pass " + step +
		", and if not, " + p.excludeStep(path.name), false
}

// reportLeftOut reports a manifest or a kustomization that nothing deploys.
func (p *deploymentPlanner) reportLeftOut(f *foundFile, text []byte) {
	reason, certain := p.leftOutReason(f)
	skipped := Skipped{File: f.name, Reason: reason, LeftOut: true}
	evidence := p.meshFiles.evidenceInFile(f.name, text)
	isRelevant := evidence != nil && !isKustomizationFile(f.name)
	hasPolicies := isRelevant && embeddedPolicyPattern().Match(text) && textDefinesIstioPolicies(text)
	switch {
	case !isRelevant || certain:
	case hasPolicies:
		skipped.Impact = ImpactUnknown
		skipped.skippedPolicies = summarizeTemplate(text, "")
	case meshSettingsPattern().Match(text):
		skipped.Impact = ImpactUnknown
	case enforcingProxySettingsPattern().Match(text):
		skipped.Impact = ImpactEnforcingProxies
		skipped.mayDefine = guessObjects(text)
	}
	if isRelevant && !hasPolicies && skipped.Impact == ImpactNone {
		if parsed := parseSource(SourceFile{Data: text}); len(parsed.errors) == 0 && len(parsed.documents) == 1 {
			evidence = p.meshFiles.narrowToValues(evidence, f.name, parsed.documents[0].documentNode)
		}
	}
	if !f.hidden {
		p.ignore(f.name, "file", reason)
	}
	p.enqueue(func(r *manifestReader) {
		if hasPolicies || skipped.Impact != ImpactNone {
			r.addSkipped(skipped, text, evidence)
		} else if evidence != nil {
			r.addOpaque(skipped, text, evidence)
		}
	})
}

// meshSettingsPattern matches the MeshConfig fields that affect every decision.
var meshSettingsPattern = lazyregexp.New(`(?m)^[^#\n]*\b(trustDomain(Aliases)?|rootNamespace|pathNormalization)"?:`)

// maxScriptBytes limits the files that are searched for policies although they
// are neither manifests nor templates. Larger ones are data or generated code.
const maxScriptBytes = 1 << 20

// reportOtherFile reports f, which is not a manifest, if it concerns the mesh.
func (p *deploymentPlanner) reportOtherFile(f *foundFile, text []byte) {
	var evidence evidence
	if bytes.IndexByte(text, 0) < 0 {
		evidence = p.meshFiles.evidenceInFile(f.name, text)
	}
	if evidence == nil {
		p.ignoreExtension(f)
		return
	}
	p.enqueue(func(r *manifestReader) {
		if textDefinesIstioPolicies(text) && !isScript(f.name) && !f.hidden {
			r.skipFile(f.name, text, r.unreadPoliciesReason(f.name, text))
		} else {
			r.addOpaque(Skipped{File: f.name, Reason: r.otherFileReason(f.name, nil)}, text, evidence)
		}
	})
}

// unreadPoliciesReason says why the policies in file, which holds text and is not named
// like a manifest, are not evaluated, and what to do.
func (r *manifestReader) unreadPoliciesReason(file string, text []byte) string {
	extension := filepath.Ext(file)
	isPlain := !placeholderPattern().Match(text) && !yttTemplatePattern().Match(text) && enclosingChart(file) == ""
	if !isPlain || !isManifest(strings.ToLower(file)) {
		return r.templateReason(file)
	}
	return "has the extension " + extension + ", which kubectl ignores in a directory too; rename it to end in " +
		strings.ToLower(extension) + ", or " + r.excludeStep(file)
}

// otherFileReason says why file, which holds text, is not evaluated, and what to do.
func (r *manifestReader) otherFileReason(file string, text []byte) string {
	if chart := r.meshFiles.chartFor(file, text); chart != "" {
		return "configures a Helm chart; " + r.helmStep(chart, r.options.Namespace)
	}
	return "is not a manifest; " + r.reviewStep(file)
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
	return !isKustomizationFile(name) && (isProgram(name) || hasExtension(name, ".j2", ".jinja", ".jinja2", ".tpl",
		".tftpl", ".tmpl", ".gotmpl", ".template", ".envsubst", ".erb", ".yaml", ".yml", ".json", ".tgz"))
}

// isProgram reports whether the named file is in a configuration language.
func isProgram(name string) bool {
	return hasExtension(name, ".jsonnet", ".libsonnet", ".tf", ".tfvars", ".cue")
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

// Redirected returns the files of v whose Flux or Argo CD objects deploy files of
// the mesh from another repository or revision than in other, or to another cluster.
// It maps each of them to texts that identify the change.
func Redirected(v, other Version) map[string][]string {
	changes := map[string][]string{}
	for name, here := range v.Files {
		there, _ := other.Counterpart(v, name)
		was, is := slices.Sorted(slices.Values(there.origins)), slices.Sorted(slices.Values(here.origins))
		if was != nil && is != nil && !slices.Equal(was, is) {
			changes[here.Referrer] = append(changes[here.Referrer], fmt.Sprintf("%q %q", was, is))
		}
	}
	return changes
}
