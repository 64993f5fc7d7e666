package manifest

import (
	"bytes"
	"cmp"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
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
	// helmValuesKeyPattern matches a use of .Values and captures the path
	// of the value, such as ".image.tag".
	helmValuesKeyPattern = lazyregexp.New(`\.Values((?:\.\w+)*)`)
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

// helmInputs collects what unrendered charts may read.
type helmInputs struct {
	// usedValues holds the paths of the values that local templates use. The
	// value is false if a policy uses the path, so that all of it matters.
	usedValues map[string]bool
	// chartByValue maps those paths to the chart that uses them, or to "" if
	// several do.
	chartByValue map[string]string
	// documents holds the documents that are not Kubernetes objects. Any of them
	// may be passed to Helm as values.
	documents []parsedDocument
	// settings holds the text of the objects that install charts, which names
	// their values files.
	settings []byte
	// valuesFrom holds the names of the ConfigMaps from which Flux takes values.
	valuesFrom []string
	configMaps []parsedDocument
}

// chartOf returns the directory of the chart that has the template file, or ""
// if file is not in a templates directory.
func chartOf(file string) string {
	dir := filepath.Dir(file)
	for filepath.Base(dir) != "templates" {
		if filepath.Dir(dir) == dir {
			return ""
		}
		dir = filepath.Dir(dir)
	}
	return filepath.Dir(dir)
}

// enclosingChart returns the nearest directory above file that has a Chart.yaml,
// or "" if there is none.
func enclosingChart(file string) string {
	for dir := filepath.Dir(file); ; dir = filepath.Dir(dir) {
		if readFileWithinLimit(filepath.Join(dir, "Chart.yaml")) != nil {
			return dir
		}
		if filepath.Dir(dir) == dir || filepath.Base(dir) == ".." {
			return ""
		}
	}
}

// Chart returns the directory of the Helm chart if the skipped input is one of
// its templates, and "" otherwise.
func (sk *Skipped) Chart() string {
	if chart := chartOf(sk.File); chart != "" && chart == enclosingChart(sk.File) {
		return chart
	}
	return ""
}

// templateReason says why the template file is skipped, and how to render it.
func (r *manifestReader) templateReason(file string) string {
	chart := chartOf(file)
	if chart == "" || readFileWithinLimit(filepath.Join(chart, "Chart.yaml")) == nil {
		return "is a template; " + r.renderStep("", file)
	}
	command := "helm template " + shellPath(chart)
	if namespace := untemplated(cmp.Or(r.placement.override, r.placement.fallback)); namespace != "" {
		command += " -n " + query.ShellQuote(namespace)
	}
	return "is a Helm template; " + r.renderStep(command, chart)
}

// templateDependencies returns the helper templates that the given template of
// a Helm chart may include, and records the values that they use. If
// essentialOnly is true, values such as resource limits do not count.
func (r *manifestReader) templateDependencies(file string, template []byte, essentialOnly bool) []byte {
	chart := chartOf(file)
	if chart == "" {
		return nil
	}
	var helpers []byte
	if bytes.Contains(template, []byte("include ")) || bytes.Contains(template, []byte("template ")) {
		helpers = withoutContainerSettings(bytes.Join(readMatchingFiles(filepath.Join(chart, "templates"), "_*"), nil))
	}
	if r.helm.usedValues == nil {
		r.helm.usedValues = map[string]bool{}
		r.helm.chartByValue = map[string]string{}
	}
	for _, m := range helmValuesKeyPattern().FindAllSubmatch(slices.Concat(template, helpers), -1) {
		if user, ok := r.helm.chartByValue[string(m[1])]; ok && user != chart {
			r.helm.chartByValue[string(m[1])] = ""
		} else {
			r.helm.chartByValue[string(m[1])] = chart
		}
		earlier, known := r.helm.usedValues[string(m[1])]
		r.helm.usedValues[string(m[1])] = (earlier || !known) && (essentialOnly || !bytes.Contains(template, m[0]))
	}
	return helpers
}

// rememberValues keeps n, which is not a Kubernetes object, in case it holds a
// chart's values.
func (r *manifestReader) rememberValues(at SourceLocation, n *documentNode) {
	if r.maySkipInvalidFile() && n.kind == kindObject {
		r.helm.documents = append(r.helm.documents, parsedDocument{location: at, documentNode: n})
	}
}

// finishHelmInputs records, as opaque input, the values that unrendered charts
// may read.
func (r *manifestReader) finishHelmInputs() {
	const problem = "may have values for a Helm chart; "
	paths := slices.Sorted(maps.Keys(r.helm.usedValues))
	for _, d := range r.helm.documents {
		var text []byte
		chart := ""
		name := filepath.Base(d.location.File)
		switch {
		case name == "Chart.yaml":
			text = essentialJSON(d.memberValue("dependencies"))
		case r.mayConfigureRemoteChart(d):
			text = essentialJSON(d.documentNode)
		}
		for _, path := range paths {
			value, before := d.valueAtPath(path), len(text)
			if value == nil || (path == "" && !strings.Contains(strings.ToLower(d.location.File), "values")) {
				continue
			}
			if !r.helm.usedValues[path] && path != "" {
				text = value.appendJSON(append(text, path...))
			} else if !isBelowContainerSetting(path, value) {
				if essence := essentialJSON(value); essence != nil {
					text = slices.Concat(text, []byte(path), essence)
				}
			}
			if len(text) > before {
				chart = cmp.Or(r.helm.chartByValue[path], chart)
			}
		}
		if text == nil {
			continue
		}
		chart = cmp.Or(enclosingChart(d.location.File), chart)
		step := r.reviewStep(d.location.File)
		if chart != "" {
			command := "helm template " + shellPath(chart)
			if d.location.File != filepath.Join(chart, "values.yaml") && name != "Chart.yaml" {
				command += " -f " + shellPath(d.location.File)
			}
			step = r.renderStep(command, chart)
		}
		r.addOpaque(d.location, problem+step, text)
	}
	for _, d := range r.helm.configMaps {
		name := generatedSuffixPattern().ReplaceAllString(d.memberValue("metadata").stringField("name"), "")
		if slices.Contains(r.helm.valuesFrom, name) {
			r.addOpaque(d.location, problem+r.reviewStep(sourceFile(d.location.File)),
				essentialJSON(d.memberValue("data")))
		}
	}
}

// mayConfigureRemoteChart reports whether d may hold the values of a chart
// whose templates are not in the input, or is a helmfile.
func (r *manifestReader) mayConfigureRemoteChart(d parsedDocument) bool {
	dir, name := filepath.Split(d.location.File)
	if chart := readFileWithinLimit(filepath.Join(dir, "Chart.yaml")); chart != nil {
		// Helm also installs the charts in this directory without a dependency.
		_, err := os.Stat(filepath.Join(dir, "charts"))
		hasSubcharts := err == nil || bytes.Contains(chart, []byte("dependencies:"))
		return hasSubcharts && strings.Contains(name, "values")
	}
	return strings.Contains(strings.ToLower(filepath.Base(dir)+"/"+name), "values") ||
		d.memberValue("releases") != nil || bytes.Contains(r.helm.settings, []byte(name+`"`))
}

// generatedSuffixPattern matches the hash that kustomize appends to the name of
// a generated ConfigMap.
var generatedSuffixPattern = lazyregexp.New(`-[245-9bcdfghkmt]{10}\b`)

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
// returns nil if the file cannot be read or is larger than MaxInputBytes.
func readFileWithinLimit(path string) []byte {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Size() > MaxInputBytes {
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
		(strings.Contains(chart, "istio") && !otherChartName().MatchString(name))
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
	chart := p.parseYAML(readFileWithinLimit(filepath.Join(filepath.Dir(file), "Chart.yaml")))
	if chart.stringField("name") != "" {
		return !installsIstiod(chart.stringField("name"))
	}
	name := filepath.Base(filepath.Dir(file)) + "/" + filepath.Base(file)
	return !slices.ContainsFunc(mesh.objectMembers, isMeshConfigField) ||
		(!strings.Contains(name, "istiod") && strings.Contains(name, "ztunnel"))
}

// embeddedPolicyPattern matches a policy in the values of a Helm release, for
// example in extraObjects.
var embeddedPolicyPattern = lazyregexp.New(`apiVersion\W{1,5}security\.istio\.io`)
