package policydiff

import (
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// DiffOptions configures [Diff].
type DiffOptions struct {
	// Options describes what the input does not show. If its TargetName is empty, all
	// destinations are compared.
	proxypath.Options
	// PathNormalization, unless it is nil, overrides that of MeshConfig.
	PathNormalization *pathnorm.Options
	// IsPatchRelease is true if Version is exactly the release that the mesh runs.
	IsPatchRelease bool
	// Variant names the variant that the caller selected from the inputs, if any.
	Variant string
	// AcceptedEdits lists the IDs of the uncompared edits that the user has reviewed.
	AcceptedEdits []string
	// FromCluster is true if the inputs include a live cluster. They then need no guess about
	// missing objects, and [DecisionChange.Workloads] is filled in.
	FromCluster bool
	// CountCoverage and MaxRequests are as in [Options].
	CountCoverage bool
	MaxRequests   int
}

// A DiffReport is the result for the variants in which the same decisions change.
type DiffReport struct {
	// Variants holds their directories. It is nil if only one pair of variants was compared.
	Variants []string
	// Variant is the one that the rest of the report describes, and Manifests is its new revision.
	Variant   string
	Manifests *manifest.Set
	// Method is [Proved], [Sampled] or [Incomplete].
	Method string
	// ChangedPolicies counts the policies that differ, whether or not they were compared.
	ChangedPolicies int
	// OldNames maps the name of each renamed destination to its old name.
	OldNames map[string]string
	Compared
	Uncompared
}

// A Status sums up a report. A greater one needs more attention.
type Status int

// The results of [DiffReport.Status].
const (
	StatusUnchanged Status = iota
	StatusChanged
	StatusIncomplete
)

// Status returns StatusIncomplete if an uncompared edit has not been accepted. A changed
// decision takes precedence, unless that edit may hide policies, or the changes may be
// those of another release than the mesh runs.
func (r *DiffReport) Status() Status {
	open := r.OpenEdits()
	switch {
	case slices.ContainsFunc(open, func(e UncomparedEdit) bool { return e.MayHidePolicies || e.DependsOnRelease }):
		return StatusIncomplete
	case r.HasChanges():
		return StatusChanged
	case len(open) > 0:
		return StatusIncomplete
	}
	return StatusUnchanged
}

// Diff compares all variants of two inputs, whose manifests it modifies. It omits the
// reports of unchanged variants, unless all are unchanged. It returns an error if a policy
// of the new input is invalid, and a [*NoPoliciesError] if an input has nothing to compare.
func Diff(inputs Pair[Input], o DiffOptions) ([]*DiffReport, error) {
	pairs, unpaired := pairVariants(inputs)
	ids := newEditIDs(o.AcceptedEdits)
	ids.add(o.Variant, unpaired)
	var reports []*DiffReport
	for _, pair := range pairs {
		report, err := diffVariant(pair.revisions, o)
		if err != nil {
			return nil, err
		}
		if len(pairs) > 1 {
			report.Variant = pair.dir
			report.Variants = []string{pair.dir}
		}
		ids.add(report.Variant, report.Edits)
		report.Edits = withoutRepeats(slices.Concat(unpaired, report.Edits))
		reports = append(reports, report)
	}
	if len(pairs) == 0 { // The inputs have no variant in common.
		reports = append(reports, &DiffReport{Uncompared: Uncompared{Edits: unpaired}})
	}
	ids.assign(reports)
	return groupVariants(reports), nil
}

func diffVariant(revisions Pair[revision], o DiffOptions) (*DiffReport, error) {
	e, err := newEdit(revisions, o)
	if err != nil {
		return nil, err
	}
	tasks, err := e.listTasks()
	if err != nil {
		return nil, err
	}
	compared, err := e.compareAll(tasks)
	if err != nil {
		return nil, err
	}
	masked, err := e.findMaskedChanges(&compared)
	if err != nil {
		return nil, err
	}
	uncompared := e.findUncompared(&compared)
	uncompared.addMaskedChanges(e, masked)
	return &DiffReport{
		Variant:         o.Variant,
		Manifests:       e.after.Set,
		ChangedPolicies: len(e.changedPolicies),
		OldNames:        e.oldNames,
		Compared:        compared,
		Uncompared:      uncompared,
	}, nil
}

// CompareAdditions runs stages 2 and 3 for revisions that differ only in policies, which
// it assumes to be enforced. It reports a change for every destination that has it, and
// returns an error if it cannot compare one. For tryReadings, see [Options].
func CompareAdditions(before, after *manifest.Set, tryReadings bool) ([]*Difference, error) {
	normalization, err := before.PathOptions()
	if err != nil {
		return nil, err
	}
	e := &edit{
		before:        revision{Set: before, normalization: normalization},
		after:         revision{Set: after, normalization: normalization},
		options:       DiffOptions{Options: proxypath.Options{AssumeEnforced: true}},
		onlyAdditions: true,
		tryReadings:   tryReadings,
	}
	e.findDifferences()
	tasks, err := e.listTasks()
	if err != nil {
		return nil, err
	}
	compared, err := e.compareAll(tasks)
	if err != nil {
		return nil, err
	}
	for _, r := range compared.results {
		if r.err != nil {
			return nil, fmt.Errorf("cannot check whether access would widen: %w", r.notComparedError())
		}
	}
	return compared.Differences, nil
}
