package manifest

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// A kustomization is a parsed kustomization file.
type kustomization struct {
	dir, file string
	text      []byte
	root      *documentNode // nil if the file does not parse
	// problem is the first syntax error. Kustomize accepts some, such as a
	// duplicate key.
	problem *Error
}

var kustomizationFileNames = []string{"kustomization.yaml", "kustomization.yml", "Kustomization"}

func isKustomizationFile(path string) bool {
	return slices.Contains(kustomizationFileNames, filepath.Base(path))
}

// readKustomization returns the kustomization in dir, or nil if there is none.
func readKustomization(dir string) *kustomization {
	for _, name := range kustomizationFileNames {
		k := &kustomization{dir: dir, file: filepath.Join(dir, name)}
		data := readRegularFile(k.file)
		if data == nil {
			continue
		}
		var err error
		if k.text, err = DecodeText(data); err != nil {
			k.problem = &Error{SourceLocation: SourceLocation{File: k.file}, Problem: err.Error()}
		}
		p := documentParser{onError: func(line int, problem string) {
			at := SourceLocation{File: k.file, Line: line}
			k.problem = cmp.Or(k.problem, &Error{SourceLocation: at, Problem: problem})
		}}
		// Kustomize reads only the first document.
		documents, before := SplitDocuments(k.text)
		for i := 0; i < len(documents) && k.problem == nil && (k.root == nil || k.root.kind == kindNull); i++ {
			p.lineOffset = before[i]
			k.root = p.parseYAML(documents[i])
		}
		switch {
		case k.problem == nil && (k.root == nil || k.root.kind == kindNull):
			k.root = &documentNode{kind: kindObject}
		case k.root != nil && k.root.kind != kindObject:
			p.reportError(k.root.line, "expected an object, got %s", k.root.describe())
			k.root = nil
		}
		return k
	}
	return nil
}

// listingFields are the fields of a kustomization that are understood without
// building it.
var listingFields = []string{"apiVersion", "kind", "metadata", "resources", "bases", "namespace"}

// harmlessFields are the fields that cannot change a decision, unless they
// mention Istio, as a generator of istiod's ConfigMap does.
var harmlessFields = []string{
	"images", "imageTags", "replicas", "configMapGenerator", "secretGenerator", "generatorOptions", "buildMetadata",
	"sortOptions", "components",
}

var kustomizationPatchFields = []string{"patchesStrategicMerge", "patches", "patchesJson6902"}

// transforms reports whether k does more than list resources and set their
// namespace.
func (k *kustomization) transforms() bool {
	return k.problem != nil || slices.ContainsFunc(k.root.objectMembers, func(m yamlMappingEntry) bool {
		isList := m.name == "resources" || m.name == "bases"
		return !slices.Contains(listingFields, m.name) ||
			(isList && m.value.kind != kindList && m.value.kind != kindNull)
	})
}

func (k *kustomization) isComponent() bool { return k.root.stringField("kind") == "Component" }

// resources returns the files, directories and URLs that k lists.
func (k *kustomization) resources() []*documentNode {
	return slices.Concat(k.root.memberValue("resources").elements(), k.root.memberValue("bases").elements(),
		k.root.memberValue("components").elements())
}

// patchEntryFilePath returns the file of a patch in a kustomization, or "" if it is inline.
func patchEntryFilePath(patch *documentNode) string {
	return cmp.Or(patch.scalarText, patch.stringField("path"))
}

func (k *kustomization) patchFiles() (names []string) {
	for _, field := range kustomizationPatchFields {
		for _, patch := range k.root.memberValue(field).elements() {
			if file := patchEntryFilePath(patch); file != "" {
				names = append(names, filepath.Join(k.dir, file))
			}
		}
	}
	return names
}

// filesNamedIn returns the existing files that the strings in n name, such as
// patches and the input of generators.
func (k *kustomization) filesNamedIn(n *documentNode) (names []string) {
	if n.kind == kindString && !strings.Contains(n.scalarText, "\n") {
		name := filepath.Join(k.dir, n.scalarText[strings.IndexByte(n.scalarText, '=')+1:]) // KEY=FILE in a generator
		if info, err := os.Stat(name); err == nil && info.Mode().IsRegular() {
			names = append(names, name)
		}
	}
	for _, m := range n.objectMembers {
		names = append(names, k.filesNamedIn(m.value)...)
	}
	for _, item := range n.listItems {
		names = append(names, k.filesNamedIn(item)...)
	}
	return names
}

