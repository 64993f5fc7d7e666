package policydiff

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// This file is stage 4. [Compare] covers the decisions for requests to the same destination
// and port. Every other edit is known to be irrelevant, or this stage names it.

// Uncompared is what comparing the destinations does not cover.
type Uncompared struct {
	// Edits lists what makes the result incomplete, even if it was accepted.
	Edits []UncomparedEdit
	// Assumptions lists what the comparison takes for granted about the input.
	Assumptions []string
	// Settings names the changed settings that are not known to be irrelevant, although no
	// policy in the input is known to depend on them.
	Settings []string
	// Notes describes the changes of a waypoint's proxy that cannot open access.
	Notes []string
	Files UncomparedFiles
}

// An UncomparedEdit may change a decision without the comparison showing it.
type UncomparedEdit struct {
	Message string
	// OtherFiles lists further changed files to which Message applies.
	OtherFiles []string
	// Subject identifies what was edited, and Content describes the edit. They determine
	// the ID, so neither depends on the inputs' names. Content may hold credentials, and
	// is not for printing.
	Subject string
	Content []string
	// ID is the value that accepts the edit. It is empty if there is no Subject, because the
	// cause is not an edit.
	ID       string
	Accepted bool
	// MayHidePolicies is true for skipped input that may contain a policy.
	MayHidePolicies bool
	// DependsOnRelease is true if the changes that were found hold only for some patch
	// releases of Istio.
	DependsOnRelease bool
	// IsSearchLimit is true if a search did not finish.
	IsSearchLimit bool
}

// OpenEdits returns the edits that have not been accepted.
func (u *Uncompared) OpenEdits() []UncomparedEdit {
	return slices.DeleteFunc(slices.Clone(u.Edits), func(e UncomparedEdit) bool { return e.Accepted })
}

func (u *Uncompared) add(subject, message string, content ...string) {
	u.Edits = append(u.Edits, UncomparedEdit{Subject: subject, Message: message, Content: content})
}

func (u *Uncompared) assume(assumption string) {
	if !slices.Contains(u.Assumptions, assumption) {
		u.Assumptions = append(u.Assumptions, assumption)
	}
}

// withoutRepeats removes each edit that would be reported like an earlier one.
func withoutRepeats(edits []UncomparedEdit) []UncomparedEdit {
	type line struct {
		subject, message, otherFiles string
		mayHidePolicies              bool
	}
	seen := map[line]bool{}
	return slices.DeleteFunc(edits, func(e UncomparedEdit) bool {
		key := line{e.Subject, e.Message, strings.Join(e.OtherFiles, "\x00"), e.MayHidePolicies}
		isRepeat := seen[key]
		seen[key] = true
		return isRepeat
	})
}

const waypointAssumption = "assuming that a Service may use a waypoint that its pods admit; " +
	`"waypoint authz check" may print another decision unless you name that waypoint with --waypoint`

func (e *edit) findUncompared(c *Compared) Uncompared {
	u := Uncompared{Assumptions: slices.Clone(e.notes)}
	for _, r := range c.results {
		switch {
		case r.err == nil:
			u.addDestinationEdits(e, r.task)
			u.addUnevaluatedObjects(e, r)
			if r.difference.AssumesTokens && len(r.difference.Changes) > 0 {
				u.assume(tokenAssumption)
			}
			if r.difference.GuessesWaypoint && len(r.difference.Changes) > 0 {
				u.assume(waypointAssumption)
			}
		case e.hasPolicies():
			u.add("uncompared targets", r.notComparedError().Error(), e.digest())
		default:
			u.assume(r.notComparedError().Error())
		}
	}
	u.addFiles(e, c)
	// A policy that the user may not read could make any change in its namespace matter.
	for _, namespace := range e.after.NamespacesInFiles() {
		u.addUnreadable(e.after.Set, namespace)
	}
	o := ResourceOptions{FoundChanges: c.HasChanges()}
	if e.options.TargetName != "" {
		o.Target = e.destination(e.options.TargetName).Object
	}
	edits, settings := FindResourceEdits(
		e.policyRevision(&e.before, "", e.options.TCP), e.policyRevision(&e.after, "", e.options.TCP), o)
	u.Edits = append(u.Edits, edits...)
	u.Settings = settings
	u.addProxyChanges(c.results)
	u.addPolicies(e, c)
	return u
}

