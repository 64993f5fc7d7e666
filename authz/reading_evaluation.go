package authz

import (
	"cmp"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/internal/facts"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// This file implements [Request].CheckReadings and [Request].CheckCallerAddress.
//
// One evaluation tests each clause that restricts access against all readings at
// once, and each clause that grants access against the request as it was sent. That is
// enough for almost every request. It can be too strict, though, because two clauses may
// each match another reading. So if a reading took part in a denial, the readings are
// evaluated one by one, which also tells which of them is denied. The same goes for the
// readings that must be allowed too.

// A readingScope says which readings an evaluation considers.
type readingScope uint8

const (
	noReadings readingScope = iota
	allReadings
	oneReading // the one in requestEvaluator.reading
)

// A requestReading is one way to interpret a request.
type requestReading struct {
	pathReading
	position int // of pathReading in the result of eachReading
	host     string
	// ignoresSpelling is true for a backend that ignores escapes and letter case. It
	// applies to the clauses that grant access only if grantsAnySpelling is true too.
	ignoresSpelling, grantsAnySpelling bool
}

func (p *normalizedRequestPath) isKnown() bool { return p.parseState >= pathUnambiguous }

// checksReadings reports whether the request asks for its readings, or has passed no proxy
// that would check them.
func (e *requestEvaluator) checksReadings() bool {
	return e.request.CheckReadings || e.policySet.config().Mesh != nil
}

// matchReadings is like search, but also considers the readings that the request of e
// asks for. It leaves e set to the reading that decides.
func (s *PolicySet) matchReadings(e *requestEvaluator) int {
	if !e.checksReadings() {
		return s.search(e)
	}
	e.scope = allReadings
	e.matchedReading = false
	at := s.search(e)
	isRestricted := s.restricts(at)
	if (isRestricted && e.matchedReading) || (!isRestricted && e.needsOtherGrant()) {
		return s.matchEachReading(e, !isRestricted)
	}
	return at
}

// matchCallerAddress evaluates the request of e again with the caller's own address as
// its remote address. forwarded is the position for the address in the header, which it
// returns unless the caller's own is restricted.
func (s *PolicySet) matchCallerAddress(e *requestEvaluator, forwarded int) int {
	if s.facts&facts.RemoteIP == 0 || s.restricts(forwarded) {
		return forwarded
	}
	scope := e.scope
	e.usesCallerAddress = true
	if own := s.matchReadings(e); s.restricts(own) {
		return own
	}
	e.usesCallerAddress = false
	e.scope = scope
	return forwarded
}

// needsOtherGrant reports whether a reading of the path must be allowed too. It returns
// false if no clause has looked at the path.
func (e *requestEvaluator) needsOtherGrant() bool {
	p := &e.normalizedPath
	if !e.policySet.grantsByPath || !p.isKnown() {
		return false
	}
	p.loadReadings(e)
	return p.readings != nil && slices.ContainsFunc(p.readings.list, e.mustAllow)
}

// mustAllow reports whether the reading r needs a grant of its own.
func (e *requestEvaluator) mustAllow(r pathReading) bool {
	return r.mustBeAllowed(e.request.KeepEscapedSlashes)
}

// matchPathReadings completes the test t of the path in mode m. matchesSent is its
// result for the path as it was sent.
func (e *requestEvaluator) matchPathReadings(t pathTest, m ambiguousInputMode, matchesSent bool) bool {
	p := &e.normalizedPath
	switch {
	case !p.isKnown():
		return matchesSent
	case e.scope == oneReading && m == certainMatch:
		return e.grantsReading(t, matchesSent)
	case e.scope == oneReading:
		return e.restrictsReading(t)
	case matchesSent, m == certainMatch:
		return matchesSent
	}
	p.loadReadings(e)
	if p.spelling == pathnorm.Plain && t.isPlain() {
		return false
	}
	if p.readings == nil && t.isExpression() && p.spelling != pathnorm.Plain {
		p.readings = &pathReadings{comparable: p.comparable} // converts it to lowercase only once
	}
	var matches bool
	switch {
	case p.readings == nil:
		matches = t.matchesAnySpelling(p.comparable)
	case p.readings.isUnknown():
		matches = t.mayMatchAnyOf(&p.readings.outline)
	default:
		matches = slices.ContainsFunc(p.readings.allForms(), t.matchesIgnoringCase)
	}
	e.matchedReading = e.matchedReading || matches
	return matches
}

// grantsReading reports whether the test t, which grants access, accepts e.reading.
func (e *requestEvaluator) grantsReading(t pathTest, matchesSent bool) bool {
	r := &e.reading
	switch {
	case r.isUnknown:
		return matchesSent && t.matchesAllOf(&e.normalizedPath.readings.outline)
	case matchesSent && !e.mustAllow(r.pathReading):
		return true
	case t.matches(r.Path), r.untrimmed != "" && t.matches(r.untrimmed):
		return true
	case matchesSent && e.spellsDifference(t):
		return true
	}
	return r.grantsAnySpelling && t.matchesIgnoringCase(r.comparable)
}

// spellsDifference reports whether the text in which e.reading differs from the path as
// it was sent is part of t, which matches that path. Otherwise, a wildcard matched it.
func (e *requestEvaluator) spellsDifference(t pathTest) bool {
	r := &e.reading
	switch {
	case r.Climbs:
		return false
	case r.splitsSegment:
		return t.spellsByteAt(len(e.request.Rewrite.Prefix))
	}
	sent, reading := e.normalizedPath.path, cmp.Or(r.untrimmed, r.Path)
	if e.request.KeepEscapedSlashes && t.spellsSeparators(sent, reading, pathnorm.FlattenKeepingSlashes) {
		return true
	}
	return t.spellsSeparators(sent, reading, pathnorm.Flatten)
}

// restrictsReading reports whether the test t, which restricts access, matches e.reading.
func (e *requestEvaluator) restrictsReading(t pathTest) bool {
	if e.reading.isUnknown {
		return t.mayMatchAnyOf(&e.normalizedPath.readings.outline)
	}
	if t.matches(e.reading.Path) {
		return true
	}
	matches := e.reading.ignoresSpelling && t.matchesIgnoringCase(e.reading.comparable)
	if matches && e.respells {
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
// request as it was sent. If onlyGrants is true, the readings that need not be allowed
// are known to pass.
func (s *PolicySet) matchEachReading(e *requestEvaluator, onlyGrants bool) int {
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
	if e.requestPath().isKnown() {
		e.normalizedPath.loadReadings(e)
	}
	var pathStorage [3]pathReading
	paths := e.normalizedPath.eachReading(pathStorage[:0])

	e.scope = oneReading
	for _, ignoresSpelling := range [...]bool{false, true} {
		if ignoresSpelling && !s.restrictsByPath {
			break // it could only grant more
		}
		for _, host := range hosts {
			for i, path := range paths {
				if onlyGrants && !e.mustAllow(path) {
					continue
				}
				e.reading = requestReading{pathReading: path, position: i, host: host, ignoresSpelling: ignoresSpelling}
				if position := s.searchOneReading(e); s.restricts(position) {
					s.blameEscapedSlash(e)
					s.respell(e, min(position, asSent))
					return position
				}
			}
		}
	}
	e.scope = noReadings
	return asSent
}

// searchOneReading is like search for e.reading. The clauses that grant access are
// indexed only as they are written, so it ignores their spelling only if it has to.
func (s *PolicySet) searchOneReading(e *requestEvaluator) int {
	position := s.search(e)
	if !e.reading.ignoresSpelling || !s.grantsByPath || !s.restricts(position) {
		return position
	}
	e.reading.grantsAnySpelling = true
	return s.search(e)
}

// blameEscapedSlash sets the cause of e.reading, which is restricted, if it would pass
// without a grant of its own.
func (s *PolicySet) blameEscapedSlash(e *requestEvaluator) {
	denied := e.reading
	if !denied.DecodesSlashes || denied.Climbs || denied.cause != "" || !s.grantsByPath {
		return
	}
	e.reading.Reading = pathnorm.Reading{Path: denied.Path}
	if !s.restricts(s.search(e)) {
		denied.cause = CauseEscapedSlash
	}
	e.reading = denied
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
	if e.scope != oneReading && !e.usesCallerAddress {
		return e.policySet.decisionAt(position)
	}
	d := *e.policySet.decisionAt(position)
	d.Reading = &Reading{}
	if e.scope == oneReading {
		d.Reading.Cause = e.reading.cause
		if e.reading.Path != e.normalizedPath.path {
			d.Reading.Path = e.reading.Path
		}
		if e.reading.host != e.request.Authority {
			d.Reading.Host = e.reading.host
		}
	}
	if e.usesCallerAddress {
		d.Reading.Cause = CauseCallerAddress
		d.Reading.CallerIP = e.remoteIP()
		d.Reading.Caller, _ = e.filterState(PeerPrincipal)
	}
	return &d
}
