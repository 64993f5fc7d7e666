package authz

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// This file implements [Request].CheckReadings.
//
// One evaluation tests each clause that restricts access against all readings at
// once. That is enough for almost every request. It can be too strict, though, because
// two clauses may each match another reading. So if a reading took part in a denial,
// the readings are evaluated one by one, which also tells which of them is denied.

// A Reading is the way in which a backend may interpret a request, if that differs
// from what the client sent. At least one field is set.
type Reading struct {
	Path string `json:"path,omitempty"` // without the query
	Host string `json:"host,omitempty"`
}

// A readingScope says which readings an evaluation considers.
type readingScope uint8

const (
	noReadings readingScope = iota
	allReadings
	oneReading // the one in requestEvaluator.reading
)

// A pathReading is one way to interpret a request's path.
type pathReading struct {
	pathnorm.Reading
	comparable string // see pathnorm.Comparable
}

// A requestReading is one way to interpret a request.
type requestReading struct {
	pathReading
	host string
	// ignoresSpelling is true for a backend that ignores escapes and letter case.
	ignoresSpelling bool
}

// loadReadings fills the fields of p for the readings of r. The path must be known.
func (p *normalizedRequestPath) loadReadings(r *Request) {
	if p.spelling != 0 {
		return
	}
	sent := p.path
	if r.IgnorePathParameters {
		sent, _, _ = strings.Cut(p.pathWithQuery, "?")
	}
	p.spelling = pathnorm.SpellingOf(sent)
	hasReadings := p.spelling == pathnorm.Complex || len(r.OtherPaths) > 0
	if !hasReadings || !r.CheckReadings {
		p.comparable = p.path
		return
	}
	p.spelling = pathnorm.Complex
	p.comparable = pathnorm.Comparable(p.path)
	all := pathnorm.Readings(sent)
	for _, other := range r.OtherPaths {
		all = append(all, pathnorm.Reading{Path: other})
		for _, reading := range pathnorm.Readings(other) {
			all = append(all, pathnorm.Reading{Path: reading.Path})
		}
	}
	for _, reading := range all {
		p.readings = append(p.readings, pathReading{reading, pathnorm.Comparable(reading.Path)})
	}
}

func (p *normalizedRequestPath) isKnown() bool { return p.parseState >= pathUnambiguous }

// climbs reports whether a reading of the path leaves a directory. It returns false if
// no clause has looked at the path.
func (e *requestEvaluator) climbs() bool {
	p := &e.normalizedPath
	if !p.isKnown() {
		return false
	}
	p.loadReadings(e.request)
	return slices.ContainsFunc(p.readings, func(r pathReading) bool { return r.Climbs })
}

// matchPathReadings completes the test t of the path in mode m. matchesSent is its
// result for the path as it was sent.
func (e *requestEvaluator) matchPathReadings(t pathTest, m ambiguousInputMode, matchesSent bool) bool {
	p := &e.normalizedPath
	if !p.isKnown() {
		return matchesSent
	}
	if e.scope == oneReading {
		// Access needs only the path as it was sent, unless the reading climbs.
		grantsSent := matchesSent && m == certainMatch && !e.reading.Climbs
		return grantsSent || e.matchOneReading(t, m)
	}
	if matchesSent || m == certainMatch {
		return matchesSent
	}
	p.loadReadings(e.request)
	if p.spelling == pathnorm.Plain && t.isPlain() {
		return false
	}
	matches := func(r pathReading) bool { return t.matchesAnySpelling(r.comparable) }
	if t.matchesAnySpelling(p.comparable) || slices.ContainsFunc(p.readings, matches) {
		e.matchedReading = true
		return true
	}
	return false
}

func (e *requestEvaluator) matchOneReading(t pathTest, m ambiguousInputMode) bool {
	if t.matches(e.reading.Path) {
		return true
	}
	matches := e.reading.ignoresSpelling && t.matchesIgnoringCase(e.reading.comparable)
	if matches && m == possibleMatch && e.respells {
		e.reading.Path = t.respell(e.reading.comparable)
	}
	return matches
}

