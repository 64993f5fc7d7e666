package policydiff

import (
	"errors"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// This file searches one destination for an example of a change. Checks use it to compare
// a mesh with a corrected copy of itself.

var errSearchLimit = errors.New("the policies have too many combinations")

// A ChangeFilter selects among the differences between two sets of manifests.
type ChangeFilter func(*DecisionChange) bool

// AnyChange is the [ChangeFilter] that selects every change.
func AnyChange(*DecisionChange) bool { return true }

// AllowsMore is the [ChangeFilter] for the changes that make the policies more permissive.
func AllowsMore(change *DecisionChange) bool { return change.ChangeInPermissiveness() > 0 }

// FindChange returns a difference between the decisions of before and after for the
// requests to d, or nil if match selects none. It returns an error if it can neither find
// one nor rule one out. Both sides use the path normalization of before.
func FindChange(before, after *manifest.Set, d istio.Object, match ChangeFilter) (*DecisionChange, error) {
	return FindChangeIn(TrafficTo(d, before, after), before, after, d, match)
}

// FindChangeIn is like [FindChange], but compares only the given traffic.
func FindChangeIn(
	traffic []Traffic, before, after *manifest.Set, d istio.Object, match ChangeFilter,
) (*DecisionChange, error) {
	normalization, err := before.PathOptions()
	if err != nil {
		return nil, err
	}

	var incomplete error
	for _, t := range traffic {
		t.Clients = GroupClients(before, after, istio.ModeUnknown)
		options := proxypath.OptionsTo(before, d, t.TCP)
		report, err := Compare(
			PolicyRevision{Manifests: before, PathOptions: normalization, Options: options},
			PolicyRevision{Manifests: after, PathOptions: normalization, Options: options},
			t.Options)
		if err != nil {
			return nil, err
		}
		for i := range report.Changes {
			if match(&report.Changes[i]) {
				return &report.Changes[i], nil
			}
		}
		if report.Coverage.SearchLimitReached {
			incomplete = errSearchLimit
		}
	}
	return nil, incomplete
}
