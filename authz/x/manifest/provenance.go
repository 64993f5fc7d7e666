package manifest

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// What a kustomization builds has lines that nobody wrote. So the policies of it are named by the files that it takes them from, and by its patches.

// writings are the policies in the files that a kustomization takes, also by other kustomizations.
type kustomizeSources struct {
	objects       map[string][]*document // by kind/name
	patches       map[string][]*document // likewise, in the order in which they are applied
	opaquePatches []Place                // patches of policies that stand in a kustomization, or are lists of operations
	visitedDirs   map[string]bool
}

func loadKustomizeSources(dir string) *kustomizeSources {
	w := &kustomizeSources{
		objects: map[string][]*document{}, patches: map[string][]*document{}, visitedDirs: map[string]bool{},
	}
	w.addDir(dir)
	return w
}

func (w *kustomizeSources) addDir(dir string) {
	if dir = filepath.Clean(dir); w.visitedDirs[dir] {
		return
	}
	w.visitedDirs[dir] = true
	n, _ := findKustomization(dir)
	for _, field := range []string{"resources", "bases", "components"} {
		for _, e := range n.get(field).elements() {
			path := filepath.Join(dir, e.text)
			if info, err := os.Stat(path); err == nil && info.IsDir() {
				w.addDir(path)
				continue
			}
			for _, d := range policiesIn(path) {
				w.objects[d.key()] = append(w.objects[d.key()], d)
			}
		}
	}
	merged, others := policyPatches(dir)
	for _, d := range merged {
		w.patches[d.key()] = append(w.patches[d.key()], d)
	}
	w.opaquePatches = append(w.opaquePatches, others...)
}

func (d *document) key() string {
	return d.stringField("kind") + "/" + d.get("metadata").stringField("name")
}

// policiesIn are those of a file; none if it cannot be read, which the build tells.
func policiesIn(path string) []*document {
	if info, err := os.Stat(path); err != nil || info.Size() > maxInputBytes || !isManifest(path) {
		return nil
	}
	data, err := os.ReadFile(path)
	if err != nil || !policyKindPattern.Match(data) {
		return nil
	}
	var out []*document
	for _, d := range parseSource(Source{Name: path, Data: data}).documents {
		if isPolicyKind(d.stringField("kind")) {
			out = append(out, &d)
		}
	}
	return out
}

// policyPatches are the patches of policies that a folder's kustomization has: files that are merged into them, and the places of all others.
func policyPatches(dir string) (merged []*document, others []Place) {
	n, file := findKustomization(dir)
	for _, field := range patchFields {
		for _, patch := range n.get(field).elements() {
			path, at := patchFile(patch), Place{File: file, Document: 1, Line: patch.line}
			var found []*document
			if path != "" {
				found = policiesIn(filepath.Join(dir, path))
			}
			if path != "" && patch.kind != kindString {
				at = Place{File: filepath.Join(dir, path), Document: 1, Line: 1}
			}
			if merged = append(merged, found...); found == nil &&
				(isPolicyKind(patch.get("target").stringField("kind")) ||
					policyKindPattern.MatchString(patch.stringField("patch")+patch.text)) {
				others = append(others, at)
			}
		}
	}
	return merged, others
}

// writing is where one built policy comes from.
type provenance struct {
	built         *node
	layers        []*document // the object, and the patches of it
	opaquePatches []Place
}

// writtenAs finds the object that a built one was made of: by its kind and its name, which the kustomization may have put something before or after.
func (r *reader) findProvenance(o *object) *provenance {
	if r.kustomizeSources == nil {
		return nil
	}
	all := r.kustomizeSources.objects[o.Kind+"/"+o.Metadata.Name]
	for size := len(o.Metadata.Name) - 1; all == nil && size > 0; size-- { // the longest part of it
		for from := 0; from+size <= len(o.Metadata.Name); from++ {
			all = append(all, r.kustomizeSources.objects[o.Kind+"/"+o.Metadata.Name[from:from+size]]...)
		}
	}
	if all == nil {
		return nil
	}
	for _, like := range []func(*document) bool{ // each namespace may have one of the name
		func(d *document) bool { return d.get("metadata").stringField("namespace") == o.Metadata.Namespace },
		func(d *document) bool { return sameValue(d.get("spec"), o.Spec) },
	} {
		if some := slices.DeleteFunc(slices.Clone(all), func(d *document) bool { return !like(d) }); len(some) > 0 {
			all = some
		}
	}
	return &provenance{
		o.node, append(all[:1:1], r.kustomizeSources.patches[all[0].key()]...), r.kustomizeSources.opaquePatches,
	}
}

// at is the place of a field: in the last file that has it as it was built, else the patch that has most likely made it.
func (w *provenance) placeToEdit(field string) Place {
	built, by := w.built.valueAt(field), w.layers[0]
	found := built == nil || !strings.HasPrefix(field, "spec.")
	for _, d := range slices.Backward(w.layers) {
		if !found && sameValue(d.valueAt(field), built) {
			by, found = d, true
		}
	}
	if !found && len(w.opaquePatches) > 0 {
		return w.opaquePatches[len(w.opaquePatches)-1]
	}
	return by.placeOf(field)
}

func (d *document) placeOf(field string) Place {
	p := d.place
	p.Line = d.lineOf(field)
	return p
}

// sameValue compares two values, whatever the order of their members: kustomize sorts them.
func sameValue(a, b *node) bool {
	switch {
	case a == nil || b == nil || a.kind != b.kind:
		return a == b
	case a.kind == kindObject:
		return len(a.members) == len(b.members) &&
			!slices.ContainsFunc(a.members, func(m objectMember) bool { return !sameValue(m.value, b.get(m.name)) })
	}
	return a.text == b.text && slices.EqualFunc(a.items, b.items, sameValue)
}
