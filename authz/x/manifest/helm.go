package manifest

import (
	"bytes"
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

var (
	// controlLine matches a line with only a template action that prints nothing.
	controlLine = regexp.MustCompile(`(?m)^[ \t]*\{\{-? *(if|else|end|with|range|/\*|\$\w+ :?=)[^}]*\}\}[ \t\r]*$`)
	// outputLine matches a line with only an action that can print any YAML.
	outputLine = regexp.MustCompile(`(?m)^[ \t]*\{\{.*\}\}[ \t\r]*$`)
	// valuesKey matches a use of .Values and captures the top-level key.
	valuesKey = regexp.MustCompile(`\.Values(?:\.(\w+))?`)
)

// templateScopes finds out what the policies in a template can apply to, by
// parsing it without its actions. It returns nil if that fails.
func (r *reader) templateScopes(text []byte) []skipScope {
	if ytt.Match(text) {
		return nil
	}
	var scopes []skipScope
	documents, _ := Split(text)
	for _, d := range documents {
		if !hasPolicies(d) {
			continue
		}
		d = controlLine.ReplaceAll(d, nil)
		open := outputLine.Match(d)
		d = placeholder.ReplaceAllLiteral(outputLine.ReplaceAll(d, nil), []byte("$(VALUE)"))
		valid := true
		p := parser{failed: func(int, string) { valid = false }}
		n := p.yaml(d)
		if !valid || !isSecurity(n.str("kind")) {
			return nil
		}
		scope := scopeOf(n)
		if open { // The action may print more targets.
			scope.services = nil
		}
		if bytes.Contains(text, []byte("{{")) && scope.action != "" {
			scope.action = "ALLOW" // The action field may be conditional.
		}
		scope.namespace = literal(cmp.Or(r.appliedTo, scope.namespace))
		scopes = append(scopes, scope)
	}
	return scopes
}

// chartInputs returns the helpers and values of a Helm chart that one of its
// templates can use. It returns nil for a file outside a templates directory.
func chartInputs(file string, template []byte) []byte {
	dir := filepath.Dir(file)
	for filepath.Base(dir) != "templates" {
		if filepath.Dir(dir) == dir {
			return nil
		}
		dir = filepath.Dir(dir)
	}
	var inputs []byte
	if bytes.Contains(template, []byte("include ")) || bytes.Contains(template, []byte("template ")) {
		inputs = bytes.Join(readMatching(dir, "_*"), nil)
	}
	keys := map[string]bool{}
	for _, m := range valuesKey.FindAllSubmatch(slices.Concat(template, inputs), -1) {
		keys[string(m[1])] = true
	}
	for _, text := range readMatching(filepath.Dir(dir), "*values*") {
		p := parser{failed: func(int, string) {}}
		values := p.yaml(text)
		if values == nil || keys[""] {
			inputs = append(inputs, text...)
			continue
		}
		for _, m := range values.members {
			if keys[m.name] {
				inputs = m.value.appendJSON(append(inputs, m.name...))
			}
		}
	}
	return inputs
}

// readMatching returns the readable files of dir whose names match a pattern.
func readMatching(dir, pattern string) (texts [][]byte) {
	entries, _ := os.ReadDir(dir) //nolint:errcheck // The walker reports unreadable directories.
	for _, e := range entries {
		if ok, err := filepath.Match(pattern, e.Name()); ok && err == nil {
			texts = append(texts, readSmall(filepath.Join(dir, e.Name())))
		}
	}
	return texts
}

// readSmall returns the text of a regular file within the input limit, or nil.
func readSmall(path string) []byte {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Size() > maxInput {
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

// otherIstioChart matches the charts around Istio that do not install istiod.
var otherIstioChart = regexp.MustCompile(`ztunnel|gateway|ingress|egress|cni|csr|kiali|(^|-)base$`)

// installsIstiod reports whether a chart's meshConfig value configures the
// mesh. Other charts, including ztunnel's, have a value of the same name.
func installsIstiod(chart string) bool {
	name := filepath.Base(chart)
	return chart == "" || name == "ambient" || strings.Contains(name, "istiod") ||
		strings.Contains(chart, "istio") && !otherIstioChart.MatchString(name)
}

// chartOf returns the chart of a Flux HelmRelease or an Argo CD Application.
func chartOf(spec *node) string {
	source := spec.get("source")
	return cmp.Or(spec.get("chart").get("spec").str("chart"), spec.get("chartRef").str("name"),
		source.str("chart"), source.str("path"))
}

// isOtherChartsValues reports whether a document with a meshConfig key holds
// the values of a chart that does not install istiod.
func isOtherChartsValues(file string, n *node) bool {
	mesh := n.get("meshConfig")
	if mesh == nil || n.get("kind") != nil {
		return false
	}
	p := parser{failed: func(int, string) {}}
	if chart := p.yaml(readSmall(filepath.Join(filepath.Dir(file), "Chart.yaml"))); chart.str("name") != "" {
		return !installsIstiod(chart.str("name"))
	}
	name := filepath.Base(filepath.Dir(file)) + "/" + filepath.Base(file)
	return !slices.ContainsFunc(mesh.members, isMeshField) ||
		!strings.Contains(name, "istiod") && strings.Contains(name, "ztunnel")
}

// embeddedPolicy matches a policy in the values of a release, as in extraObjects.
var embeddedPolicy = regexp.MustCompile(`apiVersion\W{1,5}security\.istio\.io`)

// skipEmbedded records policies that a release passes to its chart as values.
func (r *reader) skipEmbedded(o *object) {
	if o.Spec == nil || !r.options.Repository {
		return
	}
	if text := o.Spec.json(); embeddedPolicy.Match(text) {
		at := r.origin(o).At("")
		r.skip(Skip{
			File: at.File, Line: at.Line, Content: ContentPolicy,
			Reason: "has policies in the Helm values of " + o.String() + "; pass the output of `helm template` instead",
		}, text)
	}
}

// isTemplateFile reports whether a file name is typical of the input of a tool
// that generates manifests.
func isTemplateFile(name string) bool {
	return slices.Contains([]string{
		".j2", ".jinja", ".jinja2", ".tpl", ".tftpl", ".tmpl", ".gotmpl", ".template", ".envsubst", ".erb",
		".jsonnet", ".libsonnet", ".cue", ".tf", ".yaml", ".yml", ".json",
	}, strings.ToLower(filepath.Ext(name))) && !strings.HasPrefix(filepath.Base(name), "kustomization.")
}
