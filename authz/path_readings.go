package authz

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/internal/shared/readingcache"
)

// This file lists the readings of a path, which reading_evaluation.go evaluates.

// A PrefixRewrite describes how a route changes the start of a path after the
// policies have decided. The zero value changes nothing.
type PrefixRewrite struct {
	Prefix      string // the start of [Request].Path that the route removes
	Replacement string // what the backend gets in its place
	// Climbs is for a route that does more than replace a prefix, and sets neither of the
	// other fields. It means that a backend may find a ".." in the rewritten path, so that
	// the path that it serves is unknown.
	Climbs bool
}

// longPathBytes is the length from which the forms of a path take longer to compute than
// a cache for them takes to allocate.
const longPathBytes = 256

// withReadingCache returns r, or a copy with a cache if it lacks one and has a long path.
func (r *Request) withReadingCache() *Request {
	if r.ReadingCache != nil || len(r.Path) < longPathBytes || strings.Contains(r.Path[:longPathBytes], "?") {
		return r
	}
	cached := *r
	cached.ReadingCache = &readingcache.Cache{}
	return &cached
}

// A readingSource holds the attributes from which the readings of a path are built.
type readingSource struct {
	path    string // as policies see it
	sent    string // with its parameters, even if policies do not see them
	rewrite PrefixRewrite
	// isOverBudget is true if other paths of the same request leave no room for readings.
	isOverBudget bool
}

// A pathReading is one way to interpret a request's path.
type pathReading struct {
	pathnorm.Reading
	comparable string // see pathnorm.Comparable
	// untrimmed is the reading from which Path was trimmed, or "".
	untrimmed string
	cause     ReadingCause
	// splitsSegment is true if Path has the slash that a rewrite puts into a segment.
	splitsSegment bool
	// isUnknown is true for a reading without a Path, which stands for any path in
	// pathReadings.outline.
	isUnknown bool
}

// mustBeAllowed reports whether it is not enough that no rule denies r. Few backends
// serve the other readings, and ordinary requests have them. keepsSlashes is
// [Request].KeepEscapedSlashes.
func (r pathReading) mustBeAllowed(keepsSlashes bool) bool {
	switch {
	case r.Climbs, r.isUnknown:
		return true
	case r.DecodesSlashes:
		// If r also drops parameters or splits a segment, another reading does only that.
		return !keepsSlashes
	}
	return r.DropsParameters || r.splitsSegment
}

// pathReadings holds the readings of a path, other than the path itself. Each form is
// computed once, for all clauses, policy sets and addresses.
type pathReadings struct {
	comparable string // of the path itself
	// list has a single element if one of the readings is unknown.
	list    []pathReading
	outline pathOutline // of that element

	// forms holds the trimmed forms of the path and of list, in lowercase. It is nil
	// until allForms is called.
	forms []string
	// each holds the path, list and their trimmed forms. It is nil until eachReading is
	// called.
	each []pathReading
	// indexValues holds the values by which an index has looked up each of those.
	indexValues [][]string
}

func (rs *pathReadings) isUnknown() bool { return len(rs.list) == 1 && rs.list[0].isUnknown }

// allForms returns rs.forms.
func (rs *pathReadings) allForms() []string {
	if rs.forms != nil {
		return rs.forms
	}
	add := func(comparable string) {
		for form := range pathnorm.Trimmed(lowerASCII(comparable)) {
			if !slices.Contains(rs.forms, form) {
				rs.forms = append(rs.forms, form)
			}
		}
	}
	add(rs.comparable)
	for i := range rs.list {
		add(rs.list[i].comparable)
	}
	return rs.forms
}

// eachReading returns the path of p, its readings and their trimmed forms. If p has no
// readings, it appends to the empty slice storage.
func (p *normalizedRequestPath) eachReading(storage []pathReading) []pathReading {
	sent := pathReading{Reading: pathnorm.Reading{Path: p.path}, comparable: p.comparable}
	rs := p.readings
	switch {
	case rs == nil:
		return appendTrimmed(append(storage, sent))
	case rs.isUnknown():
		return rs.list
	case rs.each == nil:
		rs.each = appendTrimmed(append([]pathReading{sent}, rs.list...))
	}
	return rs.each
}

// loadReadings fills the fields of p for the readings of the request of e. The path
// must be known.
func (p *normalizedRequestPath) loadReadings(e *requestEvaluator) {
	if p.spelling != 0 {
		return
	}
	r := e.request
	source := readingSource{path: p.path, sent: p.path, rewrite: r.Rewrite}
	if r.IgnorePathParameters {
		source.sent, _, _ = strings.Cut(p.pathWithQuery, "?")
	}
	p.spelling = pathnorm.SpellingOf(source.sent)
	p.comparable = p.path
	isSlowToRespell := p.spelling != pathnorm.Plain && len(p.path) >= longPathBytes
	mayHaveReadings := p.spelling == pathnorm.Complex || source.splitsSegment() || r.Rewrite.Climbs
	if (!mayHaveReadings && !isSlowToRespell) || !e.checksReadings() {
		return
	}
	p.spelling = pathnorm.Complex
	if cache := r.ReadingCache; cache != nil {
		source.isOverBudget = mayHaveReadings && cache.IsOverBudget
		p.readings = source.buildOnce(cache)
	} else {
		p.readings = source.build()
	}
	if p.readings != nil {
		p.comparable = p.readings.comparable
	}
}

