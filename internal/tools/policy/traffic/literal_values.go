package traffic

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// A few values of a path segment can be the names of resources or of operations, and a log
// cannot tell which. They stay literal. This file finds those that the user should review.

// minLiteralValues is the number of literal values in one rule that calls for a review.
const minLiteralValues = 3

// maxNamedWildcards limits the list in a [PolicyGenerator.LiteralValuesWarning].
const maxNamedWildcards = 10

// LiteralValuesWarning returns a sentence about the path segments of which a rule in
// policies spells several values, although the whole log has many. It names the wildcards
// that could replace them. It returns "" if there is no such segment.
func (pg *PolicyGenerator) LiteralValuesWarning(policies []GeneratedPolicy) string {
	spelled := map[segmentPlace]string{}
	for _, p := range policies {
		if p.KeptRules != nil {
			continue // Its generated rules are not written.
		}
		for i := range p.Rules {
			maps.Copy(spelled, pg.spelledSegments(policyTarget{p.Service, p.UsesWorkloadSelector}, &p.Rules[i]))
		}
	}
	if len(spelled) == 0 {
		return ""
	}

	names := map[string]bool{}
	for at := range pg.segmentsWithManyValues() {
		if template, ok := spelled[at]; ok {
			names[fmt.Sprintf("%q for %q", template, newGeneratedPolicy(at.destination).ProtectedResourceName)] = true
		}
	}
	if len(names) == 0 {
		return ""
	}
	sorted := slices.Sorted(maps.Keys(names))
	list := strings.Join(sorted[:min(len(sorted), maxNamedWildcards)], ", ")
	if more := len(sorted) - maxNamedWildcards; more > 0 {
		list += fmt.Sprintf(" and %d more", more)
	}
	return "some clients may request only the names that they used, although the log has many; " +
		"if those name resources and not operations, replace them with a wildcard: " + list + "."
}

// spelledSegments returns the segments of which rule spells at least minLiteralValues
// values, each with the path that has a wildcard there. Their places are for any sender.
func (pg *PolicyGenerator) spelledSegments(to policyTarget, rule *GeneratedRule) map[segmentPlace]string {
	methodsByPath := map[string][]string{}
	for _, op := range rule.Operations {
		for _, path := range op.Paths {
			methodsByPath[path] = op.Methods
		}
	}

	counts := map[segmentPlace]int{}
	templates := map[segmentPlace]string{}
	for path, methods := range methodsByPath {
		segments := strings.Split(path, "/")
		for i, at := range pg.variableSegments(requestKey{destination: to, method: methods[0], path: path}, segments) {
			wide := slices.Clone(segments)
			wide[i] = wildcardFor(segments[i])
			template := policyPath(strings.Join(wide, "/"))
			if isSubset(methods, methodsByPath[template]) {
				continue // The rule has that wildcard already.
			}
			at = at.forAnySender()
			counts[at]++
			if counts[at] == minLiteralValues {
				templates[at] = template
			}
		}
	}
	return templates
}

// segmentsWithManyValues returns the places, for any sender, that have enough values for a
// wildcard if all clients and methods are counted together.
func (pg *PolicyGenerator) segmentsWithManyValues() map[segmentPlace]bool {
	values := map[segmentPlace]map[string]bool{}
	many := map[segmentPlace]bool{}
	for k := range pg.requestCounts {
		segments := strings.Split(k.path, "/")
		for i, at := range pg.variableSegments(k, segments) {
			at = at.forAnySender()
			if many[at] {
				continue
			}
			if values[at] == nil {
				values[at] = map[string]bool{}
			}
			values[at][segments[i]] = true
			if len(values[at]) > limitFor(i, maxSegmentValues) {
				many[at] = true
			}
		}
	}
	return many
}

// forAnySender returns at without its client and method.
func (at segmentPlace) forAnySender() segmentPlace {
	return segmentPlace{destination: at.destination, around: at.around}
}
