package traffic

import (
	"maps"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
)

// The path of a requestKey can have a wildcard in a part of a segment, as in
// /cart;jsessionid={*} or /projects/{*}%2F{*}, which a policy cannot. This file finds
// the rule for such a path, and asks the evaluator whether gowaypoint would admit it.
//
//	Logged path                                 Rule
//	/verify/(redacted)                          /verify/{*}
//	/cart;jsessionid=(redacted)                 /cart;jsessionid=*
//	/projects/team%2Fshop                       that path
//	/reset/token=(redacted)%2F(redacted)/now    none
//	/public/..%2Fadmin                          none, because it would have to allow /admin
//
// If the proxy keeps escaped slashes, many names like the third become
// /projects/{*}, and the fourth path gets the rule /reset/{*}/now.

// wildcardMasked replaces the parts of path that the log has masked with wildcards.
func wildcardMasked(path string) string {
	// A token is no reason to allow every top-level path.
	if strings.HasPrefix(path, "/"+redact.Placeholder) && isSingleSegment(strings.Split(path, "/")) {
		path = "/" + redact.JWTPrefix + path[len("/"):]
	}
	return strings.ReplaceAll(path, redact.Placeholder, segmentWildcard)
}

// wildcardFor returns the wildcard that replaces segment. It keeps the segment's
// separators, so that one odd request widens no rule for the ordinary ones.
func wildcardFor(segment string) string {
	if !redact.HasSeparator(segment) {
		return segmentWildcard
	}
	return redact.ReplaceText(segment, segmentWildcard)
}

// policyPath returns the narrowest value of a rule's paths that matches path as it was sent.
func policyPath(path string) string {
	literal, _, hasWildcard := strings.Cut(path, segmentWildcard)
	if !hasWildcard {
		return path
	}
	// Unlike a template, a prefix can name the start of the last segment.
	isInLastSegment := !strings.Contains(strings.TrimSuffix(path[len(literal):], "/"), "/")
	if isInLastSegment && !strings.HasSuffix(literal, "/") {
		return literal + "*"
	}
	segments := strings.Split(path, "/")
	for i, s := range segments {
		if strings.Contains(s, segmentWildcard) {
			segments[i] = segmentWildcard
		}
	}
	return strings.Join(segments, "/")
}

// An ambiguousPath is a path that a backend may read in other ways.
type ambiguousPath struct {
	path         string
	keepsSlashes bool // see [authz.Request].KeepEscapedSlashes
}

// rulePaths returns the paths that a rule needs to allow the path of k, starting with its
// policyPath. It returns nil if no rule should allow it.
func (pg *PolicyGenerator) rulePaths(k requestKey) []string {
	return pg.pathsFor(ambiguousPath{k.path, pg.keepsSlashes(k)})
}

func (pg *PolicyGenerator) pathsFor(path ambiguousPath) []string {
	if paths, ok := pg.ambiguousPaths[path]; ok {
		return paths
	}
	readings, ok := pathnorm.Readings(path.path)
	if ok && len(readings) == 0 {
		return []string{policyPath(path.path)}
	}
	paths := pathsForReadings(path, readings)
	if pg.ambiguousPaths == nil {
		pg.ambiguousPaths = map[ambiguousPath][]string{}
	}
	if len(pg.ambiguousPaths) < maxRequestKeys {
		pg.ambiguousPaths[path] = paths
	}
	return paths
}

// pathsForReadings is like rulePaths for a path that a backend may read in other ways.
func pathsForReadings(path ambiguousPath, readings []pathnorm.Reading) []string {
	admit := func(paths []string) bool {
		chain, err := compileOperations([]PolicyRuleOperation{{Paths: paths}})
		return err == nil && admitsRequest(chain, "GET", path)
	}
	paths := []string{policyPath(path.path)}
	if admit(paths) {
		return paths
	}
	for _, r := range readings {
		// The path that a hidden ".." or a decoded slash leads to is another operation.
		if r.DropsParameters && !r.DecodesSlashes && !r.Climbs {
			paths = appendOnce(paths, policyPath(r.Path))
		}
	}
	if !admit(paths) {
		return nil
	}
	for i := len(paths) - 1; i > 0; i-- {
		if fewer := slices.Delete(slices.Clone(paths), i, i+1); admit(fewer) {
			paths = fewer
		}
	}
	return paths
}

