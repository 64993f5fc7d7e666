package traffic

import (
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
)

// gowaypoint logs a placeholder instead of a credential in a path. Most rules match such
// a path or not whatever the credential was. This file finds the values of paths that
// do depend on it, and checks that a decision holds in their worst case.

// maxMaskedReplayers limits the cache of a maskedPathChecker.
const maxMaskedReplayers = 64

// A maskedPathChecker holds what a [Replayer] needs for entries with a masked path.
type maskedPathChecker struct {
	patterns        []pathPattern // of all policies
	testsPathHeader bool
	replayers       map[maskedCase]*Replayer
}

// A maskedCase is an assumption about the conditions that depend on masked text.
type maskedCase struct {
	// doubtful holds the quoted values of paths that depend on it.
	doubtful string
	// favorsAllowing is true if they match wherever that helps the request.
	favorsAllowing bool
}

// decideThrough is like [Replayer.Decide], but waypoint replaces r.TargetOptions.Waypoint.
func (r *Replayer) decideThrough(waypoint string, e *LogEntry) (ReplayResult, error) {
	if !strings.Contains(e.Path, redact.Placeholder) {
		return r.decideAsLogged(waypoint, e)
	}
	// The evaluation completes e, so it cannot get a copy.
	defer func(logged string) { e.Path = logged }(e.Path)
	e.Path = withJWTPrefix(e.Path)
	result, err := r.decideAsLogged(waypoint, e)
	if err != nil {
		return result, err
	}
	if r.masked == nil {
		var specs []*securityv1beta1.AuthorizationPolicy
		for i := range r.Manifests.Policies {
			specs = append(specs, r.Manifests.Policies[i].Spec)
		}
		r.masked = newMaskedPathChecker(specs...)
	}
	doubtful := r.masked.doubtfulPatterns(e.Path)
	if len(doubtful) == 0 && !r.masked.testsPathHeader {
		return result, nil
	}
	best, err := r.assuming(doubtful, true).decideAsLogged(waypoint, e)
	if err != nil {
		return result, err
	}
	worst, err := r.assuming(doubtful, false).decideAsLogged(waypoint, e)
	if err != nil || result.Decision == Unknown || !best.differsFrom(&worst) {
		return result, err
	}
	return ReplayResult{
		Decision:        Unknown,
		Explain:         constantStringFunc("part of the path that the log has masked"),
		bestCase:        result.bestCase,
		withoutWaypoint: result.withoutWaypoint,
	}, nil
}

// withJWTPrefix restores the start of the first masked part of path, if that was a JWT.
// Nothing else is masked without a name or an encoded query before it.
func withJWTPrefix(path string) string {
	before, _, _ := strings.Cut(path, redact.Placeholder)
	if strings.ContainsAny(before, "=%?") {
		return path
	}
	return before + redact.JWTPrefix + path[len(before):]
}

func newMaskedPathChecker(specs ...*securityv1beta1.AuthorizationPolicy) *maskedPathChecker {
	c := &maskedPathChecker{replayers: map[maskedCase]*Replayer{}}
	seen := map[string]bool{}
	for _, spec := range specs {
		for _, list := range pathListsOf(spec) {
			c.testsPathHeader = c.testsPathHeader || list.isHeader
			for _, value := range list.values {
				if !seen[value] && !list.isHeader {
					seen[value] = true
					c.patterns = append(c.patterns, parsePathPattern(value))
				}
			}
		}
	}
	return c
}

// A pathList is one list of paths in a rule.
type pathList struct {
	values    []string
	isNegated bool
	isHeader  bool // it tests request.headers[:path], which includes the query
}

func pathListsOf(spec *securityv1beta1.AuthorizationPolicy) (all []pathList) {
	for _, rule := range spec.GetRules() {
		for _, to := range rule.GetTo() {
			all = append(all,
				pathList{values: to.GetOperation().GetPaths()},
				pathList{values: to.GetOperation().GetNotPaths(), isNegated: true})
		}
		for _, c := range rule.GetWhen() {
			if attributeForConditionKey(c.GetKey()) == Path {
				all = append(all,
					pathList{values: c.GetValues(), isHeader: true},
					pathList{values: c.GetNotValues(), isNegated: true, isHeader: true})
			}
		}
	}
	return all
}

// assuming returns a Replayer like r, in whose policies the doubtful values of paths, and
// all conditions on the header :path, have the result that favors one decision.
func (r *Replayer) assuming(doubtful []string, favorsAllowing bool) *Replayer {
	key := maskedCase{favorsAllowing: favorsAllowing}
	for _, value := range doubtful {
		key.doubtful += strconv.Quote(value)
	}
	cache := r.masked.replayers
	if known := cache[key]; known != nil {
		return known
	}
	policies := slices.Clone(r.Manifests.Policies)
	for i := range policies {
		spec := proto.CloneOf(policies[i].Spec)
		spec.Selector = policies[i].Spec.GetSelector() // as in dropUnlogged
		ruleMatches := matchFavorsAllowingRequest(spec.GetAction()) == favorsAllowing
		for _, list := range pathListsOf(spec) {
			replacement := "/nobody.invalid"
			if ruleMatches != list.isNegated {
				replacement = "*"
			}
			for k, value := range list.values {
				if value != "*" && (list.isHeader || slices.Contains(doubtful, value)) {
					list.values[k] = replacement
				}
			}
		}
		policies[i].Spec = spec
	}
	if len(cache) == maxMaskedReplayers {
		clear(cache)
	}
	cache[key] = r.WithManifests(r.Manifests.WithPolicies(policies))
	return cache[key]
}