// commentedItemPattern matches a list item that is commented out.
var commentedItemPattern = lazyregexp.New(`(?m)^[ \t]*(?:#+[ \t]*-|-[ \t]*#+)[ \t]*["']?([^\s"'#]+)`)

// A BuildError reports that a kustomization is valid, but needs something that
// [Options.BuildKustomization] does not provide, such as the network.
type BuildError struct {
	// Flags holds the flags that "kubectl kustomize" needs to build it.
	Flags []string
	Err   error
}

func (e *BuildError) Error() string { return e.Err.Error() }
func (e *BuildError) Unwrap() error { return e.Err }

// kustomizeSuffix marks the output of a kustomization in messages.
const kustomizeSuffix = " (kustomize output)"

func (r *manifestReader) addUnbuilt(dir string) {
	if !slices.Contains(r.set.UnbuiltKustomizations, dir) {
		r.set.UnbuiltKustomizations = append(r.set.UnbuiltKustomizations, dir)
	}
}

// reportInvalid reports a kustomization that does not parse.
func (p *deploymentPlanner) reportInvalid(k *kustomization, at placement) {
	p.add(k.file, at, func(r *manifestReader) {
		if bytes.Contains(k.text, []byte("{{")) {
			skipped := Skipped{File: k.file, Reason: "is a template; " + r.renderStep("", k.dir)}
			r.addOpaque(skipped, k.text, r.meshFiles.evidenceInFile(k.file, k.text))
			return
		}
		r.addSkipped(Skipped{
			File:   k.file,
			Line:   k.problem.Line,
			Impact: ImpactPolicy,
			Broken: true,
			Reason: "does not parse (" + k.problem.Problem + "); fix it, or " + r.excludeStep(k.dir),
		}, k.text, exactly(k.text))
	})
}

// kustomizeStep says how to get the output of the deployment at, of which the
// kustomization k is part. failure is the error of its build, if any.
func (p *deploymentPlanner) kustomizeStep(k *kustomization, at placement, failure error) string {
	// A base or a component alone has other output.
	_, d := p.find(at.deployment)
	if d == nil || d.kustomization == nil {
		_, d = p.find(k.dir)
	}
	needs, ok := errors.AsType[*BuildError](failure)
	if failure != nil && !ok {
		// The message repeats the absolute path of each directory on the way.
		problem := strings.ReplaceAll(failure.Error(), p.workDir+string(filepath.Separator), "")
		return "kustomize fails (" + strings.Join(strings.Fields(problem), " ") + "), so fix that, or " +
			p.excludeStep(d.name)
	}
	command := "kubectl kustomize " + query.ShellPath(d.name)
	if ok {
		command = strings.Join(append([]string{command}, needs.Flags...), " ")
	}
	// Excluding an overlay would leave its base in the input.
	if d.passed || p.isOverlay(d) {
		return "pass the output of `" + command + "` instead"
	}
	return p.renderStep(command, d.name)
}

// reportUnbuilt reports what is lost by reading the resources of d as they are.
// failure is the error of the build that d is part of, if there was one.
func (p *deploymentPlanner) reportUnbuilt(d *foundDir, at placement, failure error) {
	k := d.kustomization
	if p.isExcluded(k.file) {
		return
	}
	source := unevaluatedSource{
		file:      k.file,
		namespace: cmp.Or(at.override, k.root.stringField("namespace"), at.fallback),
	}
	var fields []unevaluatedField
	patchesPolicies := false
	for _, m := range k.root.objectMembers {
		if slices.Contains(listingFields, m.name) || m.name == "helmCharts" {
			continue
		}
		for _, f := range p.judgeField(m, k, d) {
			patchesPolicies = patchesPolicies || f.impact == ImpactPolicy
			fields = append(fields, f)
		}
	}
	for _, e := range slices.Concat(k.resources(), k.root.memberValue("helmCharts").elements()) {
		f := unevaluatedField{line: e.line, text: e.toJSON(), problem: "refers to " + e.scalarText}
		_, err := os.Stat(filepath.Join(k.dir, e.scalarText))
		switch {
		case e.kind == kindObject:
			f.problem = "refers to the Helm chart " + e.stringField("name") + ", which was not rendered"
			f.text, _ = k.withNamedFiles(e)
			f.impact = valuesImpact(f.text)
			if e.memberValue("repo") == nil {
				f.configures = []string{filepath.Join(k.dir, k.root.memberValue("helmGlobals").stringField("chartHome"))}
			}
		case err == nil:
			continue
		default:
			f.problem += ", which is not available locally"
			if source.namespace != "" || d.passed {
				f.impact = ImpactUnknown
			}
			f.warn = true
		}
		if patchesPolicies || (e.kind == kindObject && d.passed) {
			f.impact = max(f.impact, ImpactUnknown)
		}
		fields = append(fields, f)
	}
	if fields != nil && failure == nil {
		_, failure = p.build(d)
	}
	// The cause of a failed build is shown even if the fields seem harmless.
	_, isValid := errors.AsType[*BuildError](failure)
	source.broken = failure != nil && !isValid
	if isValid {
		source.cause = failure.Error()
	}
	if source.broken && errors.Is(p.builds[d].err, failure) {
		if fields == nil {
			fields = []unevaluatedField{{problem: "was not built", text: k.text, configures: []string{k.dir}}}
		}
		fields[0].warn = true
	}
	if fields == nil {
		return
	}
	source.step = p.kustomizeStep(k, at, failure)
	p.add(k.file, at, func(r *manifestReader) {
		if k.transforms() {
			r.addUnbuilt(cmp.Or(at.deployment, k.dir))
		}
		r.reportFields(source, fields)
	})
}

