package manifest

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

var (
	// helmControlLinePattern matches a line that consists only of a template
	// action that prints nothing.
	helmControlLinePattern = lazyregexp.New(
		`(?m)^[ \t]*\{\{-? *(if|else|end|with|range|/\*|\$\w+ :?=)[^}]*\}\}[ \t\r]*$`)
	// helmOutputLinePattern matches a line that consists only of a template
	// action, which can print arbitrary YAML.
	helmOutputLinePattern = lazyregexp.New(`(?m)^[ \t]*\{\{.*\}\}[ \t\r]*$`)
)

// summarizeTemplate returns the namespace, action and target Services of the
// policies in an unrendered Helm template, as far as they are literal values.
// It parses the template with its {{ }} actions removed, and returns nil if
// that fails. override, if set, replaces their namespaces.
func summarizeTemplate(text []byte, override string) []templatedPolicySummary {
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
		scope.namespace = untemplated(cmp.Or(override, scope.namespace))
		scopes = append(scopes, scope)
	}
	return scopes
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

// enclosingChart returns the directory of the chart that file is part of, or "" if
// there is none. For a file of a subchart, it returns the parent chart.
func enclosingChart(file string) string {
	for dir := filepath.Dir(file); ; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "Chart.yaml")); err == nil {
			if filepath.Base(filepath.Dir(dir)) == "charts" {
				return cmp.Or(enclosingChart(dir), dir)
			}
			return dir
		}
		if filepath.Dir(dir) == dir || filepath.Base(dir) == ".." {
			return ""
		}
	}
}

// templateReason says why the template file is skipped, and how to render it.
func (r *manifestReader) templateReason(file string) string {
	chart := enclosingChart(file)
	if isPackagedChart(file) {
		return "is a packaged Helm chart; " + r.helmStep(cmp.Or(chart, file), r.options.Namespace)
	}
	if chart != "" {
		return "is a Helm template; " + r.helmStep(chart, r.options.Namespace)
	}
	return "is a template; " + r.renderStep("", file)
}

func isPackagedChart(file string) bool { return hasExtension(file, ".tgz") }

// unpackChart returns the templates and values in a packaged chart as one stream. Helm
// cannot install a damaged archive, so an error only ends the stream.
func unpackChart(r io.Reader) []byte {
	var text bytes.Buffer
	archive := tar.NewReader(io.LimitReader(r, MaxInputBytes))
	for h, err := archive.Next(); err == nil && h.Size <= int64(MaxInputBytes-text.Len()); h, err = archive.Next() {
		if strings.Contains(h.Name, "/templates/") || strings.HasSuffix(h.Name, "/values.yaml") {
			text.WriteString("\n---\n")
			text.ReadFrom(archive) //nolint:errcheck // Next returns the error too.
		}
	}
	return text.Bytes()
}

// readFileWithinLimit returns the content of a regular file as UTF-8, or that of a
// packaged chart. It returns nil if the file cannot be read or exceeds MaxInputBytes.
func readFileWithinLimit(path string) []byte {
	data := readRegularFile(path)
	if data == nil {
		return nil
	}
	if isPackagedChart(path) {
		if archive, err := gzip.NewReader(bytes.NewReader(data)); err == nil {
			return unpackChart(archive)
		}
	}
	data, _ = DecodeText(data) //nolint:errcheck // The result is nil, unless it is still text.
	return data
}

// readRegularFile returns nil if the file cannot be read or exceeds MaxInputBytes.
func readRegularFile(path string) []byte {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Size() > MaxInputBytes {
		return nil
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return nil
	}
	return data
}

// otherChartName matches the names of Istio-related charts that do not install
// istiod.
var otherChartName = lazyregexp.New(`ztunnel|gateway|ingress|egress|cni|csr|kiali|(^|-)base$`)

// installsIstiod reports whether the named chart installs istiod, so that its
// meshConfig value configures the mesh. Other charts, including ztunnel's,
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

// isOtherChartValues reports whether n, a document with a meshConfig key,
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
