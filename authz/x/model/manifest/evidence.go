package manifest

import (
	"bytes"
	"cmp"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/containerconfig"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// Input that is not evaluated concerns the mesh if it mentions a policy kind or an
// Istio label, or if it configures or deploys local files that do. This file finds
// that evidence.

// An evidence returns the part of some input that concerns the mesh, which only a
// comparison needs. It is nil if there is no such part.
type evidence func() []byte

func exactly(text []byte) evidence { return func() []byte { return text } }

// meshPattern matches a line that mentions the mesh.
var meshPattern = lazyregexp.New(`apiVersion\W+(security|networking|extensions)\.istio\.io|` +
	`istio\.io/(use-waypoint|dataplane-mode|ingress-use-waypoint|waypoint-for|rev|dry-run|inject|\w+boundPorts)|` +
	`istio-(waypoint|injection)|istioctl.* waypoint (apply|delete)|\b(trustDomain(Aliases)?|pathNormalization)"?:|` +
	`\bkind\W+(AuthorizationPolicy|(Request|Peer)Authentication)\b|` +
	`(?i:\b(istio)?authorization_?polic(y|ies)\\?"?:|kubectl .*(authorizationpolic|(peer|request)authentication))`)

// meshWords holds a part of each match of meshPattern, which is slow.
var meshWords = []string{"stio", "uthorization", "uthentication", "trustDomain", "pathNormalization"}

// meshMentions returns the lines of text that mention the mesh, except for comments.
func meshMentions(text []byte) (out []byte) {
	mayMatch := func(text []byte) bool {
		return slices.ContainsFunc(meshWords, func(word string) bool { return bytes.Contains(text, []byte(word)) })
	}
	if !mayMatch(text) {
		return nil
	}
	for line := range bytes.Lines(text) {
		if line = bytes.TrimSpace(line); mayMatch(line) && line[0] != '#' && meshPattern().Match(line) {
			out = append(append(out, line...), '\n')
		}
	}
	return out
}

// aroundMentions returns the values n of a remote chart without the lists and objects
// that do not mention the mesh. The scalars beside a mention may turn it on or off.
func aroundMentions(n *documentNode) *documentNode {
	out := *n
	out.objectMembers = nil
	for _, m := range n.objectMembers {
		if m.value.kind < kindObject || meshMentions([]byte(m.name+":")) != nil {
			out.objectMembers = append(out.objectMembers, m)
		} else if meshMentions(m.value.toJSON()) != nil {
			m.value = aroundMentions(m.value)
			out.objectMembers = append(out.objectMembers, m)
		}
	}
	return &out
}

// meshFiles describes where the input has files that mention the mesh. Its paths are
// absolute.
type meshFiles struct {
	// dirs holds the directories with such a file at any depth, or with a kustomization
	// that includes one. charts holds the Helm charts among them, and programs those
	// in which a program defines a policy.
	dirs, charts, programs map[string]bool
	// values maps the values that such files use, such as ".auth.enabled", to their charts.
	values map[string][]string
	// valueMatters has the values that any template of a chart uses. It is false for
	// those that only reach a container's settings or an object such as a ConfigMap.
	valueMatters map[string]bool
	// policyKeys holds the keys that the templates of policies may look up.
	policyKeys map[string]bool
	// dirsBySource maps the name of a Flux source to the directories that it deploys.
	dirsBySource map[string][]string
	abs          func(path string) string // nil if the input has no files
}

// findMeshFiles sets p.meshFiles.
func (p *deploymentPlanner) findMeshFiles() {
	m := meshFiles{
		dirs:         map[string]bool{},
		charts:       map[string]bool{},
		programs:     map[string]bool{},
		policyKeys:   map[string]bool{},
		values:       map[string][]string{},
		valueMatters: map[string]bool{},
		dirsBySource: map[string][]string{},
		abs:          p.absPath,
	}
	mark := func(dir string) {
		for dir = p.absPath(dir); !m.dirs[dir]; dir = filepath.Dir(dir) {
			m.dirs[dir] = true
		}
	}
	mentions := map[*foundFile]bool{}
	for _, f := range p.files {
		if f.hidden || (!isTemplateFile(f.name) && !isKustomizationFile(f.name)) || meshMentions(f.text()) == nil {
			continue
		}
		mentions[f] = true
		mark(filepath.Dir(f.name))
		if chart := cmp.Or(enclosingChart(f.name), chartOf(f.name)); chart != "" {
			m.charts[p.absPath(chart)] = true
			for _, use := range helmValuePattern().FindAllSubmatch(f.text(), -1) {
				if path := string(use[1]); !slices.Contains(m.values[path], chart) {
					m.values[path] = append(m.values[path], chart)
				}
			}
		}
		if !textDefinesIstioPolicies(f.text()) {
			continue
		}
		if isProgram(f.name) {
			m.programs[p.absPath(filepath.Dir(f.name))] = true
		}
		for _, action := range placeholderPattern().FindAllString(string(f.text()), -1) {
			for _, key := range strings.FieldsFunc(action, func(c rune) bool { return strings.ContainsRune(` ."()|{}-`, c) }) {
				m.policyKeys[key] = true
			}
		}
	}
	for _, f := range p.files {
		if len(m.charts) > 0 && !f.hidden && isTemplateFile(f.name) && enclosingChart(f.name) != "" {
			m.addValueUses(f.text(), m.charts[p.absPath(enclosingChart(f.name))])
		}
	}
	for d, included := range p.included {
		for f := range included.files {
			if mentions[f] {
				mark(d.name)
			}
		}
	}
	for d, a := range p.claims {
		m.dirsBySource[a.sourceName] = append(m.dirsBySource[a.sourceName], d.name)
	}
	p.meshFiles = m
}

// helmValuePattern captures the path of a value that a template uses.
var helmValuePattern = lazyregexp.New(`\.Values((?:\.\w+)+)`)

// mayDefineMeshObject reports whether the template text may print an object that
// affects a decision.
func mayDefineMeshObject(text []byte) bool {
	kinds := kindLinePattern().FindAllSubmatch(text, -1)
	return kinds == nil || slices.ContainsFunc(kinds, func(m [][]byte) bool {
		return meshKindPattern().Match(m[1]) || workloadKindPattern().Match(m[1])
	})
}

// isScript reports whether the named file is neither a manifest nor a template.
func isScript(file string) bool {
	return file == sourceFile(file) && file != stdinName && !isTemplateFile(file) && !isKustomizationFile(file)
}

// workflowPattern matches the paths of CI workflows, which set up test clusters.
var workflowPattern = lazyregexp.New(`(^|/)\.((github|gitea|forgejo)/(workflows|actions)/|circleci/|gitlab-ci)`)

// evidenceInFile returns the evidence in text, the content of file.
func (m *meshFiles) evidenceInFile(file string, text []byte) evidence {
	switch {
	case workflowPattern().MatchString(filepath.ToSlash(file)):
		return nil
	case isKustomizationFile(file) || isDeployerSetting(file):
		return m.evidenceIn(file, text, filepath.Dir(file))
	case !isScript(file) && !isPackagedChart(file) && m.chartFor(file, text) != "" && mayDefineMeshObject(text),
		isProgram(file) && m.isAbove(file, func(dir string) bool { return m.programs[dir] }):
		return m.withoutUpdates(m.withoutApplicationValues(text))
	case isScript(file) && !textDefinesIstioPolicies(text) && !m.deploysMesh(file, text) && meshMentions(text) != nil:
		return exactly(meshMentions(text))
	}
	return m.evidenceIn(file, text)
}

// evidenceIn is like evidenceInFile for an object or a field in file, which
// configures the given directories.
func (m *meshFiles) evidenceIn(file string, text []byte, configures ...string) evidence {
	isMesh := func(dir string) bool { return m.dirs[m.abs(dir)] }
	if meshMentions(text) != nil || slices.ContainsFunc(configures, isMesh) || m.deploysMesh(file, text) {
		return m.withoutUpdates(text)
	}
	return nil
}

// narrowToValues returns the part of whole, the evidence in the document n of file, that counts
// if n may hold the values of a remote chart. As in a HelmRelease, that is the part around a
// mention. For any other document, it returns whole.
func (m *meshFiles) narrowToValues(whole evidence, file string, n *documentNode) evidence {
	if whole == nil || n.kind != kindObject || n.memberValue("apiVersion") != nil {
		return whole
	}
	text := n.toJSON()
	isForLocalFiles := isKustomizationFile(file) || isDeployerSetting(file) ||
		m.chartFor(file, text) != "" || m.deploysMesh(file, text)
	if isForLocalFiles || valuesImpact(text) != ImpactNone {
		return whole
	}
	return m.withoutUpdates(aroundMentions(n).toJSON())
}

// isAbove reports whether match is true for a directory above file.
func (m *meshFiles) isAbove(file string, match func(dir string) bool) bool {
	if m.abs == nil {
		return false
	}
	for path := m.abs(file); path != filepath.Dir(path); path = filepath.Dir(path) {
		if match(filepath.Dir(path)) {
			return true
		}
	}
	return false
}

var (
	// chartPathPattern captures a word that may name a local chart.
	chartPathPattern = lazyregexp.New(`(?:\bchart\W{0,2}[:=]\s*["']?([\w./-]+)|\s["']?([\w.-]*/[\w./-]+))`)
	// sourcePathPattern captures the fixed part of a path in a Flux or Argo CD object.
	sourcePathPattern = lazyregexp.New(`\bpath"?: *["']?(?:\./)?(\w[\w./-]*)`)
)

// deploysMesh reports whether text, a part of file, installs a local chart or
// applies a local directory that mentions the mesh.
func (m *meshFiles) deploysMesh(file string, text []byte) bool {
	names := func(pattern *regexp.Regexp, dirs map[string]bool) bool {
		return slices.ContainsFunc(pattern.FindAllSubmatch(text, -1), func(match [][]byte) bool {
			path := string(bytes.Join(match[1:], nil))
			return m.isAbove(file, func(dir string) bool { return dirs[filepath.Join(dir, path)] })
		})
	}
	has := func(s string) bool { return bytes.Contains(text, []byte(s)) }
	return (len(m.charts) > 0 && (has("chart") || has("helm")) && names(chartPathPattern(), m.charts)) ||
		((has(argoAPIGroupPrefix) || has(fluxAPIGroupPrefix)) && names(sourcePathPattern(), m.dirs))
}

// chartFor returns the chart that mentions the mesh and that file belongs to, or to
// which its text may pass values. It returns "" if there is none.
func (m *meshFiles) chartFor(file string, text []byte) string {
	if m.isAbove(file, func(dir string) bool { return m.charts[dir] }) && enclosingChart(file) != "" {
		return enclosingChart(file)
	}
	if len(m.values) == 0 || bytes.Contains(text, []byte("apiVersion")) {
		return ""
	}
	// Charts share keys such as replicaCount, so a chart's name in the path counts most.
	scores := map[string]int{}
	for _, d := range parseSource(SourceFile{Data: text}).documents {
		for path, charts := range m.values {
			if d.valueAtPath(path) != nil {
				for _, chart := range charts {
					scores[chart]++
				}
			}
		}
	}
	best := ""
	for _, chart := range slices.Sorted(maps.Keys(scores)) {
		if name := filepath.Base(chart); strings.Contains(file, name) {
			scores[chart] += len(name) * len(m.values)
		}
		if scores[chart] > scores[best] {
			best = chart
		}
	}
	return best
}

// anyValuePattern is like helmValuePattern, but also matches a use of all values.
var anyValuePattern = lazyregexp.New(`\.Values((?:\.\w+)*)`)

// addValueUses adds the values that a template uses to m.valueMatters.
func (m *meshFiles) addValueUses(template []byte, inMeshChart bool) {
	var relevant []byte
	if inMeshChart && (mayDefineMeshObject(template) || meshMentions(template) != nil ||
		bytes.Contains(template, []byte(`define "`))) {
		relevant = m.withoutUpdates(template)()
	}
	for i, text := range [][]byte{template, relevant} {
		for _, use := range anyValuePattern().FindAllSubmatch(text, -1) {
			m.valueMatters[string(use[1])] = m.valueMatters[string(use[1])] || i == 1
		}
	}
}

// withoutApplicationValues returns the JSON text without the values that are known
// to configure only an application. It returns any other text unchanged.
func (m *meshFiles) withoutApplicationValues(text []byte) []byte {
	documents, problem := parseJSON(text)
	if problem != nil || len(documents) != 1 || anyValuePattern().Match(text) { // "tpl" follows references
		return text
	}
	var prune func(n *documentNode, path string, harmless bool) *documentNode
	prune = func(n *documentNode, path string, harmless bool) *documentNode {
		matters, used := m.valueMatters[path]
		harmless = harmless || (used && path != "")
		if matters || (!harmless && n.kind != kindObject) {
			return n
		}
		out := pickMembers(nil)
		for _, member := range n.objectMembers {
			if !m.policyKeys[member.name] && meshMentions(append([]byte(member.name+":"), member.value.toJSON()...)) == nil {
				member.value = prune(member.value, path+"."+member.name, harmless)
			}
			if member.value != nil {
				out.objectMembers = append(out.objectMembers, member)
			}
		}
		if out.objectMembers == nil && path != "" {
			return nil
		}
		return out
	}
	return prune(documents[0], "", false).toJSON()
}

// withoutUpdates returns the evidence in text, apart from the versions and container
// settings that no template of a policy uses.
func (m *meshFiles) withoutUpdates(text []byte) evidence {
	matters := func(key, text string) bool { return m.policyKeys[key] || meshMentions([]byte(text)) != nil }
	return func() (out []byte) {
		documents, _ := SplitDocuments(text)
		for _, d := range documents {
			out = append(append(out, containerconfig.Strip(d, matters)...), "\n---\n"...)
		}
		return out
	}
}