// withNamedFiles returns the text of the field n, followed by the files that it
// names, and the last of those files. k may be nil.
func (k *kustomization) withNamedFiles(n *documentNode) (text []byte, file string) {
	text = n.toJSON()
	if k != nil {
		for _, file = range k.filesNamedIn(n) {
			text = slices.Concat(text, []byte("\n---\n"), readFileWithinLimit(file))
		}
	}
	return text, file
}

// judgeField describes a field of a kustomization, or of a Flux or Argo CD
// object, that was not applied to the resources of target. k is nil for the
// latter, and target is nil if the resources are unknown.
func (p *deploymentPlanner) judgeField(
	m yamlMappingEntry, k *kustomization, target *foundDir,
) (out []unevaluatedField) {
	var configures []string
	if target != nil {
		configures = []string{target.name}
		for _, name := range stringList(m.value) { // such as components
			configures = append(configures, filepath.Join(target.name, name))
		}
	}
	if slices.Contains(kustomizationPatchFields, m.name) || m.name == "replacements" || m.name == "transformers" {
		for _, patch := range m.value.elements() {
			f := unevaluatedField{line: patch.line, problem: "has a patch that was not applied"}
			if f.text, f.file = k.withNamedFiles(patch); f.file != "" {
				f.line = 0
			}
			f.impact = patchImpact(p.meshFiles.withoutUpdates(f.text)())
			if securityKindPattern().Match(f.text) {
				f.problem = "has a patch for a policy that was not applied"
			}
			if f.impact != ImpactNone || deployerKindPattern().Match(f.text) {
				f.configures = configures
			}
			out = append(out, f)
		}
		return out
	}
	f := unevaluatedField{line: m.line, problem: fmt.Sprintf("has the field %s, which was not applied", m.name)}
	f.text, _ = k.withNamedFiles(copyNodeWithField(pickMembers(nil), m.name, m.value))
	switch {
	case isEmptyValue(m.value):
		return nil
	case m.name == "commonAnnotationsEnvsubst", m.name == "forceCommonAnnotations":
		return nil // These only modify commonAnnotations, which is judged itself.
	case slices.Contains(harmlessFields, m.name) && k != nil:
		if m.name != "configMapGenerator" { // It may hold the values of a release.
			return nil
		}
	case slices.Contains([]string{"commonAnnotations", "commonMetadata"}, m.name):
		if !bytes.Contains(f.text, []byte("istio.io/")) && !enforcingProxySettingsPattern().Match(f.text) {
			return nil
		}
		f.impact = ImpactUnknown
		f.configures = configures
	default:
		f.configures = configures
		if target == nil || p.hasFile(target, selectablePattern().Match) {
			f.impact = ImpactUnknown
		}
	}
	return []unevaluatedField{f}
}

func isEmptyValue(n *documentNode) bool {
	return len(n.objectMembers)+len(n.listItems) == 0 && n.scalarText == ""
}

// selectablePattern matches the kinds whose names and labels policies refer to.
var selectablePattern = lazyregexp.New(`(?m)^kind: *(Service|Deployment|StatefulSet|DaemonSet|Gateway)\s`)
