package manifest

import (
	"bytes"
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/lazyregexp"
)

var (
	// helmControlLinePattern matches a line that consists only of a template
	// action that prints nothing.
	helmControlLinePattern = lazyregexp.New(
		`(?m)^[ \t]*\{\{-? *(if|else|end|with|range|/\*|\$\w+ :?=)[^}]*\}\}[ \t\r]*$`)
	// helmOutputLinePattern matches a line that consists only of a template
	// action, which can print arbitrary YAML.
	helmOutputLinePattern = lazyregexp.New(`(?m)^[ \t]*\{\{.*\}\}[ \t\r]*$`)
	// helmValuesKeyPattern matches a use of .Values and captures the top-level
	// key.
	helmValuesKeyPattern = lazyregexp.New(`\.Values(?:\.(\w+))?`)
)

// summarizeTemplate returns the namespace, action and target Services of the
// policies in an unrendered Helm template, as far as they are literal values.
// It parses the template with its {{ }} actions removed, and returns nil if
// that fails.
func (r *manifestReader) summarizeTemplate(text []byte) []templatedPolicySummary {
	if yttTemplatePattern().Match(text) {
		return nil
	}
	var scopes []templatedPolicySummary
	documents, _ := SplitDocuments(text)
	for _, d := range documents {
		if !textDefinesIstioPolicies(d) {
			continue
		}
		d = helmControlLinePattern().ReplaceAll(d, nil)
		open := helmOutputLinePattern().Match(d)
		d = placeholderPattern().ReplaceAllLiteral(helmOutputLinePattern().ReplaceAll(d, nil), []byte("$(VALUE)"))
		valid := true
		p := documentParser{onError: func(int, string) { valid = false }}
		n := p.parseYAML(d)
		if !valid || !isSecurityKind(n.stringField("kind")) {
			return nil
		}
		scope := summarizeTemplatedPolicy(n)
		if open { // The action may print more targets.
			scope.targetServiceNames = nil
		}
		if bytes.Contains(text, []byte("{{")) && scope.action != "" {
			scope.action = "ALLOW" // The action field may be conditional.
		}
		scope.namespace = untemplated(cmp.Or(r.placement.override, scope.namespace))
		scopes = append(scopes, scope)
	}
	return scopes
}

// readHelmTemplateDependencies returns, concatenated, the other parts of a Helm
// chart that the given template depends on: the helper templates and the values
// that it can use. It returns nil if file is not in a templates directory.
func readHelmTemplateDependencies(file string, template []byte) []byte {
	dir := filepath.Dir(file)
	for filepath.Base(dir) != "templates" {
		if filepath.Dir(dir) == dir {
			return nil
		}
		dir = filepath.Dir(dir)
	}
	var inputs []byte
	if bytes.Contains(template, []byte("include ")) || bytes.Contains(template, []byte("template ")) {
		inputs = bytes.Join(readMatchingFiles(dir, "_*"), nil)
	}
	keys := map[string]bool{}
	for _, m := range helmValuesKeyPattern().FindAllSubmatch(slices.Concat(template, inputs), -1) {
		keys[string(m[1])] = true
	}
	for _, text := range readMatchingFiles(filepath.Dir(dir), "*values*") {
		p := documentParser{onError: func(int, string) {}}
		values := p.parseYAML(text)
		if values == nil || keys[""] {
			inputs = append(inputs, text...)
			continue
		}
		for _, m := range values.objectMembers {
			if keys[m.name] {
				inputs = m.value.appendJSON(append(inputs, m.name...))
			}
		}
	}
	return inputs
}

// readMatchingFiles returns the contents of the files in dir whose names match
// pattern. The entry for an unreadable file is nil.
func readMatchingFiles(dir, pattern string) (texts [][]byte) {
	entries, _ := os.ReadDir(dir) //nolint:errcheck // The walker reports unreadable directories.
	for _, e := range entries {
		if ok, err := filepath.Match(pattern, e.Name()); ok && err == nil {
			texts = append(texts, readFileWithinLimit(filepath.Join(dir, e.Name())))
		}
	}
	return texts
}

