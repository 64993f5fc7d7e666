package migrate

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// A DecisionDifference lists the requests to one destination that would be
// allowed or denied differently during or after the migration.
type DecisionDifference struct {
	// DestinationName is a Service, a Gateway, or a workload whose pods are
	// called directly.
	DestinationName string                      `json:"target"`
	TCP             bool                        `json:"tcp"`
	Changes         []policydiff.DecisionChange `json:"changes"`
	// ChangeListIsIncomplete is true if the search for changes reached its
	// limit.
	ChangeListIsIncomplete bool `json:"truncated,omitempty"`
	// AfterStep is the number of the step, from 1, after which temporary changes
	// first occur. It is 0 for the changes that remain at the end.
	AfterStep int `json:"afterStep,omitempty"`
	// Summary, if not empty, describes a change for all pods of a namespace.
	// Changes then has one example.
	Summary string `json:"summary,omitempty"`
}

// A comparison collects the differences of a migration.
type comparison struct {
	*Plan
	before      *manifest.Set
	differences []DecisionDifference
	// strict has an entry for each namespace in which STRICT stops rejecting calls.
	strict   []DecisionDifference
	reported map[reportedChange]bool
	reports  map[string]*policydiff.Report // by fingerprint
}

// A reportedChange identifies a change, so that a later step does not repeat it.
type reportedChange struct {
	destination   string
	tcp           bool
	before, after policydiff.AuthzOutcome
}

// FindChangedAuthzDecisions returns the authorization decisions that differ from
// those of the mesh with sidecars: first at the end, and then after each step.
// It omits one expected difference: the waypoint itself may connect to the pods.
// It adds the objects that it could not compare to p.Limitations.
func (p *Plan) FindChangedAuthzDecisions() ([]DecisionDifference, error) {
	before, err := p.meshAfter(0)
	if err != nil {
		return nil, err
	}
	c := &comparison{
		Plan:     p,
		before:   before,
		reported: map[reportedChange]bool{},
		reports:  map[string]*policydiff.Report{},
	}
	if err := c.compareAfter(len(p.Steps)); err != nil {
		return nil, err
	}
	for n := 1; n < len(p.Steps); n++ {
		if err := c.compareAfter(n); err != nil {
			return nil, err
		}
	}
	return append(c.differences, c.strict...), nil
}

// compareAfter adds the differences after n steps.
func (c *comparison) compareAfter(n int) error {
	after, err := c.meshAfter(n)
	if err != nil {
		return err
	}
	paths, err := after.PathOptions()
	if err != nil {
		return err
	}
	clients := policydiff.GroupClients(c.before, after, istio.ModeUnknown)
	for _, target := range c.destinations() {
		name := manifest.ObjectName(target)
		for _, traffic := range policydiff.TrafficTo(target, c.before, after) {
			traffic.Clients = clients
			traffic.SkipClient = c.WaypointIdentity
			options := proxypath.Options{
				TargetOptions: manifest.TargetOptions{TargetName: name, TCP: traffic.TCP},
				SkipNameCheck: true,
			}
			was := policydiff.PolicyRevision{Manifests: c.before, PathOptions: paths, Options: options}
			is := policydiff.PolicyRevision{Manifests: after, PathOptions: paths, Options: options}
			d := DecisionDifference{DestinationName: name, TCP: traffic.TCP, AfterStep: n % len(c.Steps)}
			err := c.compare(&d, was, is, traffic.Options)
			// A client that is not in the input applied the routes in its sidecar.
			if err == nil && d.AfterStep == 0 && target.Namespace == c.Namespace && len(after.MeshRoutes(target)) > 0 {
				was.Options.ClientsHaveSidecars = true
				err = c.compare(&d, was, is, traffic.Options)
			}
			switch {
			case err != nil && target.Namespace == c.Namespace:
				return fmt.Errorf("%s: %w", name, err)
			case err != nil && len(c.before.Workloads(c.Namespace)) > 0:
				c.addLimitation("requests to %s were not compared, because its waypoint is unknown", name)
			case len(d.Changes) > 0 || (d.ChangeListIsIncomplete && d.AfterStep == 0):
				c.differences = append(c.differences, d)
			}
		}
	}
	return nil
}

