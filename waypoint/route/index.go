package route

import (
	"cmp"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A routeLookupIndex speeds up route matching for a virtual host with many
// routes, such as one route for each of thousands of tenants. It finds a few
// candidate routes for a request, which are then matched in their original
// order. The result is the same as that of a linear search.
//
// Each route is indexed under one literal string from its match conditions: an
// exact value or prefix of the path, a header or a query parameter. If a route
// has several such strings, the one that the fewest other routes use is chosen.
type routeLookupIndex struct {
	routes          []*Route
	indexes         []singleAttributeRouteIndex
	unindexedRoutes []int32 // routes that are always tried
}

const (
	// minRoutesForIndexing is the number of routes from which an index is
	// faster than a linear search.
	minRoutesForIndexing = 16
	// maxIndexedAttributes limits the number of attributes looked up for each
	// request. Routes that would need a further attribute are left unindexed.
	maxIndexedAttributes = 16
)

// A requestAttributeKind identifies the part of a request by which a route is
// indexed: the path, a header or a query parameter.
type requestAttributeKind uint8

const (
	attrPath requestAttributeKind = iota
	attrHeader
	attrQuery
)

// A literalMatchCondition is a fixed string that a request's path, header or
// query parameter must equal or start with for a route to match.
type literalMatchCondition struct {
	kind             requestAttributeKind
	name             string // header or query parameter name
	mustMatchExactly bool   // false if valueOrPrefix is only a prefix
	valueOrPrefix    string
}

// A singleAttributeRouteIndex indexes routes by a fixed string that they
// require in one request attribute, such as the path or a particular header.
// The key is a case-insensitive hash of the string. A hash collision only
// causes an extra route to be tried.
type singleAttributeRouteIndex struct {
	attributeKind requestAttributeKind
	headerMatcher HeaderMatch // reads the header's values
	name          string

	routesByExactValue, routesByPrefix routesByMatchString
}

// A routesByMatchString maps a literal string in a route's match condition,
// such as the path prefix "/api", to the indexes of the routes that use it. The
// map is keyed by the string's hash. The lengths of all the strings are stored
// too, so that a lookup needs to try only those lengths.
type routesByMatchString struct {
	sortedKeyLengths []int // ascending
	positions        map[uint64][]int32
}

func newRouteIndex(routes []*Route) *routeLookupIndex {
	if len(routes) < minRoutesForIndexing {
		return nil
	}
	count := map[literalMatchCondition]int{}
	for _, r := range routes {
		for _, k := range r.Match.indexKeys() {
			count[k]++
		}
	}
	x := &routeLookupIndex{routes: routes}
	for i, r := range routes {
		keys := r.Match.indexKeys()
		if len(keys) == 0 {
			x.unindexedRoutes = append(x.unindexedRoutes, int32(i))
			continue
		}
		rarest := slices.MinFunc(keys, func(a, b literalMatchCondition) int {
			return cmp.Or(cmp.Compare(count[a], count[b]), cmp.Compare(len(b.valueOrPrefix), len(a.valueOrPrefix)))
		})
		if ri := x.ensureIndexForAttribute(rarest); ri == nil {
			x.unindexedRoutes = append(x.unindexedRoutes, int32(i))
		} else if rarest.mustMatchExactly {
			ri.routesByExactValue.add(rarest.valueOrPrefix, int32(i))
		} else {
			ri.routesByPrefix.add(rarest.valueOrPrefix, int32(i))
		}
	}
	return x
}

func (x *routeLookupIndex) ensureIndexForAttribute(k literalMatchCondition) *singleAttributeRouteIndex {
	for i := range x.indexes {
		if ri := &x.indexes[i]; ri.attributeKind == k.kind && ri.name == k.name {
			return ri
		}
	}
	if len(x.indexes) == maxIndexedAttributes {
		return nil
	}
	x.indexes = append(x.indexes, singleAttributeRouteIndex{
		attributeKind: k.kind,
		name:          k.name,
		headerMatcher: newHeaderMatch(k.name),
	})
	return &x.indexes[len(x.indexes)-1]
}

// indexKeys returns the literal strings under which a route with the match
// conditions m can be indexed. Each is an exact value or a prefix that a
// matching request must have in its path, a header or a query parameter.
func (m *Match) indexKeys() (all []literalMatchCondition) {
	add := func(kind requestAttributeKind, name string, t *stringMatcher) {
		if t.requiredPrefix != "" {
			all = append(all, literalMatchCondition{kind, name, t.isExactMatch, t.requiredPrefix})
		}
	}
	switch m.Kind {
	case PathPrefix, PathSeparatedPrefix, PathExact:
		add(attrPath, "", &stringMatcher{requiredPrefix: m.Path, isExactMatch: m.Kind == PathExact})
	case PathRegex:
		add(attrPath, "", &m.regex)
	}
	for i := range m.Headers {
		if h := &m.Headers[i]; h.presentMatch == nil && h.intRange == nil && !h.Invert {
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

func (s *routesByMatchString) add(text string, route int32) {
	if i, found := slices.BinarySearch(s.sortedKeyLengths, len(text)); !found {
		s.sortedKeyLengths = slices.Insert(s.sortedKeyLengths, i, len(text))
	}
	if s.positions == nil {
		s.positions = map[uint64][]int32{}
	}
	hash := uint64(fnvOffset)
	for i := range len(text) {
		hash = hashByte(hash, text[i])
	}
	s.positions[hash] = append(s.positions[hash], route)
}

// find returns the first route that matches r, or nil if there is none. path is
// the request's path without its query.
func (x *routeLookupIndex) find(r *Request, path string) *Route {
	var memory [16][]int32
	lists := append(memory[:0], x.unindexedRoutes)
	for i := range x.indexes {
		lists = x.indexes[i].appendRoutesThatMayMatch(r.Head, path, lists)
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

// appendRoutesThatMayMatch looks up the request h in ri, which indexes routes
// by a single attribute: the path, one header or one query parameter. It
// appends slices of route indexes to lists and returns the result. These routes
// may match the request, and the caller must still check all their conditions.
func (ri *singleAttributeRouteIndex) appendRoutesThatMayMatch(h *message.Head, path string, lists [][]int32) [][]int32 {
	switch ri.attributeKind {
	case attrPath:
		return ri.appendCandidates(path, lists)
	case attrQuery:
		v, _, _ := h.QueryParam(ri.name, message.KeepEncoded)
		return ri.appendCandidates(v, lists)
	}
	v, ok := ri.headerMatcher.nthValue(h, 0)
	if !ok {
		return lists
	}
	next, more := ri.headerMatcher.nthValue(h, 1)
	if more && ri.headerMatcher.joinValuesBeforeMatching {
		return ri.appendCandidates(ri.headerMatcher.joinedValues(h), lists)
	}
	lists = ri.appendCandidates(v, lists)
	for i := 2; more; i++ {
		lists = ri.appendCandidates(next, lists)
		next, more = ri.headerMatcher.nthValue(h, i)
	}
	return lists
}

// appendCandidates finds the routes whose indexed condition accepts v, which is
// a request's path, header value or query parameter value. The condition either
// equals v or is a prefix of v. The method appends slices of route indexes to
// lists and returns the result. Its cost is bounded by the longest indexed
// string, however long v is.
func (ri *singleAttributeRouteIndex) appendCandidates(v string, lists [][]int32) [][]int32 {
	_, known := slices.BinarySearch(ri.routesByExactValue.sortedKeyLengths, len(v))
	lengths := ri.routesByPrefix.sortedKeyLengths
	if !known && len(lengths) == 0 {
		return lists
	}
	hash := uint64(fnvOffset)
	for i := range len(v) {
		hash = hashByte(hash, v[i])
		if len(lengths) > 0 && lengths[0] == i+1 {
			lengths = lengths[1:]
			if l := ri.routesByPrefix.positions[hash]; l != nil {
				lists = append(lists, l)
			}
			if len(lengths) == 0 && !known {
				return lists
			}
		}
	}
	if l := ri.routesByExactValue.positions[hash]; known && l != nil {
		lists = append(lists, l)
	}
	return lists
}
