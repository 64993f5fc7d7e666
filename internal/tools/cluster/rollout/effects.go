package rollout

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// Effects describes how a plan changes the responses to requests. Scripts rely on
// its JSON keys.
type Effects struct {
	// Unsafe lists the changes that must stop the plan, including those that
	// could not be ruled out.
	Unsafe []string `json:"unsafe,omitempty"`
	// Fixes lists commands or advice that avoid the unsafe changes.
	Fixes []string `json:"fixes,omitempty"`
	// Intended lists the changes that are the purpose of the plan, such as a
	// first waypoint that starts to enforce its policies.
	Intended []string `json:"intended,omitempty"`
	// Lost lists what the old waypoint has and the new arrangement lacks, if that
	// changes no response under normal conditions.
	Lost []string `json:"lost,omitempty"`
	// ProxyChanges lists the moves between Envoy and gowaypoint. They never stop a plan.
	ProxyChanges []string `json:"proxyChanges,omitempty"`
	// NotChecked lists what the comparison had to leave out.
	NotChecked []string `json:"notChecked,omitempty"`
}

// A comparison collects the [Effects] of a plan.
type comparison struct {
	Effects
	cluster        *Snapshot
	kubectl        kubectl.Command
	waypoint       waypointRef // that the command acts on
	changesGateway bool        // the plan deletes the waypoint or changes its traffic type
	// primary is today's model with the other waypoint of each Service for which
	// the waypoint is a canary, or that was moved to the waypoint.
	primary *manifest.Set
	// moves lists the destinations whose waypoint has changed so far.
	moves   []move
	repairs repairs
	// today holds the objects before the first step.
	today objectSet
	// blocked lists the destinations that have an unsafe change.
	blocked []istio.Object
	// needsDeployment is true if a fix edits a manifest.
	needsDeployment bool
	// admissions are the fixes that make pods admit another waypoint.
	admissions []KubectlStep

	// These caches keep a plan with many steps or Services from repeating work.
	models         map[string]*manifest.Set // by input
	compared       map[modelPair]bool
	reports        map[reportKey]*policydiff.Report
	withinBaseline map[baselineQuery]bool
	identityRisks  map[identityChange]string // results of [Snapshot.riskOfAdvice]
}

// A modelPair holds the models of two states.
type modelPair = policydiff.Pair[*manifest.Set]

// A reportKey identifies the comparisons that have the same report. It includes
// the ports, because a rule may match only those of one Service.
type reportKey struct {
	fingerprint       string
	ports, extraPorts string // as JSON
}

// Effects compares the decisions of today with those at each point at which the
// steps wait, and at their end. The steps act on the named waypoint.
//
// Steps are unsafe if they allow a request that is denied today, or if they
// produce a state that [Status] rejects. New denials are unsafe too, unless they
// are the purpose of the steps.
func (sn *Snapshot) Effects(k kubectl.Command, waypoint string, steps []KubectlStep) Effects {
	return sn.comparePlan(k, waypoint, steps).Effects
}

