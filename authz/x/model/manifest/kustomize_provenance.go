package manifest

import (
	"path/filepath"
	"slices"
	"strings"
)

// Line numbers in the output of a kustomization do not correspond to any file
// that a user can edit. Built policies are therefore located by the source
// files and patches from which they were generated.

// kustomizeSources holds the policies and patches in the files that a
// kustomization includes, directly or through other kustomizations.
type kustomizeSources struct {
	objects map[string][]*parsedDocument // by kind/name
	patches map[string][]*parsedDocument // by kind/name, in application order
	// patchLocations holds the locations of policy patches that are inline in a
	// kustomization or are lists of JSON patch operations.
	patchLocations []SourceLocation
}

// loadKustomizeSources returns the sources of the kustomization in d.
func (p *deploymentPlanner) loadKustomizeSources(d *foundDir) *kustomizeSources {
	s := &kustomizeSources{objects: map[string][]*parsedDocument{}, patches: map[string][]*parsedDocument{}}
	visited := map[*foundDir]bool{}
	var add func(d *foundDir)
	add = func(d *foundDir) {
		if d == nil || d.kustomization == nil || visited[d] {
			return
		}
		visited[d] = true
		for _, e := range d.kustomization.resources() {
			f, sub := p.find(filepath.Join(d.name, e.scalarText))
			add(sub)
			for _, policy := range policiesInFile(f) {
				s.objects[policy.kindAndName()] = append(s.objects[policy.kindAndName()], policy)
			}
		}
		p.addPolicyPatches(s, d.kustomization)
	}
	add(d)
	return s
}

func (d *parsedDocument) kindAndName() string {
	return d.stringField("kind") + "/" + d.memberValue("metadata").stringField("name")
}

// policiesInFile returns the policies in f, which may be nil.
func policiesInFile(f *foundFile) (out []*parsedDocument) {
	if f == nil || !textDefinesIstioPolicies(f.text()) {
		return nil
	}
	for _, d := range parseSource(SourceFile{Name: f.name, Data: f.text()}).documents {
		if isPolicyKind(d.stringField("kind")) {
			out = append(out, &d)
		}
	}
	return out
}

// addPolicyPatches adds the patches that k applies to policies to s.
func (p *deploymentPlanner) addPolicyPatches(s *kustomizeSources, k *kustomization) {
	for _, field := range kustomizationPatchFields {
		for _, patch := range k.root.memberValue(field).elements() {
			at := SourceLocation{File: k.file, DocumentNumber: 1, Line: patch.line}
			f, _ := p.find(filepath.Join(k.dir, patchEntryFilePath(patch)))
			if f != nil && patch.kind != kindString {
				at = SourceLocation{File: f.name, DocumentNumber: 1, Line: 1}
			}
			found := policiesInFile(f)
			for _, d := range found {
				s.patches[d.kindAndName()] = append(s.patches[d.kindAndName()], d)
			}
			if found == nil && (isPolicyKind(patch.memberValue("target").stringField("kind")) ||
				securityKindPattern().MatchString(patch.stringField("patch")+patch.scalarText)) {
				s.patchLocations = append(s.patchLocations, at)
			}
		}
	}
}

// A kustomizedPolicySources records the sources from which a kustomization
// built one policy.
type kustomizedPolicySources struct {
	renderedPolicy *documentNode
	documents      []*parsedDocument // the base object, then its patches
	patchLocations []SourceLocation
}

// findKustomizeSourceOfObject finds the source object from which o was built.
// It matches by kind and name, allowing for a prefix or suffix that the
// kustomization added to the name. It returns nil if there is no match.
func (r *manifestReader) findKustomizeSourceOfObject(o *kubeObject) *kustomizedPolicySources {
	if r.kustomizeSources == nil {
		return nil
	}
	all := r.kustomizeSources.objects[o.Kind+"/"+o.Metadata.Name]
	// Try the longest substring first.
	for size := len(o.Metadata.Name) - 1; all == nil && size > 0; size-- {
		for from := 0; from+size <= len(o.Metadata.Name); from++ {
			all = append(all, r.kustomizeSources.objects[o.Kind+"/"+o.Metadata.Name[from:from+size]]...)
		}
	}
	if all == nil {
		return nil
	}
	// Several namespaces may have an object with this name.
	for _, like := range []func(*parsedDocument) bool{
		func(d *parsedDocument) bool {
			return d.memberValue("metadata").stringField("namespace") == o.Metadata.Namespace
		},
		func(d *parsedDocument) bool { return documentNodesEqual(d.memberValue("spec"), o.Spec) },
	} {
		some := slices.DeleteFunc(slices.Clone(all), func(d *parsedDocument) bool { return !like(d) })
		if len(some) > 0 {
			all = some
		}
	}
	return &kustomizedPolicySources{
		o.root, append(all[:1:1], r.kustomizeSources.patches[all[0].kindAndName()]...),
		r.kustomizeSources.patchLocations,
	}
}

// locationThatSetsField returns the source file and line that set the given
// field of a policy built by kustomize. The user must edit that line to change
// the field.
//
// It searches the base manifest and the patches for the last document that
// contains the field's final value. If there is none, it returns the location
// of the patch that most likely set the value.
func (s *kustomizedPolicySources) locationThatSetsField(field string) SourceLocation {
	built, by := s.renderedPolicy.valueAtPath(field), s.documents[0]
	found := built == nil || !strings.HasPrefix(field, "spec.")
	for _, d := range slices.Backward(s.documents) {
		if !found && documentNodesEqual(d.valueAtPath(field), built) {
			by = d
			found = true
		}
	}
	if !found && len(s.patchLocations) > 0 {
		return s.patchLocations[len(s.patchLocations)-1]
	}
	return by.fieldLocation(field)
}

func (d *parsedDocument) fieldLocation(field string) SourceLocation {
	l := d.location
	l.Line = d.lineOfPath(field)
	return l
}

// documentNodesEqual ignores the order of object members, which kustomize sorts.
func documentNodesEqual(a, b *documentNode) bool { return isSubset(a, b) && isSubset(b, a) }
