package route

import (
	"cmp"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// finder finds the routes that a request may match, where a virtual host has many: thousands of tenants may have one each, told apart by a header or by
// the path's beginning. It only chooses which routes are tried, and keeps their order: the first that matches is the request's, as without it.
//
// Off each route the rarest text is read that a request must have somewhere: all of a value, or its beginning.
type routeIndex struct {
	routes     []*Route
	attributes []attributeIndex
	unindexed  []int32 // routes that want no such text
}

const (
	// worthwhile is how many routes it takes for a finder to be faster than trying them.
	minIndexedRoutes = 16
	// maxPlaces bounds what is looked up for each request. Routes that want a text elsewhere are tried one by one.
	maxIndexedAttributes = 16
)

// placeKind is where in a request a text is.
type attributeKind uint8

const (
	attrPath attributeKind = iota
	attrHeader
	attrQuery
)

// key is a text that a request must have to match a route.
type indexKey struct {
	kind    attributeKind
	name    string // of the header or parameter
	exact   bool   // all of the value; else its beginning
	literal string
}

// place has the routes that want a text there. They are found by its hash, without regard to case: whoever has another text with the same
// hash is tried in vain.
type attributeIndex struct {
	kind   attributeKind
	header HeaderMatch // whose value is looked at
	name   string

	exact, prefix literalTable
}

// table finds routes, by number, for texts whose lengths are known.
type literalTable struct {
	lengths      []int // ascending
	routesByHash map[uint64][]int32
}

func newRouteIndex(routes []*Route) *routeIndex {
	if len(routes) < minIndexedRoutes {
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
			x.unindexed = append(x.unindexed, int32(i))
			continue
		}
		rarest := slices.MinFunc(keys, func(a, b indexKey) int {
			return cmp.Or(cmp.Compare(count[a], count[b]), cmp.Compare(len(b.literal), len(a.literal)))
		})
		if p := x.attributeFor(rarest); p == nil {
			x.unindexed = append(x.unindexed, int32(i))
		} else if rarest.exact {
			p.exact.add(rarest.literal, int32(i))
		} else {
			p.prefix.add(rarest.literal, int32(i))
		}
	}
	return x
}

func (x *routeIndex) attributeFor(k indexKey) *attributeIndex {
	for i := range x.attributes {
		if p := &x.attributes[i]; p.kind == k.kind && p.name == k.name {
			return p
		}
	}
	if len(x.attributes) == maxIndexedAttributes {
		return nil
	}
	x.attributes = append(x.attributes, attributeIndex{kind: k.kind, name: k.name, header: newHeaderMatch(k.name)})
	return &x.attributes[len(x.attributes)-1]
}

// keys lists the texts that a request must have.
func (m *Match) indexKeys() (all []indexKey) {
	add := func(kind attributeKind, name string, t *stringMatcher) {
		if t.prefix != "" {
			all = append(all, indexKey{kind, name, t.exact, t.prefix})
		}
	}
	switch m.Kind {
	case PathPrefix, PathSeparatedPrefix, PathExact:
		add(attrPath, "", &stringMatcher{prefix: m.Path, exact: m.Kind == PathExact})
	case PathRegex:
		add(attrPath, "", &m.regex)
	}
	for i := range m.Headers {
		if h := &m.Headers[i]; h.wantPresent == nil && h.intRange == nil && !h.Invert {
			add(attrHeader, h.Name, &h.value)
		}
	}
	for i := range m.Query {
		if q := &m.Query[i]; q.value != nil {
			add(attrQuery, q.Name, q.value)
		}
	}
	return all
}

// The hash is FNV-1a of 64 bits: that of each beginning is known on the way.
const (
	fnvOffset = 14695981039346656037
	fnvPrime  = 1099511628211
)

func hashByte(hash uint64, c byte) uint64 { return (hash ^ uint64(lowerASCII(c))) * fnvPrime }

func (t *literalTable) add(text string, route int32) {
	if i, found := slices.BinarySearch(t.lengths, len(text)); !found {
		t.lengths = slices.Insert(t.lengths, i, len(text))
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

// find returns the first route that matches.
func (x *routeIndex) find(r *Request, path string) *Route {
	var memory [16][]int32
	lists := append(memory[:0], x.unindexed)
	for i := range x.attributes {
		lists = x.attributes[i].appendCandidates(r.Head, path, lists)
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

// candidates appends the lists of routes that want what the request has here.
func (p *attributeIndex) appendCandidates(h *message.Head, path string, lists [][]int32) [][]int32 {
	switch p.kind {
	case attrPath:
		return p.appendForValue(path, lists)
	case attrQuery:
		v, _, _ := h.QueryParam(p.name, message.NoDecode)
		return p.appendForValue(v, lists)
	}
	v, ok := p.header.nthValue(h, 0)
	if !ok {
		return lists
	}
	next, more := p.header.nthValue(h, 1)
	if more && p.header.joinsValues {
		return p.appendForValue(p.header.joinedValues(h), lists)
	}
	lists = p.appendForValue(v, lists)
	for i := 2; more; i++ {
		lists = p.appendForValue(next, lists)
		next, more = p.header.nthValue(h, i)
	}
	return lists
}

// look appends the lists for a value. It reads no more of it than the longest text that is wanted.
func (p *attributeIndex) appendForValue(v string, lists [][]int32) [][]int32 {
	_, known := slices.BinarySearch(p.exact.lengths, len(v))
	lengths := p.prefix.lengths
	if !known && len(lengths) == 0 {
		return lists
	}
	hash := uint64(fnvOffset)
	for i := range len(v) {
		hash = hashByte(hash, v[i])
		if len(lengths) > 0 && lengths[0] == i+1 {
			lengths = lengths[1:]
			if l := p.prefix.routesByHash[hash]; l != nil {
				lists = append(lists, l)
			}
			if len(lengths) == 0 && !known {
				return lists
			}
		}
	}
	if l := p.exact.routesByHash[hash]; known && l != nil {
		lists = append(lists, l)
	}
	return lists
}