func (sn *Snapshot) comparePlan(k kubectl.Command, waypoint string, steps []KubectlStep) *comparison {
	c := &comparison{
		cluster:        sn,
		kubectl:        k,
		waypoint:       waypointRef{sn.namespaceName(), waypoint},
		models:         map[string]*manifest.Set{},
		compared:       map[modelPair]bool{},
		reports:        map[reportKey]*policydiff.Report{},
		today:          sn.objects(),
		withinBaseline: map[baselineQuery]bool{},
		identityRisks:  map[identityChange]string{},
	}
	c.repairs = sn.findRepairs(c.waypoint, steps)
	oldGateway, newGateway := c.today.object(c.waypoint.key()), sn.objectsAfter(steps).object(c.waypoint.key())
	c.changesGateway = newGateway == nil || oldGateway.waypointFor() != newGateway.waypointFor()
	keepsGateway := oldGateway != nil && newGateway != nil
	dropsTrafficType := c.changesGateway && keepsGateway && newGateway.waypointFor() != "all"

	after, err := c.compareSteps(steps)
	if err != nil {
		addOnce(&c.Unsafe, "the effect on requests is unknown: %s", oneLine(err))
	}
	c.addLosses(after)
	if keepsGateway {
		c.noteProxyChange(oldGateway, newGateway)
	}
	if len(c.compared) > 0 {
		c.addUnread()
	}
	if slices.ContainsFunc(steps, func(s KubectlStep) bool { return s.patch != nil }) {
		c.addNewFailures(after)
	}
	if !sn.ByCommits {
		c.addSyncLosses(steps)
		c.addUncommittedEdits()
	}
	if c.needsDeployment && !sn.ByCommits {
		c.addLabelsToPin(steps)
	}
	c.addExemptions()
	if dropsTrafficType && len(c.Unsafe) > 0 {
		// The other fixes would remove the policies and routes of that traffic.
		c.Fixes = nil
		addOnce(&c.Fixes, "waypoint %s has the label %s=%s: to keep handling that traffic, pass --for %[3]s",
			c.waypoint, waypointForLabel, oldGateway.waypointFor())
	}
	sn.newHoldCheck(&c.Effects).checkRollout(steps, c.moves)
	if oldGateway != nil && newGateway == nil {
		c.addRestoredLabels(steps)
	}
	return c
}

// compareSteps compares today's state with the one after each run of edits, and
// returns the last state that it has reached.
func (c *comparison) compareSteps(steps []KubectlStep) (objectSet, error) {
	state := c.cluster.objects()
	for i := range steps {
		state.apply(&steps[i])
		isNextEdit := i+1 < len(steps) && steps[i+1].patch != nil
		if steps[i].patch == nil || isNextEdit {
			continue
		}
		if err := c.compareState(state); err != nil {
			return state, err
		}
	}
	return state, nil
}

// block records that a change for d is unsafe.
func (c *comparison) block(d istio.Object) {
	if !slices.Contains(c.blocked, d) {
		c.blocked = append(c.blocked, d)
	}
}

// addUnread reports the input that the comparison lacked.
func (c *comparison) addUnread() {
	sn := c.cluster
	for _, n := range sn.namespaces() {
		if n.routesErr != nil {
			addOnce(&c.NotChecked, "routes in namespace %s: %s", n.namespaceName(), oneLine(n.routesErr))
		}
		if err := joinUnread(n.unread); err != nil && n == sn {
			addOnce(&c.Unsafe, "the effect on requests is unknown: %s", oneLine(err))
		} else if err != nil {
			addOnce(&c.NotChecked, "namespace %s: %s", n.namespaceName(), oneLine(err))
		}
	}
	if c.changesGateway && sn.hasUnknownUsers(sn.findGateway(c.waypoint.name)) {
		addOnce(&c.Unsafe, "other namespaces may use waypoint %s, and cannot be searched: %s", c.waypoint,
			oneLine(sn.usersErr))
	}
	if sn.meshWideErr != nil {
		addOnce(&c.NotChecked, "mesh-wide policies: %s", oneLine(sn.meshWideErr))
	}
}

// model is like [Snapshot.model], but returns the same pointer for equal models.
func (c *comparison) model(s objectSet, side splitSide) (_ *manifest.Set, err error) {
	input := c.cluster.modelInput(s, c.waypoint, side)
	if c.models[string(input)] == nil {
		c.models[string(input)], err = c.cluster.parseModel(input)
	}
	return c.models[string(input)], err
}

// modelsUntil returns the models of today's state and of the state after.
func (c *comparison) modelsUntil(after objectSet, side splitSide) (models modelPair, err error) {
	if models.Before, err = c.model(c.today, side); err == nil {
		models.After, err = c.model(after, side)
	}
	return models, err
}