// addDestinationEdits adds the edits to the destination of t whose effect t does not cover.
func (u *Uncompared) addDestinationEdits(e *edit, t *task) {
	if t.firstService != "" {
		return
	}
	name := t.destination.Name
	if len(t.droppedHosts) > 0 {
		u.add("hosts of "+name, fmt.Sprintf("the policies of %s no longer apply to %q, and requests to those hosts were not compared: "+
			"check that they are unreachable or covered by another ServiceEntry", name, t.droppedHosts), t.droppedHosts...)
	}
	for _, port := range RedeclaredPorts(t.destination.Object, e.before.Set, e.after.Set) {
		subject := fmt.Sprintf("port %d of %s", port, name)
		isHTTP := slices.ContainsFunc(e.after.Ports(t.destination.Object), func(p istio.Port) bool {
			return p.Number == port && p.HTTP
		})
		u.add(subject, subject+" changes between TCP and HTTP, and connections that do not use HTTP were not compared: they usually fail on an HTTP port",
			strconv.FormatBool(isHTTP))
	}
	for _, policy := range t.addressEdits {
		u.addInternalAddressEdit(e, policy)
	}
	for _, dependency := range t.dependsOnRelease {
		policy := dependency.policy
		content := e.digest()
		if !dependency.isPeerAuthentication && e.changedPolicies[policy] {
			content = e.digestOfPolicy(policy)
		}
		u.Edits = append(u.Edits, UncomparedEdit{
			Subject: "release of " + dependency.name(),
			Message: fmt.Sprintf("the result depends on the patch release of Istio, because %s: %s",
				dependency.cause(), proxypath.StepToNameRelease),
			Content:          []string{content},
			DependsOnRelease: true,
		})
	}
}

// addUnevaluatedObjects adds what the difference of r leaves open for the destination of r.
func (u *Uncompared) addUnevaluatedObjects(e *edit, r taskResult) {
	d := r.difference
	first := d.Destinations[0]
	if d.MissesPlaintext {
		u.add("mutual TLS of "+first.Name, "the pods of "+first.Name+" start or stop requiring mutual TLS, "+
			"but plaintext calls to them were not compared: add their workload to the input", e.digest())
	}
	for _, policy := range d.liftedRestrictions {
		u.add("restrictions of "+policy.String(),
			fmt.Sprintf("with the edit of %s, the waypoint restricts fewer paths or hosts, "+
				"which can open their other spellings on gowaypoint, and those were not compared", policy),
			e.digestOfPolicy(policy))
	}
	if d.Coverage.SearchLimitReached {
		u.Edits = append(u.Edits, UncomparedEdit{
			Subject:       "search limit",
			Message:       "to search beyond the limit, raise it with --limit",
			Content:       []string{e.digest()},
			IsSearchLimit: true,
		})
	}
	for _, object := range d.Unknowns {
		subject := manifest.ObjectName(object.Object)
		reason := object.Reason
		if remedy := object.Remedy(first.Object.Namespace); remedy != "" {
			reason += "; " + remedy
		}
		switch {
		case object.IsUnreadable:
			u.addUnreadable(e.after.Set, object.Namespace)
		case object.Changed:
			content := []string{r.destination.Name + strconv.FormatBool(object.Removed) + object.Key()}
			// The object may also alter the effect of these.
			for _, edited := range d.PolicyEdits {
				content = append(content, e.digestOfPolicy(edited.policy()))
			}
			u.add(subject, fmt.Sprintf("%s applies differently, but was not compared: %s", object, reason), content...)
		case d.Equivalent && object.Kind != "AuthorizationPolicy":
			// Each proxy decides as before, whatever the object does to a request.
		case object.Kind == "Sidecar":
			// A mesh that has Sidecars has one in most namespaces, so nearly every change would need a review.
			u.assume("unchanged Sidecar resources were not evaluated")
		default:
			u.add(subject, fmt.Sprintf("%s is unchanged and was not evaluated, but may affect the result: %s", object, reason), e.digest())
		}
	}
}

