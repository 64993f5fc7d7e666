package manifest

import (
	"bytes"
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// This file follows the references in a GitOps repository: the resources of
// kustomizations and the paths of Flux Kustomizations. They determine which
// files belong to the input and to which namespaces those files are applied.

const fluxAPIGroupPrefix = "kustomize.toolkit.fluxcd.io/"

// absPath returns path as an absolute path, which is the key under which the
// walker tracks it.
func (w *inputFileWalker) absPath(path string) string {
	if filepath.IsAbs(path) {
		return filepath.Clean(path)
	}
	return filepath.Join(w.workDir, path)
}

// isUnderExclusion reports whether the caller excluded path or one of its
// parent directories.
func (w *inputFileWalker) isUnderExclusion(path string) bool {
	for ; filepath.Dir(path) != path && filepath.Base(path) != ".."; path = filepath.Dir(path) {
		if w.isExcluded(path) {
			return true
		}
	}
	return false
}

// followRefs adds to the input all files and directories
// that are referenced by the kustomizations and Flux Kustomizations found so
// far. The lists w.foundFiles and w.kustomizationDirs grow while it
// runs.
func (w *inputFileWalker) followRefs(root string) {
	for w.followedFiles < len(w.foundFiles) || w.followedDirs < len(w.kustomizationDirs) {
		if w.followedFiles < len(w.foundFiles) {
			name := w.foundFiles[w.followedFiles].name
			w.followApplications(root, name, filepath.Dir(name), readFileWithinLimit(name))
			w.followedFiles++
			continue
		}
		dir := w.kustomizationDirs[w.followedDirs]
		w.followedDirs++
		for _, e := range kustomizationResources(readKustomization(dir)) {
			path := filepath.Join(dir, e.scalarText)
			switch info, err := os.Stat(path); {
			case err != nil || w.isUnderExclusion(path):
			case info.IsDir():
				w.walkDir(path)
			default:
				w.addFoundFile(path, info.Size())
			}
		}
	}
}

// kustomizationResources returns the files, directories and URLs that the
// kustomization k lists.
func kustomizationResources(k *documentNode) []*documentNode {
	return slices.Concat(k.memberValue("resources").elements(), k.memberValue("bases").elements(),
		k.memberValue("components").elements())
}

// followApplications adds to the input the directories that Flux and Argo CD
// apply. See followFluxKustomizations for the parameters.
func (w *inputFileWalker) followApplications(root, file, dir string, text []byte) {
	if w.resultReceiver.options.SkipUnreadable {
		w.followFluxKustomizations(root, file, dir, text)
		w.followArgoApplications(root, file, dir, text)
	}
}

// followFluxKustomizations adds to the input the directories that Flux
// Kustomization objects apply. text holds the contents of the named file, which
// is in the directory dir. root is the path passed to Load under which the file
// was found.
func (w *inputFileWalker) followFluxKustomizations(root, file, dir string, text []byte) {
	if !bytes.Contains(text, []byte(fluxAPIGroupPrefix)) {
		return
	}
	for _, d := range parseSource(SourceFile{Name: file, Data: text}).documents {
		if d.stringField("kind") != "Kustomization" ||
			!strings.HasPrefix(d.stringField("apiVersion"), fluxAPIGroupPrefix) {
			continue
		}
		spec := d.memberValue("spec")
		namespace, source := spec.stringField("targetNamespace"), spec.memberValue("sourceRef")
		w.enqueue(func(r *manifestReader) {
			r.rememberFluxVariableValues(spec.memberValue("postBuild").memberValue("substitute"))
		})
		w.recordSkippedPatches(file, "", "", namespace, spec)
		target := w.resolveFluxPath(root, dir, spec.stringField("path"))
		if target == "" {
			skipped := Skipped{
				File:            file,
				Line:            d.location.Line,
				skippedPolicies: []templatedPolicySummary{{namespace: untemplated(namespace)}},
				Reason: "has a Flux Kustomization whose path " + cmp.Or(spec.stringField("path"), "./") +
					" is not in this repository",
			}
			if source.stringField("kind") == "GitRepository" && source.stringField("name") == "flux-system" {
				// If the first element of the path exists, the repository is
				// part of the input, and Flux would not find anything to apply
				// either.
				top, _, _ := strings.Cut(filepath.ToSlash(filepath.Clean(strings.TrimLeft(spec.stringField("path"),
					"/"))), "/")
				if placeholderPattern().MatchString(spec.stringField("path")) || w.resolveFluxPath(root, dir, top) == "" {
					skipped.Impact = ImpactUnknown
				}
			} else if namespace != "" {
				skipped.Impact = ImpactUnknown
			}
			if filepath.Clean(spec.stringField("path")) != "." || source.stringField("name") != "flux-system" {
				w.enqueue(func(r *manifestReader) { r.addSkipped(skipped, spec.toJSON()) })
			}
			continue
		}
		w.addAppliedDir(appliedDir{target, placement{deployment: target, override: namespace}})
	}
}

// resolveFluxPath returns the local directory for path, the spec.path of a Flux
// Kustomization, or "" if there is none.
//
// The path is relative to the top of the Git repository, whose location is
// unknown. The function therefore looks for path in dir and in each parent of
// dir, up to the directory that contains .git.
//
// If path exists in several places under root, the directory being loaded, the
// outermost match is used. Inner matches are usually accidental, because
// per-cluster directories often reuse the names of top-level directories.
func (w *inputFileWalker) resolveFluxPath(root, dir, path string) string {
	path = filepath.Clean(strings.TrimLeft(path, "/"))
	if !filepath.IsLocal(path) || path == "." {
		return ""
	}
	found := ""
	for {
		abs := w.absPath(dir)
		if info, err := os.Stat(filepath.Join(dir, path)); err == nil && info.IsDir() {
			found = filepath.Join(dir, path)
		}
		_, err := os.Stat(filepath.Join(dir, ".git"))
		belowRoot := strings.HasPrefix(abs, w.absPath(root)+string(filepath.Separator))
		if err == nil || filepath.Dir(abs) == abs || found != "" && !belowRoot {
			return found
		}
		dir = filepath.Join(dir, "..")
	}
}

// withNamespace returns a copy of the object n, moved to the namespace that a
// kustomization sets. As in kustomize, a Namespace object is renamed. If
// namespace is empty, n is returned unchanged.
func withNamespace(n *documentNode, namespace string) *documentNode {
	field := "namespace"
	if n.stringField("kind") == "Namespace" {
		field = "name"
	}
	metadata := n.memberValue("metadata")
	if namespace == "" || metadata == nil || metadata.kind != kindObject {
		return n
	}
	return copyNodeWithField(n, "metadata",
		copyNodeWithField(metadata, field, &documentNode{line: metadata.line, kind: kindString, scalarText: namespace}))
}

// copyNodeWithField returns a copy of the object n in which the named member is
// set to value.
func copyNodeWithField(n *documentNode, name string, value *documentNode) *documentNode {
	out := *n
	out.objectMembers = slices.DeleteFunc(slices.Clone(n.objectMembers),
		func(m yamlMappingEntry) bool { return m.name == name })
	out.objectMembers = append(out.objectMembers, yamlMappingEntry{name, value.line, value})
	return &out
}

// recordSkippedPatches records that the policy patches in a kustomization file
// were not applied, because kustomize was not run. It adds each patch or
// replacement that modifies a policy to Set.SkippedInputs, and returns true if
// there was any.
//
// k is the parsed kustomization, and dir is its directory. For a Flux
// Kustomization resource, dir is empty.
func (w *inputFileWalker) recordSkippedPatches(
	file, dir, buildDir, namespace string, k *documentNode,
) (found bool) {
	if !w.resultReceiver.options.SkipUnreadable {
		return false
	}
	for _, field := range append([]string{"replacements", "transformers"}, kustomizationPatchFields...) {
		for _, patch := range k.memberValue(field).elements() {
			skip := Skipped{
				File:            file,
				Line:            patch.line,
				Impact:          ImpactPolicy,
				skippedPolicies: []templatedPolicySummary{{namespace: untemplated(namespace)}},
				Reason:          "is a patch for a policy and was not applied; pass the output of `flux build` instead",
			}
			text := patch.toJSON()
			if path := filepath.Join(dir, patchEntryFilePath(patch)); dir != "" {
				skip.Reason = "is a patch for a policy and was not applied; pass the output of `kubectl kustomize " +
					buildDir + "` instead"
				if data := readFileWithinLimit(path); data != nil {
					skip.File = path
					skip.Line = 0
					text = append(text, data...)
				}
			}
			if (securityKindPattern().Match(text) || enforcingProxySettingsPattern().Match(text)) &&
				!w.isExcluded(skip.File) {
				found = true
				w.enqueue(func(r *manifestReader) { r.addSkipped(skip, text) })
			}
		}
	}
	return found
}

// recordUnavailableResources adds the remote resources and Helm charts of the
// kustomization k to Set.SkippedInputs. They were never fetched, because
// kustomize was not run.
//
// Such a resource is marked as possibly containing policies in three cases: k
// patches policies, k sets a namespace, or its directory dir was passed
// directly to Load.
func (w *inputFileWalker) recordUnavailableResources(
	file, dir, buildDir string, k *documentNode, patchesPolicies bool,
) {
	if !w.resultReceiver.options.SkipUnreadable || w.isExcluded(file) {
		return
	}
	namespace := k.stringField("namespace")
	for _, e := range slices.Concat(kustomizationResources(k), k.memberValue("helmCharts").elements()) {
		name := e.scalarText
		if e.kind == kindObject {
			name = "the Helm chart " + e.stringField("name")
		} else if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
			continue
		}
		skip := Skipped{
			File:            file,
			Line:            e.line,
			skippedPolicies: []templatedPolicySummary{{namespace: untemplated(namespace)}},
			Reason: "refers to " + name + ", which is not available locally; pass the output of `kubectl kustomize " +
				buildDir + "` instead",
		}
		if patchesPolicies || namespace != "" || w.resultReceiver.inputPaths[filepath.Clean(dir)] {
			skip.Impact = ImpactUnknown
		}
		w.enqueue(func(r *manifestReader) { r.addSkipped(skip, e.toJSON()) })
	}
}
