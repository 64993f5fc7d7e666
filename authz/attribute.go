package authz

import (
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/types/known/structpb"
)

// attribute is something of a request that an index looks up: its values are the same whichever policy asks.
type attribute struct {
	kind           attributeKind
	name           string      // of the header, in lower case; or the key of the filter state
	address        Address     // for ofAddress
	metadataClause *MetadataIs // for ofMetadata: a clause about this value
}

type attributeKind uint8

const (
	attrPath attributeKind = iota
	attrHeader
	attrFilterState
	attrNamespace      // segments after /ns/ in filter state
	attrServiceAccount // segments after /sa/ in filter state
	attrServerName
	attrPeerName
	attrMetadata
	attrAddress
	attrPort
)

// The marks before the parts of a SPIFFE identity of Istio: spiffe://<trust domain>/ns/<namespace>/sa/<service account>.
const (
	namespaceMarker      = "/ns/"
	serviceAccountMarker = "/sa/"
)

// maxAttributes bounds the attributes that a set's indexes look up, and so what a cache has room for: 4 KiB. Policies about others,
// than the 64 that are asked about most often, are left to the plain evaluator. Istio's own attributes are a dozen; the rest are
// headers and claims.
const maxAttributes = 64

// values are what an attribute is in one request. There may be many: lines of a header, names of a certificate, elements of a
// claim.
type attributeValues struct {
	loaded      bool
	cardinality valueCardinality
	first       string
	all         []string // when n is many
}

type valueCardinality uint8

const (
	noValue             valueCardinality = iota
	singleValue                          // first
	multipleValues                       // all
	repeatedHeaderValue                  // a header on several lines: first alone when it must certainly match, otherwise not yet gathered
	ambiguousValue                       // a path with several readings, or none that is known: there is nothing to look up
)

// cache keeps the values of one request's attributes, so that each is fetched, and each identity read, once. Caches are reused.
type attributeCache struct {
	attributes  []attribute // of the set
	values      [maxAttributes]attributeValues
	valueBuffer []string // of all attributes with many values
}

// maxKept is how much, in values and in bytes, a cache or lines may have room for and still be kept: the usual limit of a request's
// head.
const maxPooledCapacity = 64 << 10

// release forgets the request.
func (c *attributeCache) release(pool *sync.Pool) {
	if cap(c.valueBuffer) > maxPooledCapacity {
		return
	}
	clear(c.values[:len(c.attributes)])
	clear(c.valueBuffer)
	c.valueBuffer = c.valueBuffer[:0]
	pool.Put(c)
}

// of returns the values of an attribute that a clause may have to match, under a reading: when the clause holds, one of them
// matches. For a header that has to match certainly, on all of its lines, that is the first line.
func (c *attributeCache) valuesOf(e *evaluation, id uint8, r matchMode) *attributeValues {
	v := &c.values[id]
	if !v.loaded {
		v.loaded = true
		c.load(e, &c.attributes[id], v)
	}
	if v.cardinality == repeatedHeaderValue && r == possibleMatch {
		c.collectHeaderLines(v, e, c.attributes[id].name)
	}
	return v
}

func (v *attributeValues) setSingle(s string, ok bool) {
	if ok {
		v.cardinality, v.first = singleValue, s
	}
}

func (c *attributeCache) load(e *evaluation, a *attribute, v *attributeValues) {
	switch a.kind {
	case attrPath:
		if path := e.requestPath(); path.state == pathUnique {
			v.setSingle(path.path, true)
		} else if path.state != pathAbsent {
			v.cardinality = ambiguousValue
		}
	case attrHeader:
		if a.name == ":path" && e.requestPath().state != pathUnique && e.path.state != pathAbsent {
			v.cardinality = ambiguousValue
			return
		}
		v.setSingle(e.headerLine(a.name, 0))
		if _, more := e.headerLine(a.name, 1); more {
			v.cardinality = repeatedHeaderValue
		}
	case attrFilterState:
		v.setSingle(e.filterState(a.name))
	case attrNamespace:
		if s, ok := e.filterState(a.name); ok {
			c.collectSegments(v, s, namespaceMarker)
		}
	case attrServiceAccount:
		if s, ok := e.filterState(a.name); ok {
			c.collectSegments(v, s, serviceAccountMarker)
		}
	case attrServerName:
		v.setSingle(e.request.ServerName, true)
	case attrPeerName:
		if peer := e.request.Peer; peer != nil {
			c.collectPeerNames(v, peer)
		}
	case attrMetadata:
		switch kind := e.metadataValue(a.metadataClause).GetKind().(type) {
		case *structpb.Value_StringValue:
			v.setSingle(kind.StringValue, true)
		case *structpb.Value_ListValue:
			c.collectListStrings(v, kind.ListValue)
		}
	}
}

// end gives v the values gathered since from, each once: a line that is repeated a thousand times is looked up once.
func (c *attributeCache) finishValues(v *attributeValues, from int) {
	all := c.valueBuffer[from:]
	slices.Sort(all)
	v.all, v.cardinality = slices.Compact(all), multipleValues
}

// gatherLines gathers the lines of a header and the lines joined with commas: what a clause sees that need only possibly hold.
func (c *attributeCache) collectHeaderLines(v *attributeValues, e *evaluation, name string) {
	from := len(c.valueBuffer)
	lines, joined := e.repeatedHeaderLines(name)
	c.valueBuffer = append(append(c.valueBuffer, lines...), joined)
	c.finishValues(v, from)
}

// gatherMarked gathers the segments that follow a mark: "shop" of spiffe://td/ns/shop/sa/web after /ns/. There is one, in an
// identity as Istio issues them; whatever else comes, all are found, those that overlap too.
func (c *attributeCache) collectSegments(v *attributeValues, s, marker string) {
	at := strings.Index(s, marker)
	if at < 0 {
		return
	}
	segment, rest := segmentAfter(s[at:], marker)
	if at = strings.Index(rest, marker); at < 0 {
		v.setSingle(segment, true)
		return
	}
	from := len(c.valueBuffer)
	for c.valueBuffer = append(c.valueBuffer, segment); at >= 0; at = strings.Index(rest, marker) {
		segment, rest = segmentAfter(rest[at:], marker)
		c.valueBuffer = append(c.valueBuffer, segment)
	}
	c.finishValues(v, from)
}

// segmentAfter takes the segment after a mark that s begins with. The rest begins with the last slash of the mark: another mark
// may begin there.
func segmentAfter(s, marker string) (segment, rest string) {
	rest = s[len(marker)-1:]
	segment, _, _ = strings.Cut(rest[1:], "/")
	return segment, rest
}

func (c *attributeCache) collectPeerNames(v *attributeValues, p *Peer) {
	from := len(c.valueBuffer)
	c.valueBuffer = append(c.valueBuffer, p.URISANs...)
	c.valueBuffer = append(c.valueBuffer, p.DNSSANs...)
	c.valueBuffer = append(c.valueBuffer, p.Subject)
	c.finishValues(v, from)
}

func (c *attributeCache) collectListStrings(v *attributeValues, list *structpb.ListValue) {
	from := len(c.valueBuffer)
	for _, element := range list.GetValues() {
		if text, ok := element.GetKind().(*structpb.Value_StringValue); ok {
			c.valueBuffer = append(c.valueBuffer, text.StringValue)
		}
	}
	c.finishValues(v, from)
}
