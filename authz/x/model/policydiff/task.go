package policydiff

import (
	"cmp"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// A task is the comparison of one protocol of one destination.
type task struct {
	taskKey
	destination   Destination
	traffic       Traffic
	before, after PolicyRevision
	// unchanged is true if the same proxies enforce the same policies on both sides.
	unchanged        bool
	droppedHosts     []string            // see [DroppedHosts]
	dependsOnRelease []releaseDependency // see [dependsOnRelease]
	addressEdits     []policyName        // see [findInternalAddressEdits]
	proxyChanges     []proxyChange       // see [findProxyChanges]
	err              error               // why the destination cannot be compared
}

// A taskKey is equal for tasks that have the same result.
type taskKey struct {
	taskRole
	fingerprint string // see [DestinationPolicyFingerprint]
	// removed is true if the edit deletes the destination. It would seem reachable without
	// the policies that were deleted with it.
	removed bool
}

// A taskRole says why a destination is compared. The zero value is for one to which a
// policy applies, or that the user selected.
type taskRole struct {
	// secondary is true if the changes mostly repeat those of other tasks, as for calls to
	// the addresses of a Service's pods.
	secondary bool
	// otherPods is true if the destination represents pods that are not in the input.
	otherPods bool
	// firstService, if it is not empty, is an existing Service that has the pods of the
	// destination. It takes the place of that new Service in the old revision.
	firstService string
}

func (t *task) notComparedError() error {
	return fmt.Errorf("%s was not compared: %w", t.destination.Name, t.err)
}

// A taskBuilder holds what all tasks of an edit share. It is safe for concurrent use.
type taskBuilder struct {
	*edit
	clients        Clients
	accountChanges []AccountChange
	workloads      []Workload
	absent         Pair[map[istio.Object]*manifest.Set] // see [AbsentDestinations]
}

func newTaskBuilder(e *edit) *taskBuilder {
	before, after := e.before.Set, e.after.Set
	b := &taskBuilder{
		edit:           e,
		clients:        GroupClients(before, after, e.options.DefaultPodMode),
		accountChanges: AccountChanges(before, after),
	}
	b.absent.Before = AbsentDestinations(before, after)
	b.absent.After = AbsentDestinations(after, before)
	if e.options.FromCluster {
		b.workloads = Workloads(before, after)
	}
	return b
}

func (b *taskBuilder) tasksForAll(names []string, role taskRole) []*task {
	return slices.Concat(parallelMap(names, func(name string) []*task { return b.tasksFor(name, role) })...)
}

// tasksFor returns a task for each protocol of the named destination.
func (b *taskBuilder) tasksFor(name string, role taskRole) (tasks []*task) {
	destination := b.destination(name)
	old := b.destination(cmp.Or(role.firstService, b.oldNames[name], name))
	for _, traffic := range b.trafficTo(destination.Object) {
		t := &task{
			destination: destination,
			traffic:     traffic,
			before:      b.revisionFor(sideBefore, old, traffic.TCP),
			after:       b.revisionFor(sideAfter, destination, traffic.TCP),
			unchanged:   b.isUnchangedConflict(destination.Object),
		}
		t.taskRole = role
		t.secondary = role.secondary || traffic.Undeclared
		// The hosts of a deleted ServiceEntry may really stay reachable.
		t.removed = t.after.Absent && destination.Object.Kind != "ServiceEntry" && !b.after.IsTargeted(destination.Object)
		if !t.unchanged {
			t.err = b.findProxies(t, old.Object)
		}
		tasks = append(tasks, t)
	}
	return tasks
}

// findProxies fills in the fields of t that depend on the proxies in front of its
// destination, which is old in the old revision.
func (b *taskBuilder) findProxies(t *task, old istio.Object) error {
	o := t.traffic.Options
	evaluators, err := newEvaluators(t.before, t.after, &o)
	if err != nil {
		return err
	}
	t.fingerprint, t.unchanged = fingerprintOfEdit(evaluators.Before, evaluators.After, &o, b.isPolicyChanged)
	if existsInBoth := !t.before.Absent && !t.after.Absent; existsInBoth && o.TryReadings {
		t.proxyChanges = findProxyChanges(evaluators.Before, evaluators.After)
	}
	t.addressEdits = findInternalAddressEdits(evaluators, t.after.Options.Version)

	err = b.conflictError(t.destination.Object)
	if err == nil && old.Kind == "ServiceEntry" {
		t.droppedHosts, err = DroppedHosts(t.before, t.after, o)
	}
	for _, other := range b.otherPatches {
		if err == nil && t.dependsOnRelease == nil {
			t.dependsOnRelease, err = dependsOnRelease(t.before, t.after, o, other)
		}
	}
	return err
}

// trafficTo is like [TrafficTo], but also fills in the other options of [Compare].
func (b *taskBuilder) trafficTo(destination istio.Object) []Traffic {
	all := TrafficTo(destination, b.before.Set, b.after.Set)
	if b.whole != nil && destination.Kind != "Workload" {
		all = b.whole.trafficAlone(destination)
	}
	if b.options.TCP {
		i := max(slices.IndexFunc(all, func(t Traffic) bool { return t.TCP }), 0)
		all = []Traffic{{TCP: true, Options: all[i].Options}}
	}
	for i := range all {
		o := &all[i].Options
		o.Clients = b.clients
		o.AccountChanges = b.accountChanges
		o.Workloads = b.workloads
		o.FindBypasses = true
		o.NameValues = !b.onlyAdditions
		o.TryReadings = b.tryReadings
		o.AssumeTokens = !b.onlyAdditions && !b.options.FromCluster
		o.CountCoverage = b.options.CountCoverage
		o.MaxRequests = b.options.MaxRequests
	}
	return all
}

func (b *taskBuilder) revisionFor(side side, destination Destination, tcp bool) PolicyRevision {
	r := b.policyRevision(b.revisions().at(side), destination.Name, tcp)
	r.Options.SkipNameCheck = true
	if assumed := b.absent.at(side)[destination.Object]; assumed != nil {
		r.Manifests = assumed
		r.PathOptions = b.revisions().at(side.other()).normalization
		r.Absent = true
	}
	return r
}

// isUnchangedConflict reports whether o has conflicting definitions, and the revisions
// agree on everything that could change its decisions, whichever is deployed.
func (e *edit) isUnchangedConflict(o istio.Object) bool {
	return o.Kind != "Workload" && e.after.ConflictError(o) != nil && e.before.HasSameContent(e.after.Set)
}

// conflictError returns an error if o is a Service with conflicting definitions
// whose pods may have policies. A comparison would cover only the first one.
func (e *edit) conflictError(o istio.Object) error {
	for _, r := range e.revisions().all() {
		maySelectPods := func(p manifest.Policy) bool {
			return len(p.Spec.GetTargetRefs()) == 0 && (p.Namespace == o.Namespace || p.Namespace == r.RootNamespace())
		}
		if err := r.ConflictError(o); err != nil && o.Kind != "Workload" && slices.ContainsFunc(r.Policies, maySelectPods) {
			return err
		}
	}
	return nil
}

// parallelMap calls f for each element of all, using all CPUs, and returns the results in
// the same order.
func parallelMap[In, Out any](all []In, f func(In) Out) []Out {
	out := make([]Out, len(all))
	var next atomic.Int64
	var wg sync.WaitGroup
	for range min(len(all), runtime.GOMAXPROCS(0)) {
		wg.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(all)); i = next.Add(1) - 1 {
				out[i] = f(all[i])
			}
		})
	}
	wg.Wait()
	return out
}