// withRulePaths returns counts with the paths that rules need. Each request counts for
// only the first of them.
func (pg *PolicyGenerator) withRulePaths(counts map[requestKey]int) map[requestKey]int {
	out := make(map[requestKey]int, len(counts))
	for k, n := range counts {
		for _, path := range pg.rulePaths(k) {
			k.path = path
			out[k] += n
			n = 0
		}
	}
	return out
}

// compileOperations compiles an ALLOW rule with the methods and paths of operations.
func compileOperations(operations []PolicyRuleOperation) (authz.Chain, error) {
	rule := &securityv1beta1.Rule{}
	for _, op := range operations {
		if len(op.Paths) > 0 {
			rule.To = append(rule.To, &securityv1beta1.Rule_To{
				Operation: &securityv1beta1.Operation{Methods: op.Methods, Paths: op.Paths, NotPaths: op.NotPaths},
			})
		}
	}
	return proxypath.CompileAlone(&securityv1beta1.AuthorizationPolicy{Rules: []*securityv1beta1.Rule{rule}})
}

// admitsRequest reports whether gowaypoint allows a request under chain. path is that
// of a requestKey.
func admitsRequest(chain authz.Chain, method string, path ambiguousPath) bool {
	return chain.Decide(&authz.Request{
		HTTP:               true,
		Method:             method,
		Path:               strings.ReplaceAll(path.path, segmentWildcard, "any0value"),
		CheckReadings:      true,
		KeepEscapedSlashes: path.keepsSlashes,
	}).Allowed
}

// findDeniedRequests records in pg.leftOut the requests that the rules of policies were
// written for, but deny. For example, notPaths also excludes other spellings of its paths.
func (pg *PolicyGenerator) findDeniedRequests(policies []GeneratedPolicy) error {
	type clientOf struct {
		destination policyTarget
		client      string
	}
	rules := map[clientOf]*GeneratedRule{}
	for _, p := range policies {
		for i := range p.Rules {
			rule := &p.Rules[i]
			if p.KeptRules != nil || !slices.ContainsFunc(rule.Operations, mayDenyOwnRequests) {
				continue
			}
			to := policyTarget{p.Service, p.UsesWorkloadSelector}
			for _, client := range rule.Principals {
				rules[clientOf{to, client}] = rule
			}
			if len(rule.Principals) == 0 {
				rules[clientOf{to, ""}] = rule
			}
		}
	}
	keys := slices.DeleteFunc(slices.Collect(maps.Keys(pg.requestCounts)), func(k requestKey) bool {
		return k.method == "" || rules[clientOf{k.destination, k.client}] == nil
	})
	slices.SortFunc(keys, compareRequestKeys)
	chains := map[*GeneratedRule]authz.Chain{}
	for _, k := range keys {
		rule := rules[clientOf{k.destination, k.client}]
		if chains[rule] == nil {
			chain, err := compileOperations(rule.Operations)
			if err != nil {
				return err
			}
			chains[rule] = chain
		}
		if !admitsRequest(chains[rule], k.method, ambiguousPath{k.path, pg.keepsSlashes(k)}) {
			request := ObservedRequest{Client: k.client, Method: k.method, Path: k.path}
			pg.describeLeftOut(k.destination, request, reasonAmbiguousPath)
		}
	}
	return nil
}

// mayDenyOwnRequests reports whether op has more than the literal paths of its requests.
func mayDenyOwnRequests(op PolicyRuleOperation) bool {
	return slices.ContainsFunc(op.Paths, func(path string) bool { return strings.Contains(path, "*") })
}

const reasonAmbiguousPath = "a backend may read the path as another one, which the policy does not allow"