// digestOfPolicy identifies both versions of a policy.
func (e *edit) digestOfPolicy(name policyName) string {
	version := func(r *revision) string {
		p := r.Policy(name.namespace, name.name)
		if p == nil {
			return "none"
		}
		return manifest.DigestOf(p.Spec) + strconv.FormatBool(manifest.IsDryRun(&p.Policy))
	}
	return fmt.Sprintf("%s[%s %s]", name, version(&e.before), version(&e.after))
}

// addUnreadable names the kinds of objects that could not be read in namespace, if there are any.
func (u *Uncompared) addUnreadable(set *manifest.Set, namespace string) {
	var kinds []string
	for _, object := range set.Unreadable(namespace) {
		if object.IsUnreadable && !slices.Contains(kinds, object.Kind) {
			kinds = append(kinds, object.Kind)
		}
	}
	if kinds != nil {
		u.add("", fmt.Sprintf("objects in namespace %s could not be read, and may affect the result: "+
			"use an account that may list its %s objects", namespace, strings.Join(kinds, ", ")))
	}
}

// addPolicies adds each changed policy whose effect c does not show in full. If the user
// selected a destination, the AuthorizationPolicies of others do not count.
func (u *Uncompared) addPolicies(e *edit, c *Compared) {
	compared := map[policyName]bool{}
	for _, r := range c.results {
		if r.err != nil || r.firstService != "" {
			continue
		}
		for _, edited := range r.difference.PolicyEdits {
			compared[edited.policy()] = true
		}
		for _, dependency := range r.dependsOnRelease {
			if !dependency.isPeerAuthentication {
				compared[dependency.policy] = true // It has been added already.
			}
		}
	}
	policies, authentications := specsByName{}, specsByName{}
	for side, r := range e.revisions().all() {
		for i := range r.Policies {
			p := &r.Policies[i].Policy
			if e.options.TargetName == "" && e.changedPolicies[nameOf(p)] && !compared[nameOf(p)] {
				policies.add(nameOf(p), side, p.Spec)
			}
		}
		for i := range r.Authentications {
			a := &r.Authentications[i]
			authentications.add(policyName{a.Namespace, a.Name}, side, a.Spec)
		}
	}
	u.addChangedSpecs("AuthorizationPolicy", policies, "it is not enforced for any of the compared targets")
	u.addChangedSpecs("RequestAuthentication", authentications, "diff does not check keys or the locations of tokens")
}

// specsByName holds both versions of some objects, by namespace/name. A missing one is nil.
type specsByName map[string]Pair[proto.Message]

func (all specsByName) add(name policyName, side side, spec proto.Message) {
	specs := all[name.String()]
	specs.set(side, spec)
	all[name.String()] = specs
}

func (u *Uncompared) addChangedSpecs(kind string, all specsByName, cause string) {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		specs := all[name]
		changeType := Changed
		switch {
		case specs.Before == nil:
			changeType = Added
		case specs.After == nil:
			changeType = Removed
		case proto.Equal(specs.Before, specs.After):
			continue
		}
		u.add(kind+" "+name, fmt.Sprintf("%s %s was %s, but was not compared: %s", kind, name, changeType, cause),
			changeType+manifest.DigestOf(specs.Before)+manifest.DigestOf(specs.After))
	}
}
