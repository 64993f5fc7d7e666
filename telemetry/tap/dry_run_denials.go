package tap

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// A DryRunDenials keeps the latest requests that a dry run would deny. They have their
// own list because they are often most of the traffic, and would displace the real
// denials from a [Recent].
//
// The zero value is ready to use, and all methods are safe for concurrent use.
type DryRunDenials struct {
	recent Recent
	// omitted counts the requests that no entry counts, so that the losses of
	// replaced rules do not make the list of new ones look incomplete.
	omitted VersionCounts
}

// Add keeps a summary of the completed request or TCP session r, for which
// [telemetry.Record.WouldBeDenied] must be true. It only counts one that was not
// sampled. Add does not retain r.
func (d *DryRunDenials) Add(r *telemetry.Record) {
	if !r.Authz.DryRun.IsSampled {
		d.omitted.Add(r.CalledService(), r.Authz.DryRun.Version, 1)
		return
	}
	e := &entry{isDryRun: true}
	e.request.fill(r)
	if lost := d.recent.add(e); lost != nil {
		d.countOmitted(&lost.request)
	}
}

func (d *DryRunDenials) countOmitted(r *Request) {
	d.omitted.Add(r.Service, r.DryRun.Version, 1+r.Repeats)
}

// dropReplaced drops the requests whose rules are no longer loaded. Each version would
// otherwise keep its share of the list, so that every edit left less room for the next.
func (d *DryRunDenials) dropReplaced(isLoaded IsLoadedFunc) {
	// isLoaded may be slow, so it must not run while the list is locked.
	replaced := map[serviceVersion]bool{}
	for _, r := range d.recent.List(Filter{}) {
		if !isLoaded(r.Service, r.DryRun.Version) {
			replaced[serviceVersion{r.Service, r.DryRun.Version}] = true
		}
	}
	if len(replaced) == 0 {
		return
	}

	isReplaced := func(r *Request) bool { return replaced[serviceVersion{r.Service, r.DryRun.Version}] }
	for _, r := range d.recent.remove(isReplaced) {
		d.countOmitted(r) // in case the edit is reverted
	}
}

// List returns the kept requests that match f, newest first, and the number of requests
// that are neither kept nor counted as repeats. Both cover only the rules for which
// isLoaded returns true. List frees the room that the requests of other rules take.
func (d *DryRunDenials) List(f Filter, isLoaded IsLoadedFunc) (list []*Request, omitted uint64) {
	d.dropReplaced(isLoaded)
	list = slices.DeleteFunc(d.recent.List(f), func(r *Request) bool {
		return !isLoaded(r.Service, r.DryRun.Version)
	})
	omittedByService := d.omitted.Totals(isLoaded)
	for _, r := range list {
		r.Undercounted = omittedByService[r.Service] > 0
	}
	for _, n := range omittedByService {
		omitted += n
	}
	return list, omitted
}