// compareState compares each waypoint of each Service today and in the state after.
func (c *comparison) compareState(after objectSet) error {
	other, err := c.modelsUntil(after, otherSide)
	if err != nil {
		return err
	}
	this, err := c.modelsUntil(after, thisSide)
	if err != nil {
		return err
	}
	unmoved := c.cluster.withPreviousWaypoints(c.today, func(s *kubeObject) waypointRef {
		if c.cluster.effectiveWaypoint(s) != c.waypoint {
			return noWaypoint
		}
		return c.cluster.movedFrom(s)
	})
	if c.primary, err = c.model(unmoved, otherSide); err != nil {
		return err
	}
	for _, pair := range []modelPair{other, this} {
		if pair.Before == pair.After || c.compared[pair] {
			continue
		}
		c.compared[pair] = true
		if err := c.compareModels(pair.Before, pair.After, policydiff.Destinations(pair.Before)...); err != nil {
			return err
		}
	}
	// A new weight changes neither side, but moves requests from one to the other.
	for _, d := range policydiff.Destinations(other.Before) {
		key := objectKey(d.Kind, d.Namespace, d.Name)
		oldCanary, oldWeight := c.cluster.canaryOf(c.today, key)
		newCanary, newWeight := c.cluster.canaryOf(after, key)
		staysCanary := oldCanary == c.waypoint && newCanary == c.waypoint
		if staysCanary && newWeight > oldWeight {
			err = c.compareModels(other.Before, this.After, d)
		} else if staysCanary && newWeight < oldWeight {
			err = c.compareModels(this.Before, other.After, d)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// compareModels adds the changes for each protocol of the destinations.
func (c *comparison) compareModels(before, after *manifest.Set, destinations ...istio.Object) error {
	models, err := newRevisions(before, after)
	if err != nil {
		return err
	}
	clients := policydiff.GroupClients(before, after, istio.ModeUnknown)
	for _, d := range destinations {
		if proxypath.IsWaypoint(before, d) {
			continue
		}
		unsafe, intended := len(c.Unsafe), len(c.Intended)
		for _, traffic := range policydiff.TrafficTo(d, before, after) {
			if traffic.Undeclared && len(c.Unsafe) > unsafe {
				continue // it would repeat the changes for HTTP
			}
			listed := len(c.Intended)
			traffic.Clients = clients
			if err := c.compare(d, models.to(d, traffic.TCP), traffic.Options); err != nil {
				return fmt.Errorf("%s: %w", d, err)
			}
			if traffic.Undeclared && listed > intended {
				c.Intended = c.Intended[:listed] // only an unsafe change adds something
			}
		}
	}
	return nil
}

// compare adds the changes for one protocol of the destination d.
func (c *comparison) compare(d istio.Object, r revisions, o policydiff.Options) error {
	// The steps change only the targets of policies, which the fingerprint covers.
	isEdited := func(string) bool { return false }
	fingerprint, same, err := policydiff.DestinationPolicyFingerprint(r.Before, r.After, o, isEdited)
	if err != nil {
		return err
	}
	if err := c.comparePaths(d, r); err != nil || same {
		return err
	}
	key := reportKey{fingerprint: fingerprint, ports: encodeJSON(o.Ports), extraPorts: encodeJSON(o.ExtraPorts)}
	if c.reports[key] == nil {
		if c.reports[key], err = policydiff.Compare(r.Before, r.After, o); err != nil {
			return err
		}
	}
	report := c.reports[key]
	// A first waypoint only adds policies.
	exchangesPolicies := len(report.PolicyEdits) > 0 && waypointOf(r.Before.Manifests, d) != noWaypoint
	if report.Coverage.SearchLimitReached && exchangesPolicies {
		addOnce(&c.Unsafe, "the effect on some requests to %s is unknown, because its policies change and have too many combinations", d)
		c.block(d)
	} else if report.Coverage.SearchLimitReached {
		addOnce(&c.NotChecked, "some requests to %s, because its policies have too many combinations", d)
	}
	for i := range report.Changes {
		if err := c.classify(d, &report.Changes[i], report, r); err != nil {
			return err
		}
	}
	return nil
}

// comparePaths reports the changes on the way to d whose effect is not
// predicted: extensions that stop or start to apply, and unreadable policies.
func (c *comparison) comparePaths(d istio.Object, r revisions) error {
	before, errBefore := proxypath.FindPossiblePaths(r.Before.Manifests, r.Before.Options)
	after, errAfter := proxypath.FindPossiblePaths(r.After.Manifests, r.After.Options)
	if err := cmp.Or(errBefore, errAfter); err != nil {
		return err
	}
	for _, e := range extensionsOnlyOn(before, after) {
		addOnce(&c.Unsafe, "this change would stop applying %s, which may deny requests, to %s", e, d)
		c.block(d)
	}
	for _, e := range extensionsOnlyOn(after, before) {
		addOnce(&c.Intended, "%s will apply to %s", e, d)
	}
	m := move{destination: d, from: refTo(before.Waypoint()), to: refTo(after.Waypoint())}
	if m.from == m.to {
		return nil
	}
	if !slices.Contains(c.moves, m) {
		c.moves = append(c.moves, m)
	}
	for _, name := range []string{d.Namespace, m.from.namespace, m.to.namespace} {
		if n := c.cluster.in(name); n != nil && len(n.unread) > 0 && n != c.cluster {
			addOnce(&c.Unsafe, "the effect of namespace %s is unknown: %s", name, oneLine(joinUnread(n.unread)))
		}
	}
	if err := c.cluster.meshWideErr; err != nil && m.to == noWaypoint {
		addOnce(&c.Unsafe, "%s would have no waypoint to enforce mesh-wide policies, which are unknown: %s", d,
			oneLine(err))
	}
	return nil
}

// An outcome says which proxies decide a request.
type outcome struct {
	waypoint waypointRef
	// deniedIdentity is the waypoint's identity, if the waypoint allows the
	// request and the pods then deny the waypoint.
	deniedIdentity string
}

func evaluate(side policydiff.PolicyRevision, q *query.Query) (outcome, error) {
	e := proxypath.Evaluator{Manifests: side.Manifests, Normalization: side.PathOptions}
	results, err := e.Evaluate(side.Options, q)
	if err != nil {
		return outcome{}, err
	}
	out := outcome{waypoint: refTo(results.Chains.Waypoint())}
	for _, path := range results.Results {
		if r := proxypath.DecidingResult(path); r != nil && r.Decision() == proxypath.Deny {
			out.deniedIdentity = cmp.Or(out.deniedIdentity, r.WaypointIdentity)
		}
	}
	return out, nil
}

// A transition is a request whose decision a plan changes.
type transition struct {
	destination   istio.Object
	before, after *manifest.Set
	from, to      outcome
}

// classify adds a change to the unsafe or the intended ones.
func (c *comparison) classify(
	d istio.Object, change *policydiff.DecisionChange, report *policydiff.Report, r revisions,
) error {
	from, errBefore := evaluate(r.Before, &change.ExampleRequest)
	to, errAfter := evaluate(r.After, &change.ExampleRequest)
	if err := cmp.Or(errBefore, errAfter); err != nil {
		return err
	}
	text := fmt.Sprintf("%s: %s -> %s (%s -> %s), for example %v", d, change.Before.Decision, change.After.Decision,
		change.Before.DecidedBy, change.After.DecidedBy, &change.ExampleRequest)
	t := &transition{
		destination: d,
		before:      r.Before.Manifests,
		after:       r.After.Manifests,
		from:        from,
		to:          to,
	}
	isIntended := c.mayDeny
	if policydiff.AllowsMore(change) {
		isIntended = c.mayAllow
	}
	if isIntended(t) {
		addOnce(&c.Intended, "%s", text)
		return nil
	}
	addOnce(&c.Unsafe, "%s", text)
	c.block(d)
	for _, e := range report.PolicyEdits {
		if e.ChangeType == policydiff.Removed {
			addOnce(&c.Unsafe, "this change would stop enforcing AuthorizationPolicy %s/%s for %s", e.Namespace, e.Name, d)
		}
	}
	c.addFix(t)
	return nil
}