// buildOnce is like build, but keeps the result in cache.
func (s readingSource) buildOnce(cache *readingcache.Cache) *pathReadings {
	key := readingcache.Key{
		Path:        s.path,
		Sent:        s.sent,
		Prefix:      s.rewrite.Prefix,
		Replacement: s.rewrite.Replacement,
		Climbs:      s.rewrite.Climbs,
	}
	if cache.Readings == nil || cache.Key != key {
		cache.Key = key
		cache.Readings = s.build()
	}
	return cache.Readings.(*pathReadings)
}

// build returns the readings of s. It returns nil if there are
// none, and if a clause can cheaply test the path in any spelling by itself.
func (s readingSource) build() *pathReadings {
	list, ok := s.listReadings()
	if !ok {
		unknown := &pathReadings{comparable: s.path, list: list}
		if list[0].cause == CausePathLimit {
			unknown.outline = s.outline()
		}
		return unknown
	}
	comparable := pathnorm.Comparable(s.path)
	isSlowToTrim := len(s.path)-len(strings.TrimRight(s.path, "/. ")) > 2
	if len(list) == 0 && comparable == s.path && !isSlowToTrim && len(s.path) < longPathBytes {
		return nil
	}
	for i := range list {
		list[i].comparable = pathnorm.Comparable(list[i].Path)
	}
	return &pathReadings{comparable: comparable, list: list}
}

// listReadings is like appendReadings for all readings of s. The limit depends only on the
// request, so that no policy set, such as a dry run, can change the decision of another.
func (s readingSource) listReadings() (list []pathReading, ok bool) {
	if s.isOverBudget {
		return unknownReading(CausePathLimit), false
	}
	list, ok = appendReadings(nil, s.sent)
	if !ok || s.rewrite == (PrefixRewrite{}) {
		return list, ok
	}

	list, ok = s.appendRewritten(list)
	totalLength := 0
	for i := range list {
		totalLength += len(list[i].Path)
	}
	if totalLength > pathnorm.MaxAmbiguousBytes {
		return unknownReading(CausePathLimit), false
	}
	return list, ok
}

func unknownReading(cause ReadingCause) []pathReading {
	return []pathReading{{isUnknown: true, cause: cause}}
}

// appendReadings appends the readings of path to list. If they are unknown, it
// returns only a reading that says so, and false.
func appendReadings(list []pathReading, path string) (_ []pathReading, ok bool) {
	readings, ok := pathnorm.Readings(path)
	if !ok {
		return unknownReading(CausePathLimit), false
	}
	for _, r := range readings {
		list = append(list, pathReading{Reading: r})
	}
	return list, true
}

// splitsSegment reports whether the rewritten prefix ends inside the name of a segment,
// as /app does in /appadmin.
func (s readingSource) splitsSegment() bool {
	prefix := s.rewrite.Prefix
	if prefix == "" || strings.HasSuffix(prefix, "/") {
		return false
	}
	rest, ok := strings.CutPrefix(s.sent, prefix)
	return ok && rest != "" && rest[0] != '/' && rest[0] != ';'
}

// appendRewritten is like appendReadings for the readings that the rewrite adds.
//
// Policies are written for the paths that clients send. Each path that the backend may
// serve therefore becomes the path by which a client would ordinarily ask for it: with
// a rewrite of /app to /, /appadmin becomes /app/admin. There is no such path if a ".."
// leaves the replacement.
func (s readingSource) appendRewritten(list []pathReading) (_ []pathReading, ok bool) {
	if s.rewrite.Climbs {
		return unknownReading(CauseRewrite), false
	}
	splits := s.splitsSegment()
	rest, ok := strings.CutPrefix(s.sent, s.rewrite.Prefix)
	if !ok || (!splits && len(list) == 0) {
		return list, true
	}
	rewritten := s.rewrite.Replacement + rest
	if !splits && !pathnorm.MayClimb(rewritten) {
		return list, true // list has the equivalent of each reading
	}
	served, ok := appendReadings([]pathReading{{Reading: pathnorm.Reading{Path: rewritten}}}, rewritten)
	if !ok {
		return served, false
	}
	oldDirectory := strings.TrimSuffix(s.rewrite.Prefix, "/") + "/"
	newDirectory := strings.TrimSuffix(s.rewrite.Replacement, "/") + "/"
	for _, r := range served {
		if !splits && !r.Climbs {
			continue // list has its equivalent
		}
		if below, ok := strings.CutPrefix(r.Path, newDirectory); ok {
			ordinary := pathReading{Reading: r.Reading, cause: CauseRewrite}
			ordinary.splitsSegment = splits && (r.Path == rewritten || r.mustBeAllowed(false))
			ordinary.Path = oldDirectory + below
			if !slices.ContainsFunc(list, func(known pathReading) bool { return known.Reading == ordinary.Reading }) {
				list = append(list, ordinary)
			}
		} else if r.Climbs && !strings.HasPrefix(r.Path, s.rewrite.Replacement) {
			return unknownReading(CauseRewrite), false
		}
		if splits {
			list = append(list, pathReading{Reading: pathnorm.Reading{Path: r.Path}, cause: CauseRewrite})
		}
	}
	return list, true
}

// appendTrimmed appends the forms of paths without a trailing slash, dot or space.
func appendTrimmed(paths []pathReading) []pathReading {
	for _, path := range paths {
		for form := range pathnorm.Trimmed(path.comparable) {
			if form == path.comparable {
				continue
			}
			trimmed := path
			trimmed.Path = escapePath(form)
			trimmed.comparable = form
			if !path.Climbs {
				trimmed.untrimmed = path.Path
			}
			paths = append(paths, trimmed)
		}
	}
	return paths
}
