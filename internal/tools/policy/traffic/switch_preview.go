package traffic

import (
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// This file predicts a switch from Envoy to gowaypoint. If a log lacks the clients, both
// proxies may allow a request in its best case and deny it in its worst, although gowaypoint
// denies it for further clients. There is then a rule that the two match differently.

// previewSwitch sets the field OnGowaypoint of out, which is the result for q. best is its
// best case.
func (e *incompleteLogEvaluator) previewSwitch(
	out *ReplayResult, best *proxypath.Resolution, options proxypath.Options, q query.Query,
) error {
	// gowaypoint, too, denies what Envoy denies, unless Envoy tests the wrong address.
	staysDenied := out.Decision == Denied && !best.Result.TestsInternalAddress()
	if staysDenied || !best.Result.PassesEnvoy() {
		return nil
	}
	isUndecided := out.Decision == Unknown
	if isUndecided && !e.isStricterOnGowaypoint(best) {
		return nil
	}

	q.Prediction = query.GowaypointEverywhere
	onGowaypoint, _, _, err := e.decideRequest(options, q)
	switch {
	case err != nil:
		return err
	case onGowaypoint.differsFrom(out):
		out.OnGowaypoint = new(newChange(*out, onGowaypoint))
	case isUndecided:
		out.OnGowaypoint = &Change{Before: *out, After: onGowaypoint, Cause: "gowaypoint matches a rule more strictly"}
	}
	return nil
}

// isStricterOnGowaypoint reports whether a waypoint on the paths of r runs Envoy, and has
// a rule that would turn against the request on gowaypoint.
func (e *incompleteLogEvaluator) isStricterOnGowaypoint(r *proxypath.Resolution) bool {
	for _, results := range r.Result.Results {
		for i := range results {
			at := &results[i]
			runsEnvoy := at.Runtime() != nil && !at.MayRunGowaypoint()
			if !runsEnvoy || at.Request == nil || !at.Request.HTTP {
				continue
			}

			q := r.Query
			q.Prediction = query.GowaypointEverywhere
			q = at.ToRequestAsReceived(q)
			onGowaypoint, err := q.ToAuthzRequest(e.strict.Normalization)
			if err == nil && e.rulesToPreview(at.Proxy).TurnsAgainst(at.Request, onGowaypoint) {
				return true
			}
		}
	}
	return false
}

// rulesToPreview returns the rules of p, without their conditions on the attributes that the
// log lacks.
func (e *incompleteLogEvaluator) rulesToPreview(p *proxypath.Proxy) *proxypath.RuleSearch {
	if known := e.previewed[p]; known != nil {
		return known
	}
	assumeMatch := func(policyAction) bool { return true }
	policies, _ := dropUnlogged(p.EnforcedPolicies(e.strict.Manifests), knownAttributes(p, e.logged), assumeMatch)
	if e.previewed == nil || len(e.previewed) >= maxCachedProxies {
		e.previewed = map[*proxypath.Proxy]*proxypath.RuleSearch{}
	}
	e.previewed[p] = proxypath.NewRuleSearch(p, policies)
	return e.previewed[p]
}
