package policydiff

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// This file compares the input that could not be evaluated, such as a Helm chart. A change
// there is an uncompared edit only if it concerns the mesh; see [manifest.Skipped.ConcernsMesh].

// UncomparedFiles describes the input that a comparison could not evaluate.
type UncomparedFiles struct {
	// Skipped lists the skipped files that changed, or that could hide the effect of a change.
	Skipped []SkippedFile
	// Notes has a message for each cause in Skipped that is not an uncompared edit.
	Notes []string
	// Unrelated names the other changed files.
	Unrelated []string
}

// A SkippedFile is a part of an input that was not evaluated.
type SkippedFile struct {
	manifest.Skipped
	// MayAffectResult is true if evaluating it could change the result.
	MayAffectResult bool `json:"affectsResult"`
	// Changed is true if it differs between the revisions in what concerns the mesh.
	Changed bool `json:"changed,omitempty"`

	name     string // of the file, within its input
	isOpaque bool   // see [manifest.Set.OpaqueInputs]
}

func (f *UncomparedFiles) relevantNames() (names []string) {
	for i := range f.Skipped {
		if k := &f.Skipped[i]; k.MayAffectResult && !slices.Contains(names, k.File) {
			names = append(names, k.File)
		}
	}
	return names
}

const (
	changedText   = " changed, but was not compared: it "
	unchangedText = " is unchanged and was not evaluated, but may affect the result: it "
)

func (k *SkippedFile) describe() string {
	message := k.File + unchangedText + k.Reason
	if k.Changed {
		message = k.File + changedText + k.Reason
	}
	if k.IsHelmChart() {
		message += ", for both versions"
	}
	return message
}

// addFiles fills in u.Files, and adds the edits to the input that was not evaluated.
func (u *Uncompared) addFiles(e *edit, c *Compared) {
	skipped, changed := e.compareSkippedFiles()
	relevant := e.relevantSkippedFiles(skipped, c)
	var causes []skipCause
	var harmless []*SkippedFile
	for _, side := range []side{sideAfter, sideBefore} {
		// The step that renders the new version of a chart also renders the old one.
		newChart := slices.IndexFunc(causes, skipCause.isChangedChart)
		for _, k := range relevant.at(side) {
			delete(changed, k.name)
			if !k.isOpaque {
				u.Files.Skipped = append(u.Files.Skipped, *k)
			}
			i := slices.IndexFunc(causes, func(c skipCause) bool { return c.main().Step() == k.Step() })
			switch {
			case !k.isOpaque && !k.MayAffectResult: // It is unchanged, or not for the selected destination.
				harmless = append(harmless, k)
			case newChart >= 0 && k.IsHelmChart():
				causes[newChart] = append(causes[newChart], k)
			case i >= 0:
				causes[i] = append(causes[i], k)
			default:
				causes = append(causes, skipCause{k})
			}
		}
	}
	described := map[string]bool{} // by step
	for _, cause := range causes {
		described[cause.main().Step()] = true
		u.Edits = append(u.Edits, cause.edit(skipped, e.digest))
	}
	for _, k := range harmless {
		if !described[k.Step()] {
			described[k.Step()] = true
			u.Files.Notes = append(u.Files.Notes, k.describe())
		}
	}
	redirected := manifest.Redirected(e.after.version(), e.before.version())
	for _, name := range slices.Sorted(maps.Keys(redirected)) {
		const reason = "deploys another repository or revision, or to another cluster; compare checkouts of what each version deploys"
		u.add("source of "+e.after.relativeName(name), name+changedText+reason, redirected[name]...)
	}
	u.Files.Notes = append(u.Files.Notes, describeSubmodules(e.after.Set)...)
	u.Files.Unrelated = slices.Sorted(maps.Values(changed))
}

// relevantSkippedFiles returns those of skipped that changed, or that could hide the effect
// of an edited policy. It updates their field MayAffectResult.
func (e *edit) relevantSkippedFiles(skipped Pair[[]*SkippedFile], c *Compared) (relevant Pair[[]*SkippedFile]) {
	edited := c.destinationsOfEdits()
	hasChanges := c.HasChanges()
	listed := map[string]bool{}
	mayAffectResult := func(k *SkippedFile) bool {
		return k.MayAffectResult || k.Impact == manifest.ImpactEnforcingProxies ||
			(k.Impact == manifest.ImpactNone && !hasChanges)
	}
	for _, k := range skipped.After {
		mayHideEdit := !k.isOpaque && k.ConcernsMesh() && len(edited) > 0 && e.after.MayAffect(&k.Skipped, edited...)
		switch {
		case k.Changed:
			k.MayAffectResult = mayAffectResult(k)
		case mayHideEdit && !listed[k.name]:
			k.MayAffectResult = !hasChanges
		default:
			continue
		}
		listed[k.name] = true
		relevant.After = append(relevant.After, k)
	}
	for _, k := range skipped.Before {
		if k.Changed && !k.Broken && !listed[k.name] { // Repairing an error needs no review.
			k.MayAffectResult = mayAffectResult(k)
			listed[k.name] = true
			relevant.Before = append(relevant.Before, k)
		}
	}
	return relevant
}

// destinationsOfEdits returns the destinations to which an edited policy applies.
func (c *Compared) destinationsOfEdits() (edited []istio.Object) {
	for _, d := range c.Differences {
		for _, destination := range d.Destinations {
			if parts := strings.SplitN(destination.Name, "/", 3); len(d.PolicyEdits) > 0 && len(parts) == 3 {
				edited = append(edited, istio.Object{Kind: parts[0], Namespace: parts[1], Name: parts[2]})
			}
		}
	}
	return edited
}

