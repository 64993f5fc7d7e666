package policydiff

import (
	"cmp"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// An input has several variants if it defines the same objects more than once, as in
// overlays/staging and overlays/prod. This file pairs them, and groups their reports.

// An Input is a file, a directory or a cluster, after it was loaded.
type Input struct {
	Name     string // as the user wrote it
	Variants []manifest.OverlayManifests
}

// Version describes the files of set, which is a variant of in.
func (in *Input) Version(set *manifest.Set) manifest.Version {
	root := in.Name
	if strings.HasPrefix(strings.ToLower(filepath.Base(root)), "kustomization") {
		root = filepath.Dir(root)
	}
	return manifest.Version{Root: root, Files: set.Files}
}

// dirOf returns the directory of v within in, or "" if v is not in one of its own.
func (in *Input) dirOf(v manifest.OverlayManifests) string {
	if dir, err := filepath.Rel(in.Name, v.OverlayPath); err == nil && v.OverlayPath != "" {
		return dir
	}
	return ""
}

type variantPair struct {
	dir       string
	revisions Pair[revision]
}

// pairVariants pairs the variants that have the same directory. If an input has only one
// variant, that is paired with each variant of the other. The rest cannot be compared.
func pairVariants(inputs Pair[Input]) (pairs []variantPair, unpaired []UncomparedEdit) {
	for side, own := range inputs.all() {
		other := inputs.at(side.other())
		for _, v := range own.Variants {
			pair := variantPair{dir: own.dirOf(v)}
			hasSameDir := func(o manifest.OverlayManifests) bool { return other.dirOf(o) == pair.dir }
			i := slices.IndexFunc(other.Variants, hasSameDir)
			isInBoth := i >= 0
			switch {
			case (isInBoth && side == sideBefore) || (!isInBoth && len(other.Variants) == 1):
				pair.revisions.set(side, revision{Set: v.Set, input: &own})
				pair.revisions.set(side.other(), revision{Set: other.Variants[max(i, 0)].Set, input: &other})
				pairs = append(pairs, pair)
			case !isInBoth && len(own.Variants) > 1:
				unpaired = append(unpaired, UncomparedEdit{
					Subject: "overlay " + pair.dir,
					Message: "overlay or environment " + v.OverlayPath + " exists in only one of the two inputs and was not compared",
					Content: []string{fmt.Sprintf("%d%s", side, v.DigestOfAdditions(nil))},
				})
			}
		}
	}
	return pairs, unpaired
}

// groupVariants is stage 5. It merges the reports that have the same changes, and omits
// those without any if others have some. The uncompared edits of all reports remain.
func groupVariants(reports []*DiffReport) (merged []*DiffReport) {
	var groups [][]*DiffReport
	var unchanged []*DiffReport
	var settings []string
	isIncomplete := false
	hasFindings := slices.ContainsFunc(reports, func(r *DiffReport) bool { return r.Status() != StatusUnchanged })
	for _, r := range reports {
		settings = append(settings, r.Settings...)
		isIncomplete = isIncomplete || len(r.Edits) > 0
		i := slices.IndexFunc(groups, func(group []*DiffReport) bool { return r.hasSameResult(group[0]) })
		switch {
		case hasFindings && r.Status() == StatusUnchanged:
			unchanged = append(unchanged, r)
		case i >= 0:
			groups[i] = append(groups[i], r)
		default:
			groups = append(groups, []*DiffReport{r})
		}
	}
	slices.Sort(settings)
	settings = slices.Compact(settings)
	for i, group := range groups {
		// The group must not be called proved or identical if one of its variants is not.
		report := *slices.MaxFunc(group, func(a, b *DiffReport) int {
			return cmp.Or(a.countDoubts()-b.countDoubts(), a.countEdits()-b.countEdits())
		})
		report.Variants = nil
		for _, r := range group {
			report.Variants = append(report.Variants, r.Variants...)
		}
		if i == 0 {
			group = slices.Concat(group, unchanged) // Their accepted edits must still be listed.
		}
		for _, r := range group {
			report.Edits = withoutRepeats(slices.Concat(report.Edits, r.Edits))
			for _, assumption := range []string{tokenAssumption, waypointAssumption} {
				if slices.Contains(r.Assumptions, assumption) {
					report.assume(assumption)
				}
			}
		}
		report.Settings = settings
		report.setMethod(isIncomplete)
		merged = append(merged, &report)
	}
	return merged
}

func (r *DiffReport) countDoubts() int { return len(r.WhySampled) + len(r.Edits) }
func (r *DiffReport) countEdits() int  { return r.ChangedPolicies + len(r.Files.Unrelated) }

// setMethod says how certain r is. isIncomplete is true if any variant has an uncompared edit.
func (r *DiffReport) setMethod(isIncomplete bool) {
	r.Method = Proved
	if isIncomplete {
		r.Method = Incomplete
	}
	for _, d := range r.Differences {
		if d.Method == Proved {
			d.Method = r.Method
		}
	}
	if r.WhySampled != nil {
		r.Method = Sampled
	}
}

// hasSameResult reports whether r and other have the same status, changes and relevant
// skipped files.
func (r *DiffReport) hasSameResult(other *DiffReport) bool {
	changed := func(r *DiffReport) []*Difference {
		return slices.DeleteFunc(slices.Clone(r.Differences), func(d *Difference) bool { return !d.hasChanges() })
	}
	isSameChange := func(a, b DecisionChange) bool {
		return a.outcomes() == b.outcomes() && slices.Equal(a.CheckCommandArgs, b.CheckCommandArgs) &&
			reflect.DeepEqual(a.Values, b.Values) && reflect.DeepEqual(a.BroadRules, b.BroadRules) &&
			reflect.DeepEqual(a.RuleLists, b.RuleLists)
	}
	isSameDifference := func(a, b *Difference) bool {
		return slices.Equal(a.Destinations, b.Destinations) && a.Removed == b.Removed &&
			(a.TCP == b.TCP || a.Removed) && slices.EqualFunc(a.Changes, b.Changes, isSameChange)
	}
	return r.Status() == other.Status() && slices.Equal(r.Files.relevantNames(), other.Files.relevantNames()) &&
		slices.EqualFunc(changed(r), changed(other), isSameDifference)
}