// doubtfulPatterns returns the values of paths that may match target or not, depending
// on its masked parts.
func (c *maskedPathChecker) doubtfulPatterns(target string) (doubtful []string) {
	path, _ := normalizePath(target)
	if !strings.Contains(path, redact.Placeholder) {
		return nil
	}
	readings, _ := pathnorm.Readings(path) // beyond the limits, no single value decides
	forms := [][]string{comparableSegments(path)}
	for _, reading := range readings {
		forms = append(forms, comparableSegments(reading.Path))
	}
	for _, p := range c.patterns {
		// The evaluator would compare such a value with the placeholder itself.
		if strings.Contains(p.value, redact.Placeholder) || slices.ContainsFunc(forms, p.dependsOnMaskedText) {
			doubtful = append(doubtful, p.value)
		}
	}
	return doubtful
}

// comparableSegments splits path in the form in which its spellings are equal.
func comparableSegments(path string) []string {
	return strings.Split(strings.ToLower(pathnorm.Comparable(path)), "/")
}

// A pathPattern is a value of a rule's paths, as the segments that must start and end a path.
type pathPattern struct {
	value      string
	head, tail []string
	// isPrefix and isSuffix are true if the last segment of head, or the first of tail, is
	// only a part of the path's. isClosed is true if head is the whole path.
	isPrefix, isSuffix, isClosed bool
}

func parsePathPattern(value string) pathPattern {
	p := pathPattern{value: value}
	head, tail, hasGap := strings.Cut(value, "/{**}")
	switch {
	case hasGap:
		p.head = comparableSegments(head)
		p.tail = comparableSegments(tail)[1:]
	case strings.HasPrefix(value, "*"):
		p.isSuffix = true
		p.tail = comparableSegments(value[len("*"):])
	case strings.HasSuffix(value, "*"):
		p.isPrefix = true
		p.head = comparableSegments(strings.TrimSuffix(value, "*"))
	default:
		p.isClosed = true
		p.head = comparableSegments(value)
	}
	return p
}

// dependsOnMaskedText reports whether p may match a path with the given segments only for
// some values of its masked parts.
func (p pathPattern) dependsOnMaskedText(segments []string) bool {
	// A rule that denies ignores a trailing slash, in the path and in its own value.
	withoutSlash := slices.Clone(segments)
	if segments[len(segments)-1] == "" {
		withoutSlash = withoutSlash[:len(segments)-1]
	}
	return p.mayMatch(withoutSlash) || p.mayMatch(append(withoutSlash, ""))
}

// mayMatch reports whether p compares text with a masked segment, and nothing else
// excludes a match.
func (p pathPattern) mayMatch(segments []string) bool {
	tailStart := len(segments) - len(p.tail)
	if tailStart < len(p.head) || (p.isClosed && len(segments) != len(p.head)) {
		return false
	}
	comparesMaskedText := false
	for i, segment := range segments {
		var result segmentMatch
		switch {
		case i < len(p.head):
			result = matchSegment(p.head[i], segment, false, p.isPrefix && i == len(p.head)-1)
		case i >= tailStart:
			result = matchSegment(p.tail[i-tailStart], segment, p.isSuffix && i == tailStart, false)
		}
		if result == segmentDiffers {
			return false
		}
		comparesMaskedText = comparesMaskedText || result == segmentMayMatch
	}
	return comparesMaskedText
}

// A segmentMatch is the result of comparing one segment of a pattern with one of a path.
type segmentMatch int

const (
	segmentMatches segmentMatch = iota
	segmentDiffers
	segmentMayMatch // the masked text decides
)

// matchSegment compares want with segment. If isSuffix or isPrefix is true, want is only
// that end of it. A difference in trailing dots or spaces counts as none.
func matchSegment(want, segment string, isSuffix, isPrefix bool) segmentMatch {
	const ignored = ". "
	start, end := segment, segment
	first := strings.Index(segment, redact.Placeholder)
	if first >= 0 {
		start = segment[:first]
		end = segment[strings.LastIndex(segment, redact.Placeholder)+len(redact.Placeholder):]
	}
	trimmedWant, trimmedEnd := strings.TrimRight(want, ignored), strings.TrimRight(end, ignored)
	switch {
	case want == segmentWildcard,
		isPrefix && strings.HasPrefix(start, want),
		isSuffix && strings.HasSuffix(trimmedEnd, trimmedWant) && (trimmedWant != "" || want == ""),
		first < 0 && trimmedEnd == trimmedWant:
		return segmentMatches
	case first < 0,
		!isSuffix && !strings.HasPrefix(want, start),
		!isPrefix && !strings.HasSuffix(trimmedWant, trimmedEnd):
		return segmentDiffers
	}
	return segmentMayMatch
}
