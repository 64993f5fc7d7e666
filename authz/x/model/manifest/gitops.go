package manifest

import (
	"bytes"
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// This file reads Flux Kustomizations and Argo CD Applications. It is not a
// model of either tool. It follows the fields that select files and namespaces,
// and reports every field that it does not list.

const (
	fluxAPIGroupPrefix = "kustomize.toolkit.fluxcd.io/"
	argoAPIGroupPrefix = "argoproj.io/"
)

// These are the fields that are understood, or that do not change the desired
// state of the cluster.
var (
	fluxFields = []string{
		"path", "sourceRef", "targetNamespace", "postBuild", "kubeConfig", "suspend", "images", "decryption",
		"deletionPolicy", "dependsOn", "force", "healthChecks", "healthCheckExprs", "interval", "prune",
		"retryInterval",
		"serviceAccountName", "timeout", "validation", "wait",
	}
	argoFields = []string{
		"source", "sources", "destination", "project", "syncPolicy", "info", "revisionHistoryLimit",
		"ignoreDifferences",
	}
	argoSourceFields    = []string{"repoURL", "targetRevision", "path", "name", "ref", "directory", "kustomize"}
	argoDirectoryFields = []string{"recurse", "include", "exclude"}
	argoKustomizeFields = []string{"namespace", "images", "replicas", "version"}
)

// fluxFilePattern matches the files that Flux applies from a directory without a
// kustomization. Unlike kubectl and Argo CD, it ignores JSON files.
var fluxFilePattern = lazyregexp.New(`\.ya?ml$`)

// argoSkipMarker makes Argo CD ignore the file that contains it.
const argoSkipMarker = "+argocd:skip-file-rendering"

// An application is a Flux Kustomization, or a source of an Argo CD Application.
type application struct {
	file   string
	target *foundDir // nil if the directory is not in the input
	placement
	// origin identifies the repository, the revision and the cluster.
	origin     string
	sourceName string // of a Flux source
	recursive  bool
	// plain is true if files are applied as they are, even beside a kustomization.
	plain bool
	// include and exclude match paths relative to target. They may be nil.
	include, exclude *regexp.Regexp
	// skipMarker, if not nil, is text that excludes the file that contains it.
	skipMarker []byte
	// substitutions holds the values of Flux variables.
	substitutions *documentNode

	source      unevaluatedSource
	unevaluated []unevaluatedField
}

// selects reports whether a applies f, which is below its target.
func (a *application) selects(f *foundFile) bool {
	rel, _ := filepath.Rel(a.target.name, f.name) //nolint:errcheck // f is below the target
	rel = filepath.ToSlash(rel)
	if a.skipMarker != nil && bytes.Contains(f.text(), a.skipMarker) {
		return false
	}
	return (a.include == nil || a.include.MatchString(rel)) && (a.exclude == nil || !a.exclude.MatchString(rel))
}

// applies reports whether a takes f, which is below its target, for a manifest.
func (a *application) applies(f *foundFile) bool {
	isInput := isManifest(f.name) || isKustomizationFile(f.name)
	return isInput && (a.recursive || f.parent == a.target) && a.selects(f)
}

// applicationsIn returns the applications that the file f defines.
func (p *deploymentPlanner) applicationsIn(f *foundFile) []application {
	all, done := p.applications[f]
	// The output of a command does not say which repository it describes.
	if !done && f.name != stdinName {
		all = p.parseApplications(SourceFile{Name: f.name, Data: f.text()}, filepath.Dir(f.name))
		p.applications[f] = all
	}
	return all
}

// parseApplications returns the applications in s, which comes from the
// directory dir, and records their claims.
func (p *deploymentPlanner) parseApplications(s SourceFile, dir string) (all []application) {
	if !bytes.Contains(s.Data, []byte(fluxAPIGroupPrefix)) && !bytes.Contains(s.Data, []byte(argoAPIGroupPrefix)) {
		return nil
	}
	for _, d := range parseSource(s).documents {
		for _, n := range append([]*documentNode{d.documentNode}, d.memberValue("items").elements()...) {
			spec := n.memberValue("spec")
			kind, version := n.stringField("kind"), n.stringField("apiVersion")
			if spec == nil {
				continue
			}
			if kind == "Kustomization" && strings.HasPrefix(version, fluxAPIGroupPrefix) {
				all = append(all, p.parseFlux(s.Name, dir, n)...)
			} else if kind == "Application" && strings.HasPrefix(version, argoAPIGroupPrefix) {
				sources := spec.memberValue("sources").elements()
				if len(sources) == 0 {
					sources = []*documentNode{spec.memberValue("source")}
				}
				for _, source := range sources {
					all = append(all, p.parseArgo(s.Name, dir, n, source)...)
				}
			}
		}
	}
	for i := range all {
		if a := &all[i]; a.target != nil && p.claims[a.target] == nil {
			p.claims[a.target] = a
		}
	}
	return all
}

// apply deploys the directories of the applications.
func (p *deploymentPlanner) apply(all []application) {
	for i := range all {
		a := &all[i]
		p.add(a.file, a.placement, func(r *manifestReader) {
			r.rememberFluxVariableValues(a.deployment, a.substitutions)
			r.reportFields(a.source, a.unevaluated)
		})
		if a.target != nil {
			p.deploy(a.target, a.placement, a)
		}
	}
}

// judgeFields describes the fields of the object n that understood does not
// list.
func (p *deploymentPlanner) judgeFields(
	n *documentNode, understood []string, target *foundDir,
) (out []unevaluatedField) {
	if n == nil {
		return nil
	}
	for _, m := range n.objectMembers {
		if !slices.Contains(understood, m.name) {
			out = append(out, p.judgeField(m, nil, target)...)
		}
	}
	return out
}

// sourceFile returns the path to exclude in order to skip the objects of file,
// which may be the output of a build.
func sourceFile(file string) string { return strings.TrimSuffix(file, kustomizeSuffix) }

// parseFlux returns the application of the Flux Kustomization n, or nothing if
// its directory is excluded.
func (p *deploymentPlanner) parseFlux(file, dir string, n *documentNode) []application {
	spec := n.memberValue("spec")
	path, ref := spec.stringField("path"), spec.memberValue("sourceRef")
	a := application{
		file:          file,
		placement:     placement{override: spec.stringField("targetNamespace"), kustomized: true},
		origin:        jsonOf(ref, spec.memberValue("kubeConfig"), spec.memberValue("suspend")),
		sourceName:    ref.stringField("name"),
		recursive:     true,
		include:       fluxFilePattern(),
		substitutions: spec.memberValue("postBuild").memberValue("substitute"),
		source:        unevaluatedSource{file: file, namespace: spec.stringField("targetNamespace")},
	}
	if local := p.resolveRepositoryPath(dir, path); local != "" {
		if _, a.target = p.find(local); a.target == nil {
			return nil
		}
		a.deployment = a.target.name
		p.setStep(&a, "Flux")
		a.unevaluated = p.judgeFields(spec, fluxFields, a.target)
		return []application{a}
	}
	isOwnRepository := ref.stringField("kind") == "GitRepository" && ref.stringField("name") == "flux-system"
	a.source.step = "add its manifests to the input and " + p.excludeStep(sourceFile(file))
	if isOwnRepository && filepath.Clean("./"+path) == "." { // It applies all of the input.
		a.unevaluated = p.judgeFields(spec, fluxFields, nil)
		for i := range a.unevaluated {
			a.unevaluated[i].configures = p.inputDirs
		}
		return []application{a}
	}
	missing := unevaluatedField{
		line:    n.line,
		problem: "has a Flux Kustomization whose path " + cmp.Or(path, "./") + " is not in this repository",
		text:    spec.toJSON(),
		warn:    true,
	}
	// If the first element of the path exists, the repository is part of the
	// input, and Flux would not find anything to apply either.
	top, _, _ := strings.Cut(filepath.ToSlash(filepath.Clean("./"+path)), "/")
	switch {
	case securityKindPattern().Match(missing.text):
		missing.impact = ImpactPolicy
	case isOwnRepository && (placeholderPattern().MatchString(path) || p.resolveRepositoryPath(dir, top) == ""),
		!isOwnRepository && a.override != "":
		missing.impact = ImpactUnknown
	}
	a.unevaluated = []unevaluatedField{missing}
	return []application{a}
}

// setStep records the advice for a: how to evaluate the manifests that tool renders.
func (p *deploymentPlanner) setStep(a *application, tool string) {
	output := "the manifests that " + tool + " renders from " + cmp.Or(a.deployment, "it")
	a.source.step = p.replaceStep(output, cmp.Or(a.deployment, sourceFile(a.file)))
	// Excluding an overlay would leave its base in the input.
	if a.target != nil && (a.target.passed || p.isOverlay(a.target)) {
		a.source.step = "pass " + output + " instead"
	}
}

// parseArgo returns the application for one source of the Argo CD Application n,
// or nothing if its directory is excluded.
func (p *deploymentPlanner) parseArgo(file, dir string, n, source *documentNode) []application {
	spec := n.memberValue("spec")
	destination, directory := spec.memberValue("destination"), source.memberValue("directory")
	options := source.memberValue("kustomize")
	a := application{
		file: file,
		placement: placement{
			override: options.stringField("namespace"),
			fallback: untemplated(destination.stringField("namespace")),
		},
		origin: jsonOf(source.memberValue("repoURL"), source.memberValue("targetRevision"),
			destination.memberValue("server"), destination.memberValue("name")),
		recursive:  jsonOf(directory.memberValue("recurse")) == "true",
		skipMarker: []byte(argoSkipMarker),
	}
	// Argo CD looks for a kustomization or a chart only if no directory option is set.
	a.plain = a.recursive || directory.stringField("include") != "" || directory.stringField("exclude") != ""
	a.source = unevaluatedSource{file: file, namespace: cmp.Or(a.override, a.fallback)}
	if labels := spec.valueAtPath("syncPolicy.managedNamespaceMetadata"); labels != nil {
		a.unevaluated = []unevaluatedField{{line: labels.line, problem: "has labels for its Namespace, which were not applied", text: labels.toJSON()}}
	}
	path := source.stringField("path")
	local := p.resolveRepositoryPath(dir, path)
	if local == "" {
		if source == nil || (source.stringField("ref") != "" && path == "" && source.stringField("chart") == "") {
			return nil
		}
		missing := unevaluatedField{line: source.line, text: source.toJSON()}
		missing.impact = valuesImpact(missing.text)
		missing.problem = "has an Argo CD Application whose path " + path + " is not in this repository"
		if chart := source.stringField("chart"); chart != "" {
			missing.problem = "installs the Helm chart " + chart + ", which was not rendered"
			missing.isChart = true
		}
		p.setStep(&a, "Argo CD")
		a.unevaluated = append(a.unevaluated, missing)
		return []application{a}
	}
	if _, a.target = p.find(local); a.target == nil {
		return nil
	}
	a.deployment = a.target.name
	p.setStep(&a, "Argo CD")
	understood := argoSourceFields
	if !a.plain && readFileWithinLimit(filepath.Join(local, "Chart.yaml")) != nil {
		// The chart's templates are reported by themselves.
		a.recursive = true
		understood = append(slices.Clip(understood), "helm")
		a.source.step = p.helmStep(a.target.name, p.options.Namespace)
		if values := source.memberValue("helm"); values != nil {
			a.unevaluated = append(a.unevaluated, unevaluatedField{
				line:       values.line,
				problem:    "has values for a Helm chart that was not rendered",
				impact:     valuesImpact(values.toJSON()),
				text:       values.toJSON(),
				configures: []string{local},
			})
		}
	}
	understoodInDirectory := argoDirectoryFields
	var okInclude, okExclude bool
	a.include, okInclude = compileGlob(directory.stringField("include"))
	a.exclude, okExclude = compileGlob(directory.stringField("exclude"))
	if !okInclude || !okExclude {
		understoodInDirectory = []string{"recurse"}
	}
	// These fields can remove or add a policy, whatever else the directory has.
	unknown := slices.Concat(p.judgeFields(spec, argoFields, nil), p.judgeFields(source, understood, nil),
		p.judgeFields(directory, understoodInDirectory, nil))
	for i := range unknown {
		unknown[i].configures = []string{local}
	}
	a.unevaluated = slices.Concat(a.unevaluated, unknown, p.judgeFields(options, argoKustomizeFields, a.target))
	return []application{a}
}

// compileGlob compiles a pattern of Argo CD, in which * also matches a slash. It
// returns nil for the empty pattern, and false for syntax other than *, ? and
// {a,b}. A comma outside braces is an ordinary character.
func compileGlob(pattern string) (*regexp.Regexp, bool) {
	if pattern == "" || strings.ContainsAny(pattern, `[]\`) {
		return nil, pattern == ""
	}
	expr := strings.NewReplacer(`\*`, ".*", `\?`, ".").Replace(regexp.QuoteMeta(pattern))
	for innermostBraces().MatchString(expr) {
		expr = innermostBraces().ReplaceAllStringFunc(expr, func(list string) string {
			return "(?:" + strings.ReplaceAll(list[2:len(list)-2], ",", "|") + ")"
		})
	}
	re, err := regexp.Compile("^" + strings.ReplaceAll(expr, `\{`, "(") + "$") // An unclosed brace is an error.
	return re, err == nil
}

var innermostBraces = lazyregexp.New(`\\\{[^{}]*\\\}`)

// jsonOf concatenates the values that are neither nil nor false.
func jsonOf(values ...*documentNode) string {
	var text []byte
	for _, n := range values {
		if n != nil && n.scalarText != "false" {
			text = n.appendJSON(text)
		}
	}
	return string(text)
}

// resolveRepositoryPath returns the local directory for the path of a Flux or
// Argo CD object in the directory dir, or "" if there is none.
//
// The path is relative to the top of the Git repository, whose location is
// unknown. The function therefore looks for path in dir and in each parent of
// dir, up to the directory that contains .git.
//
// If path exists in several places under an input directory, the outermost
// match is used. Inner matches are usually accidental, because per-cluster
// directories often reuse the names of top-level directories.
func (p *deploymentPlanner) resolveRepositoryPath(dir, path string) string {
	path = filepath.Clean(strings.TrimLeft(path, "/"))
	if !filepath.IsLocal(path) || path == "." {
		return ""
	}
	found := ""
	for {
		abs := p.absPath(dir)
		if info, err := os.Stat(filepath.Join(dir, path)); err == nil && info.IsDir() {
			found = filepath.Join(dir, path)
		}
		_, err := os.Stat(filepath.Join(dir, ".git"))
		belowInput := slices.ContainsFunc(p.inputDirs, func(root string) bool {
			return isInside(abs, p.absPath(root))
		})
		if err == nil || filepath.Dir(abs) == abs || (found != "" && !belowInput) {
			return found
		}
		dir = filepath.Join(dir, "..")
	}
}