// compare adds to d the changes that have not been reported yet.
func (c *comparison) compare(d *DecisionDifference, was, is policydiff.PolicyRevision, o policydiff.Options) error {
	// No step edits a policy, so a fingerprint has the same report in all steps.
	key, same, err := policydiff.DestinationPolicyFingerprint(was, is, o, func(string) bool { return false })
	if err != nil || same {
		return err
	}
	var changes []policydiff.DecisionChange
	report := c.reports[key]
	if report == nil {
		if report, err = policydiff.Compare(was, is, o); err != nil {
			return err
		}
		c.reports[key] = report
		changes = report.Changes
	} else if changes, err = policydiff.Restate(report.Changes, was, is); err != nil {
		return err
	}
	d.ChangeListIsIncomplete = d.ChangeListIsIncomplete || report.Coverage.SearchLimitReached
	for _, change := range changes {
		if c.summarizeStrict(d, &change, is.Manifests) {
			continue
		}
		key := reportedChange{destination: d.DestinationName, tcp: d.TCP, before: change.Before, after: change.After}
		if !c.reported[key] {
			c.reported[key] = true
			d.Changes = append(d.Changes, change)
		}
	}
	for _, u := range report.Unknowns {
		// Most are already listed with their consequence. A route that the input
		// does not mark as unknown may be listed, but for another reason.
		listed := slices.ContainsFunc(c.Limitations, func(s string) bool { return strings.HasPrefix(s, u.String()) })
		marked := slices.ContainsFunc(c.before.Unknowns, func(o *manifest.Unknown) bool { return o.Object == u.Object })
		if !listed || !marked {
			c.addLimitation("%s was not compared: %s", u, u.Reason)
		}
	}
	return nil
}

// summarizeStrict reports whether change occurs only because a client's sidecar
// sent plaintext to a pod address, which STRICT rejected. ztunnel uses mutual TLS
// there, so all pods have that change. It is recorded once for their namespace.
func (c *comparison) summarizeStrict(
	d *DecisionDifference, change *policydiff.DecisionChange, after *manifest.Set,
) bool {
	rest, isPod := strings.CutPrefix(d.DestinationName, "Workload/")
	namespace, name, _ := strings.Cut(rest, "/")
	// A pod that leaves the mesh accepts plaintext, which is a loss of its own.
	leavesMesh := slices.ContainsFunc(after.Workloads(namespace), func(w *istio.Workload) bool {
		return w.Name == name && w.Mode == istio.NotInMesh
	})
	if !isPod || leavesMesh || change.ExampleRequest.ClientIdentity == "" ||
		!strings.HasSuffix(change.Before.DecidedBy, proxypath.PlaintextRejection) {
		return false
	}
	all := manifest.ObjectName(proxypath.PodsWithLabels(namespace, nil))
	if !slices.ContainsFunc(c.strict, func(o DecisionDifference) bool { return o.DestinationName == all }) {
		c.strict = append(c.strict, DecisionDifference{
			DestinationName: all,
			Changes:         []policydiff.DecisionChange{*change},
			Summary: "Sidecars send plaintext to a pod address, which STRICT rejects. " +
				"ztunnel uses mutual TLS, so the pods' policies will decide those calls from clients in " + c.Namespace + ".",
		})
	}
	return true
}

// destinations returns everything that a client can call, the migrated
// namespace first. Other namespaces count because its pods are their clients.
func (c *comparison) destinations() []istio.Object {
	all := policydiff.Destinations(c.before)
	for _, o := range proxypath.AffectedDestinations(c.before) {
		g := c.before.GatewayByName(o.Namespace, o.Name)
		if o.Namespace == c.Namespace && (o.Kind != "Gateway" || (g != nil && !g.IsWaypoint())) {
			all = append(all, o)
		}
	}
	var own, others []istio.Object
	seen := map[istio.Object]bool{}
	for _, o := range all {
		if _, repeats := c.before.RepeatedService(o); seen[o] || repeats {
			continue
		}
		seen[o] = true
		if o.Namespace == c.Namespace {
			own = append(own, o)
		} else {
			others = append(others, o)
		}
	}
	return append(own, others...)
}
