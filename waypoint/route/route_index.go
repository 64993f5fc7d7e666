package route

import (
	"cmp"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// A routeIndex narrows down the routes that a request may match in a virtual
// host with many routes. For example, thousands of tenants may each have a
// route, distinguished by a header or a path prefix. The index only selects
// which routes are tried, and keeps their order, so the result is the same as
// with a linear search.
//
// Each route is indexed by one fixed string that a matching request must have
// as the value or prefix of its path, a header or a query parameter. If there
// are several, the string that the fewest routes share is used.
type routeIndex struct {
	routes           []*Route
	attributeIndexes []attributeIndex
	unindexedRoutes  []int32 // routes that are always tried
}

const (
	// minRoutesForIndexing is the number of routes from which an index is
	// faster than a linear search.
	minRoutesForIndexing = 16
	// maxIndexedAttributes limits the number of attributes looked up for each
	// request. Routes that would need a further attribute are left unindexed.
	maxIndexedAttributes = 16
)

// An attributeKind identifies the part of a request by which a route is
// indexed: the path, a header or a query parameter.
type attributeKind uint8

const (
	attrPath attributeKind = iota
	attrHeader
	attrQuery
)

// An indexKey is a fixed string that a request's path, header or query
// parameter must equal or start with for a route to match.
type indexKey struct {
	kind              attributeKind
	headerOrQueryName string // header or query parameter name
	isExactMatch      bool   // false if literal is only a prefix
	literal           string
}

// An attributeIndex indexes routes by a fixed string that they require in one
// request attribute, such as the path or a particular header. The key is a
// case-insensitive hash of the string. A hash collision only causes an extra
// route to be tried.
type attributeIndex struct {
	kind              attributeKind
	headerReader      HeaderMatch // reads the header's values
	headerOrQueryName string

	routesByExactValue, routesByPrefix routesByLiteral
}

// A routesByLiteral finds routes by a fixed string that they match on. It maps
// the hash of each string to positions in the route list, and records which
// string lengths occur.
type routesByLiteral struct {
	sortedLiteralLengths []int // ascending
	routesByHash         map[uint64][]int32
}

func newRouteIndex(routes []*Route) *routeIndex {
	if len(routes) < minRoutesForIndexing {
		return nil
	}
	count := map[indexKey]int{}
	for _, r := range routes {
		for _, k := range r.Match.indexKeys() {
			count[k]++
		}
	}
	x := &routeIndex{routes: routes}
	for i, r := range routes {
		keys := r.Match.indexKeys()
		if len(keys) == 0 {
			x.unindexedRoutes = append(x.unindexedRoutes, int32(i))
			continue
		}
		rarest := slices.MinFunc(keys, func(a, b indexKey) int {
			return cmp.Or(cmp.Compare(count[a], count[b]), cmp.Compare(len(b.literal), len(a.literal)))
		})
		if p := x.attributeFor(rarest); p == nil {
			x.unindexedRoutes = append(x.unindexedRoutes, int32(i))
		} else if rarest.isExactMatch {
			p.routesByExactValue.add(rarest.literal, int32(i))
		} else {
			p.routesByPrefix.add(rarest.literal, int32(i))
		}
	}
	return x
}

func (x *routeIndex) attributeFor(k indexKey) *attributeIndex {
	for i := range x.attributeIndexes {
		if p := &x.attributeIndexes[i]; p.kind == k.kind && p.headerOrQueryName == k.headerOrQueryName {
			return p
		}
	}
	if len(x.attributeIndexes) == maxIndexedAttributes {
		return nil
	}
	x.attributeIndexes = append(x.attributeIndexes,
		attributeIndex{
			kind: k.kind, headerOrQueryName: k.headerOrQueryName, headerReader: newHeaderMatch(k.headerOrQueryName),
		})
	return &x.attributeIndexes[len(x.attributeIndexes)-1]
}

// indexKeys returns the fixed strings that a request's path, headers or query
// parameters must equal or start with to satisfy m.
func (m *Match) indexKeys() (all []indexKey) {
	add := func(kind attributeKind, name string, t *stringMatcher) {
		if t.requiredPrefix != "" {
			all = append(all, indexKey{kind, name, t.isExactMatch, t.requiredPrefix})
		}
	}
	switch m.Kind {
	case PathPrefix, PathSeparatedPrefix, PathExact:
		add(attrPath, "", &stringMatcher{requiredPrefix: m.Path, isExactMatch: m.Kind == PathExact})
	case PathRegex:
		add(attrPath, "", &m.regex)
	}
	for i := range m.Headers {
		if h := &m.Headers[i]; h.wantPresent == nil && h.intRange == nil && !h.Invert {
			add(attrHeader, h.Name, &h.valueMatcher)
		}
	}
	for i := range m.Query {
		if q := &m.Query[i]; q.valueMatcher != nil {
			add(attrQuery, q.Name, q.valueMatcher)
		}
	}
	return all
}

// These are the parameters of the 64-bit FNV-1a hash. The route index uses
// FNV-1a because hashing a value also yields the hash of each of its prefixes.
const (
	fnvOffset = 14695981039346656037
	fnvPrime  = 1099511628211
)

func hashByte(hash uint64, c byte) uint64 { return (hash ^ uint64(lowerASCII(c))) * fnvPrime }

func (t *routesByLiteral) add(text string, route int32) {
	if i, found := slices.BinarySearch(t.sortedLiteralLengths, len(text)); !found {
		t.sortedLiteralLengths = slices.Insert(t.sortedLiteralLengths, i, len(text))
	}
	if t.routesByHash == nil {
		t.routesByHash = map[uint64][]int32{}
	}
	hash := uint64(fnvOffset)
	for i := range len(text) {
		hash = hashByte(hash, text[i])
	}
	t.routesByHash[hash] = append(t.routesByHash[hash], route)
}

// find returns the first route that matches r, or nil if there is none. path is
// the request's path without its query.
func (x *routeIndex) find(r *Request, path string) *Route {
	var memory [16][]int32
	lists := append(memory[:0], x.unindexedRoutes)
	for i := range x.attributeIndexes {
		lists = x.attributeIndexes[i].appendCandidates(r.Head, path, lists)
	}
	for {
		next := -1
		for i, l := range lists {
			if len(l) > 0 && (next < 0 || l[0] < lists[next][0]) {
				next = i
			}
		}
		if next < 0 {
			return nil
		}
		candidate := x.routes[lists[next][0]]
		if candidate.Match.matches(r, path) {
			return candidate
		}
		lists[next] = lists[next][1:]
	}
}

// appendCandidates finds the routes that may match the request, judging only by
// the path, header or query parameter that p indexes. It appends their
// positions in the route list to the last argument and returns the result.
func (p *attributeIndex) appendCandidates(h *message.Head, path string, lists [][]int32) [][]int32 {
	switch p.kind {
	case attrPath:
		return p.appendCandidatesForValue(path, lists)
	case attrQuery:
		v, _, _ := h.QueryParam(p.headerOrQueryName, message.IdentityDecode)
		return p.appendCandidatesForValue(v, lists)
	}
	v, ok := p.headerReader.nthValue(h, 0)
	if !ok {
		return lists
	}
	next, more := p.headerReader.nthValue(h, 1)
	if more && p.headerReader.matchesJoinedValues {
		return p.appendCandidatesForValue(p.headerReader.joinedValues(h), lists)
	}
	lists = p.appendCandidatesForValue(v, lists)
	for i := 2; more; i++ {
		lists = p.appendCandidatesForValue(next, lists)
		next, more = p.headerReader.nthValue(h, i)
	}
	return lists
}

// appendCandidatesForValue finds the routes that are indexed by the string v or
// by a prefix of v. It appends their positions in the route list to the last
// argument and returns the result. It reads no more of v than the length of the
// longest indexed string.
func (p *attributeIndex) appendCandidatesForValue(v string, lists [][]int32) [][]int32 {
	_, known := slices.BinarySearch(p.routesByExactValue.sortedLiteralLengths, len(v))
	lengths := p.routesByPrefix.sortedLiteralLengths
	if !known && len(lengths) == 0 {
		return lists
	}
	hash := uint64(fnvOffset)
	for i := range len(v) {
		hash = hashByte(hash, v[i])
		if len(lengths) > 0 && lengths[0] == i+1 {
			lengths = lengths[1:]
			if l := p.routesByPrefix.routesByHash[hash]; l != nil {
				lists = append(lists, l)
			}
			if len(lengths) == 0 && !known {
				return lists
			}
		}
	}
	if l := p.routesByExactValue.routesByHash[hash]; known && l != nil {
		lists = append(lists, l)
	}
	return lists
}