// readFileWithinLimit returns the content of a regular file as UTF-8. It
// returns nil if the file cannot be read or is larger than maxInputBytes.
func readFileWithinLimit(path string) []byte {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Size() > maxInputBytes {
		return nil
	}
	data, err := os.ReadFile(path)
	if err == nil {
		data, err = toUTF8(data)
	}
	if err != nil {
		return nil
	}
	return data
}

// otherChartName matches the names of Istio-related charts that do not install
// istiod.
var otherChartName = lazyregexp.New(`ztunnel|gateway|ingress|egress|cni|csr|kiali|(^|-)base$`)

// installsIstiod reports whether the named chart installs istiod, so that its
// readMeshConfig value configures the mesh. Other charts, including ztunnel's,
// have a value of the same name.
func installsIstiod(chart string) bool {
	name := filepath.Base(chart)
	return chart == "" || name == "ambient" || strings.Contains(name, "istiod") ||
		strings.Contains(chart, "istio") && !otherChartName().MatchString(name)
}

// chartNameOf returns the chart of a Flux HelmRelease or an Argo CD
// Application.
func chartNameOf(spec *documentNode) string {
	source := spec.memberValue("source")
	return cmp.Or(spec.memberValue("chart").memberValue("spec").stringField("chart"),
		spec.memberValue("chartRef").stringField("name"),
		source.stringField("chart"), source.stringField("path"))
}

// isOtherChartValues reports whether n, a document with a readMeshConfig key,
// holds the values of a chart that does not install istiod.
func isOtherChartValues(file string, n *documentNode) bool {
	mesh := n.memberValue("meshConfig")
	if mesh == nil || n.memberValue("kind") != nil {
		return false
	}
	p := documentParser{onError: func(int, string) {}}
	if chart := p.parseYAML(readFileWithinLimit(filepath.Join(filepath.Dir(file),
		"Chart.yaml"))); chart.stringField("name") != "" {
		return !installsIstiod(chart.stringField("name"))
	}
	name := filepath.Base(filepath.Dir(file)) + "/" + filepath.Base(file)
	return !slices.ContainsFunc(mesh.objectMembers, isMeshConfigField) ||
		!strings.Contains(name, "istiod") && strings.Contains(name, "ztunnel")
}

// embeddedPolicyPattern matches a policy in the values of a Helm release, for
// example in extraObjects.
var embeddedPolicyPattern = lazyregexp.New(`apiVersion\W{1,5}security\.istio\.io`)

// skipHelmValues looks for policies in the values that the Helm release o
// passes to its chart. Such policies are not evaluated, so it adds them to
// Set.SkippedInputs.
func (r *manifestReader) skipHelmValues(o *kubeObject) {
	if o.Spec == nil || !r.options.SkipUnreadable {
		return
	}
	if text := o.Spec.toJSON(); embeddedPolicyPattern().Match(text) {
		at := r.objectOriginOf(o).FieldLocation("")
		r.addSkipped(Skipped{
			File:   at.File,
			Line:   at.Line,
			Impact: ImpactPolicy,
			Reason: "has policies in the Helm values of " + o.String() + "; pass the output of `helm template` instead",
		}, text)
	}
}

// isTemplateFile reports whether name is a typical file name for the input of a
// tool that generates manifests.
func isTemplateFile(name string) bool {
	return slices.Contains([]string{
		".j2", ".jinja", ".jinja2", ".tpl", ".tftpl", ".tmpl", ".gotmpl", ".template", ".envsubst", ".erb",
		".jsonnet", ".libsonnet", ".cue", ".tf", ".yaml", ".yml", ".json",
	}, strings.ToLower(filepath.Ext(name))) && !strings.HasPrefix(filepath.Base(name), "kustomization.")
}