// A skipCause holds skipped files that have the same [manifest.Skipped.Step], as the
// templates of one chart do. They are one uncompared edit.
type skipCause []*SkippedFile

// main returns the file that the report describes.
func (c skipCause) main() *SkippedFile {
	return c[max(slices.IndexFunc(c, func(k *SkippedFile) bool { return k.Changed }), 0)]
}

func (c skipCause) isChangedChart() bool { return c.main().Changed && c.main().IsHelmChart() }

// edit describes c. skipped holds the files of all causes, and digest is that of the [edit].
func (c skipCause) edit(skipped Pair[[]*SkippedFile], digest func() string) UncomparedEdit {
	e := UncomparedEdit{Subject: "file " + c.main().name, Message: c.main().describe()}
	names := map[string]bool{c.main().name: true}
	for _, k := range c {
		e.MayHidePolicies = e.MayHidePolicies || (k.MayAffectResult && !k.isOpaque)
		if !k.Changed {
			e.Content = append(e.Content, digest())
		} else if !names[k.name] {
			names[k.name] = true
			e.OtherFiles = append(e.OtherFiles, k.File)
		}
	}
	for side, files := range skipped.all() {
		for _, k := range files {
			if k.Changed && names[k.name] {
				e.Content = append(e.Content, fmt.Sprintf("%d %s %x", side, k.name, k.MeshDigest()))
			}
		}
	}
	return e
}

// compareSkippedFiles returns the parts of each revision that were not evaluated. changed
// has the names of all such files that differ in any way, by their relative names.
func (e *edit) compareSkippedFiles() (skipped Pair[[]*SkippedFile], changed map[string]string) {
	var selected []istio.Object
	if o, err := manifest.ParseObjectInNamespace(e.options.TargetName, e.options.Namespace); err == nil {
		selected = append(selected, o)
	}
	changed = map[string]string{}
	for side, own := range e.revisions().all() {
		other := e.revisions().at(side.other()).version()
		// If only one revision deploys a file, the comparison shows the effect of leaving it out.
		skipped.set(side, slices.DeleteFunc(own.skippedFiles(selected), func(k *SkippedFile) bool {
			there, _ := other.Counterpart(own.version(), k.File)
			return k.LeftOut && there.Deployed
		}))
		for name, f := range own.Files {
			there, _ := other.Counterpart(own.version(), name)
			if !f.Deployed && !there.Deployed && f.Digest != there.Digest {
				changed[own.relativeName(name)] = name
			}
		}
	}
	var concernsMesh Pair[[]*SkippedFile]
	for side, files := range differingFiles(skipped, func(k *SkippedFile) [sha256.Size]byte { return k.Digest }).all() {
		for _, k := range files {
			changed[k.name] = k.File
		}
		concernsMesh.set(side, slices.DeleteFunc(files, func(k *SkippedFile) bool { return !k.ConcernsMesh() }))
	}
	edited := differingFiles(concernsMesh, (*SkippedFile).MeshDigest)
	for _, k := range slices.Concat(edited.Before, edited.After) {
		k.Changed = true
	}
	return skipped, changed
}

func (r *revision) skippedFiles(selected []istio.Object) (all []*SkippedFile) {
	for _, k := range r.SkippedInputs {
		mayAffect := r.MayAffect(&k, selected...)
		all = append(all, &SkippedFile{Skipped: k, MayAffectResult: mayAffect, name: r.relativeName(k.File)})
	}
	for _, k := range r.OpaqueInputs {
		all = append(all, &SkippedFile{Skipped: k, name: r.relativeName(k.File), isOpaque: true})
	}
	return all
}

// differingFiles returns the files of each side for which the other has none with the same digest.
func differingFiles[D comparable](files Pair[[]*SkippedFile], digest func(*SkippedFile) D) (rest Pair[[]*SkippedFile]) {
	for side, own := range files.all() {
		for _, i := range onlyIn(own, files.at(side.other()), digest) {
			rest.set(side, append(rest.at(side), own[i]))
		}
	}
	return rest
}

func (r *revision) version() manifest.Version { return r.input.Version(r.Set) }

// relativeName returns the name of a file of r within its input.
func (r *revision) relativeName(name string) string {
	if rel, err := filepath.Rel(r.input.Name, name); err == nil {
		return rel
	}
	return name
}

var submodulePathPattern = lazyregexp.New(`(?m)^\s*path\s*=\s*"?(.*?)"?\s*$`)

// describeSubmodules names the submodules that are not checked out. Only Git knows
// whether their commits changed.
func describeSubmodules(set *manifest.Set) (notes []string) {
	for name := range set.Files {
		if filepath.Base(name) != ".gitmodules" {
			continue
		}
		text, _ := os.ReadFile(name) //nolint:errcheck // Git could not read it either.
		for _, m := range submodulePathPattern().FindAllSubmatch(text, -1) {
			dir := filepath.Join(filepath.Dir(name), string(m[1]))
			if entries, _ := os.ReadDir(dir); len(entries) == 0 { //nolint:errcheck // It may be missing.
				notes = append(notes, dir+" may have changed, but was not compared: it is a submodule that is not checked out")
			}
		}
	}
	slices.Sort(notes)
	return notes
}