// matchHostReadings is like matchPathReadings for the clause h on the host. It ignores
// h.Invert.
func (e *requestEvaluator) matchHostReadings(h *Header, m ambiguousInputMode) bool {
	matchesSent := h.matchesValue(e.request.Authority, m)
	if e.scope == oneReading {
		return (matchesSent && m == certainMatch) || h.matchesValue(e.reading.host, m)
	}
	if matchesSent || m == certainMatch {
		return matchesSent
	}
	for host := range pathnorm.HostReadings(e.request.Authority) {
		if h.matchesValue(host, m) {
			e.matchedReading = true
			return true
		}
	}
	return false
}

// restricts reports whether the policy at the given position, or the lack of a match,
// denies a request or logs it.
func (s *PolicySet) restricts(position int) bool {
	d := s.decisionAt(position)
	return !d.Allowed || (d.Action == Log && position < len(s.policies))
}

// matchEachReading evaluates the request of e as it was sent, and then in each of its
// readings. It returns the position of the policy that restricts the first of those, and
// leaves e set to that reading. If none is restricted, it returns the position for the
// request as it was sent. If onlyClimbing is true, the other paths are known to pass.
func (s *PolicySet) matchEachReading(e *requestEvaluator, onlyClimbing bool) int {
	e.scope = noReadings
	asSent := s.search(e)
	if s.restricts(asSent) {
		return asSent
	}
	var hostStorage [4]string
	hosts := append(hostStorage[:0], e.request.Authority)
	if s.restrictsByHost {
		for host := range pathnorm.HostReadings(e.request.Authority) {
			hosts = append(hosts, host)
		}
	}
	p := e.requestPath()
	if p.isKnown() {
		p.loadReadings(e.request)
	}
	var pathStorage [4]pathReading
	paths := append(pathStorage[:0], pathReading{pathnorm.Reading{Path: p.path}, p.comparable})
	paths = append(paths, p.readings...)
	if onlyClimbing {
		paths = slices.DeleteFunc(paths, func(path pathReading) bool { return !path.Climbs })
	}
	paths = appendTrimmed(paths)

	e.scope = oneReading
	for _, ignoresSpelling := range [...]bool{false, true} {
		for _, host := range hosts {
			for _, path := range paths {
				e.reading = requestReading{path, host, ignoresSpelling}
				if position := s.search(e); s.restricts(position) {
					s.respell(e, min(position, asSent))
					return position
				}
			}
		}
	}
	e.scope = noReadings
	return asSent
}

// appendTrimmed appends the forms of paths without a trailing slash, dot or space.
func appendTrimmed(paths []pathReading) []pathReading {
	for _, path := range paths {
		for form := range pathnorm.Trimmed(path.comparable) {
			if form != path.comparable {
				paths = append(paths, pathReading{pathnorm.Reading{Path: escapePath(form), Climbs: path.Climbs}, form})
			}
		}
	}
	return paths
}

// respell gives the reading of e the spelling that the policy at the given position has
// for its path, such as /admin for /ADMIN/.
func (s *PolicySet) respell(e *requestEvaluator, position int) {
	if e.reading.ignoresSpelling && position < len(s.policies) {
		e.respells = true
		e.matchPolicy(&s.policies[position])
		e.respells = false
	}
}

// decision returns the decision of the policy at the given position, with the reading
// for which it was made.
func (e *requestEvaluator) decision(position int) *Decision {
	if e.scope != oneReading {
		return e.policySet.decisionAt(position)
	}
	d := *e.policySet.decisionAt(position)
	d.Reading = &Reading{}
	if e.reading.Path != e.normalizedPath.path {
		d.Reading.Path = e.reading.Path
	}
	if e.reading.host != e.request.Authority {
		d.Reading.Host = e.reading.host
	}
	return &d
}
