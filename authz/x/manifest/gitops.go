package manifest

import (
	"bytes"
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// This file follows the references of a GitOps repository: the resources of
// kustomizations and the paths of Flux Kustomizations. They decide which files
// belong to the input, and to which namespaces those files are applied.

const fluxGroup = "kustomize.toolkit.fluxcd.io/"

// application is a directory that Flux applies, with its targetNamespace.
type application struct{ dir, namespace string }

// absolute returns the key under which the walker tracks a path.
func (w *walker) absolute(path string) string {
	if filepath.IsAbs(path) {
		return filepath.Clean(path)
	}
	return filepath.Join(w.workDir, path)
}

// excludes reports whether the caller excluded a path or one of its parents.
func (w *walker) excludes(path string) bool {
	for ; filepath.Dir(path) != path && filepath.Base(path) != ".."; path = filepath.Dir(path) {
		if w.leavesOut(path) {
			return true
		}
	}
	return false
}

// followReferences adds everything that the files found so far refer to. Both
// lists grow while it runs.
func (w *walker) followReferences(root string) {
	for files, dirs := 0, 0; files < len(w.found) || dirs < len(w.kustomizations); {
		if files < len(w.found) {
			name := w.found[files].name
			w.followFlux(root, name, filepath.Dir(name), readSmall(name))
			files++
			continue
		}
		dir := w.kustomizations[dirs]
		dirs++
		for _, e := range resourcesOf(readKustomization(dir)) {
			path := filepath.Join(dir, e.text)
			switch info, err := os.Stat(path); {
			case err != nil || w.excludes(path):
			case info.IsDir():
				w.directory(path)
			default:
				w.find(path, info.Size())
			}
		}
	}
}

// resourcesOf returns the files, directories and URLs that a kustomization lists.
func resourcesOf(k *node) []*node {
	return slices.Concat(k.get("resources").elements(), k.get("bases").elements(), k.get("components").elements())
}

// followFlux adds the directories that the Flux Kustomizations in a text apply.
// The text comes from the directory dir, which was reached from the input root.
func (w *walker) followFlux(root, file, dir string, text []byte) {
	if !w.reader.options.Repository || !bytes.Contains(text, []byte(fluxGroup)) {
		return
	}
	for _, d := range parse(Source{Name: file, Data: text}).documents {
		if d.str("kind") != "Kustomization" || !strings.HasPrefix(d.str("apiVersion"), fluxGroup) {
			continue
		}
		spec := d.get("spec")
		namespace, source := spec.str("targetNamespace"), spec.get("sourceRef")
		w.add(func(r *reader) { r.recordVariables(spec.get("postBuild").get("substitute")) })
		w.skipPatches(file, "", namespace, spec)
		target := w.resolveFluxPath(root, dir, spec.str("path"))
		if target == "" {
			k := Skip{
				File: file, Line: d.at.Line, scopes: []skipScope{{namespace: literal(namespace)}},
				Reason: "has a Flux Kustomization whose path " + cmp.Or(spec.str("path"), "./") + " is not in this repository",
			}
			if source.str("kind") == "GitRepository" && source.str("name") == "flux-system" {
				// If the top of the path exists, the input has the repository, and
				// Flux has nothing to apply either.
				top, _, _ := strings.Cut(filepath.ToSlash(filepath.Clean(strings.TrimLeft(spec.str("path"), "/"))), "/")
				if placeholder.MatchString(spec.str("path")) || w.resolveFluxPath(root, dir, top) == "" {
					k.Content = ContentUnknown
				}
			} else if namespace != "" {
				k.Content = ContentUnknown
			}
			if filepath.Clean(spec.str("path")) != "." || source.str("name") != "flux-system" {
				w.add(func(r *reader) { r.skip(k, spec.json()) })
			}
			continue
		}
		app := application{w.absolute(target), namespace}
		if w.applied[app] || w.excludes(target) || w.leavesOut(target+builtSuffix) {
			continue
		}
		w.applied[app] = true
		if w.walked[app.dir] || !w.build(root, target, namespace) {
			w.directory(target)
		}
	}
}

// resolveFluxPath finds a path that is relative to the unknown root of the
// repository. It tries the parents of dir, up to the one that contains .git.
// Within the input root the outermost match wins, because a cluster's
// directory often repeats the names of top-level directories. It returns ""
// if there is no match.
func (w *walker) resolveFluxPath(root, dir, path string) string {
	path = filepath.Clean(strings.TrimLeft(path, "/"))
	if !filepath.IsLocal(path) || path == "." {
		return ""
	}
	found := ""
	for {
		abs := w.absolute(dir)
		if info, err := os.Stat(filepath.Join(dir, path)); err == nil && info.IsDir() {
			found = filepath.Join(dir, path)
		}
		_, err := os.Stat(filepath.Join(dir, ".git"))
		belowRoot := strings.HasPrefix(abs, w.absolute(root)+string(filepath.Separator))
		if err == nil || filepath.Dir(abs) == abs || found != "" && !belowRoot {
			return found
		}
		dir = filepath.Join(dir, "..")
	}
}

// namespacesOfFiles returns, for each file that a kustomization or Flux applies,
// the namespaces that it is applied to. An empty namespace keeps the file's own.
// As in kustomize, the outermost setting wins.
func (w *walker) namespacesOfFiles() map[string][]string {
	namespaces := map[string][]string{}
	visited := map[application]bool{}
	var visit func(path, namespace string)
	visit = func(path, namespace string) {
		if visited[application{path, namespace}] {
			return
		}
		visited[application{path, namespace}] = true
		if !w.walked[path] {
			namespaces[path] = append(namespaces[path], namespace)
			return
		}
		if k := readKustomization(path); k != nil {
			for _, e := range resourcesOf(k) {
				visit(filepath.Join(path, e.text), cmp.Or(namespace, k.str("namespace")))
			}
			return
		}
		entries, _ := os.ReadDir(path) //nolint:errcheck // The walker has reported the error.
		for _, e := range entries {
			visit(filepath.Join(path, e.Name()), namespace)
		}
	}
	referenced := map[string]bool{}
	for app := range w.applied {
		referenced[app.dir] = true
		visit(app.dir, app.namespace)
	}
	for _, dir := range w.kustomizations {
		for _, e := range resourcesOf(readKustomization(dir)) {
			referenced[w.absolute(filepath.Join(dir, e.text))] = true
		}
	}
	for _, dir := range w.kustomizations {
		if !referenced[w.absolute(dir)] {
			visit(w.absolute(dir), "")
		}
	}
	for _, list := range namespaces {
		slices.Sort(list)
	}
	return namespaces
}

// noteUnlisted records a policy file that the kustomization next to it does not
// list. The file is still read, because it may be applied in another way.
func (w *walker) noteUnlisted(file string) {
	if !w.reader.options.Repository || readKustomization(filepath.Dir(file)) == nil || !hasPolicies(readSmall(file)) {
		return
	}
	w.add(func(r *reader) {
		r.skip(Skip{
			File: file, Content: ContentTopology,
			Reason: "is not listed in its kustomization, so it may not be applied; its policies were evaluated anyway",
		}, []byte(filepath.Base(file)))
	})
}

// relocated returns a copy of an object in the namespace that a kustomization
// sets. Like kustomize, it renames a Namespace.
func relocated(n *node, namespace string) *node {
	field := "namespace"
	if n.str("kind") == "Namespace" {
		field = "name"
	}
	metadata := n.get("metadata")
	if namespace == "" || metadata == nil || metadata.kind != isObject {
		return n
	}
	return withMember(n, "metadata", withMember(metadata, field, &node{line: metadata.line, kind: isText, text: namespace}))
}

// withMember returns a copy of an object in which a member has another value.
func withMember(n *node, name string, value *node) *node {
	out := *n
	out.members = slices.DeleteFunc(slices.Clone(n.members), func(m member) bool { return m.name == name })
	out.members = append(out.members, member{name, value.line, value})
	return &out
}

// skipPatches records the patches and replacements that modify policies in a
// kustomization that was not built. For a Flux Kustomization, dir is empty. It
// reports whether there are any.
func (w *walker) skipPatches(file, dir, namespace string, k *node) (found bool) {
	if !w.reader.options.Repository {
		return false
	}
	for _, field := range append([]string{"replacements", "transformers"}, patchFields...) {
		for _, patch := range k.get(field).elements() {
			skip := Skip{
				File: file, Line: patch.line, Content: ContentPolicy, overlay: dir,
				scopes: []skipScope{{namespace: literal(namespace)}},
				Reason: "is a patch for a policy and was not applied; pass the output of `flux build` instead",
			}
			text := patch.json()
			if path := filepath.Join(dir, patchFile(patch)); dir != "" {
				skip.Reason = "is a patch for a policy and was not applied; pass the output of `kubectl kustomize " +
					dir + "`, or use --variant " + dir + " if all its resources are local"
				if data := readSmall(path); data != nil {
					skip.File, skip.Line, text = path, 0, append(text, data...)
				}
			}
			if concernsSecurity.Match(text) && !w.leavesOut(skip.File) {
				found = true
				w.add(func(r *reader) { r.skip(skip, text) })
			}
		}
	}
	return found
}

// skipUnavailable records what a kustomization that was not built applies from
// outside the repository. Such resources count as possible policies if the
// caller named the directory, if it patches policies or if it sets a namespace.
func (w *walker) skipUnavailable(file, dir string, k *node, patchesPolicies bool) {
	if !w.reader.options.Repository || w.leavesOut(file) {
		return
	}
	namespace := k.str("namespace")
	for _, e := range slices.Concat(resourcesOf(k), k.get("helmCharts").elements()) {
		name := e.text
		if e.kind == isObject {
			name = "the Helm chart " + e.str("name")
		} else if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
			continue
		}
		skip := Skip{
			File: file, Line: e.line, scopes: []skipScope{{namespace: literal(namespace)}},
			Reason: "refers to " + name + ", which is not available locally; pass the output of `kubectl kustomize " +
				dir + "` instead",
		}
		if patchesPolicies || namespace != "" || w.reader.roots[filepath.Clean(dir)] {
			skip.Content = ContentUnknown
		}
		w.add(func(r *reader) { r.skip(skip, e.json()) })
	}
}
