package config

import (
	"bytes"
	"cmp"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
)

// A service with 10,000 endpoints has an assignment of 3 MB, which comes again as a whole when one of them changes. So a large assignment is taken apart,
// and only the endpoints that are not known are decoded.

// largeAssignment is the size from which on that pays: some 25 endpoints. A test raises it, to compare the two ways.
var largeAssignmentBytes = 8 << 10

var (
	localitiesField      = fieldNumbers(&endpointv3.ClusterLoadAssignment{}, "endpoints")[0]
	endpointsField       = fieldNumbers(&endpointv3.LocalityLbEndpoints{}, "lb_endpoints")[0]
	metadataField        = fieldNumbers(&endpointv3.LbEndpoint{}, "metadata")
	lbEndpointDescriptor = (&endpointv3.LbEndpoint{}).ProtoReflect().Descriptor()
)

// assignment is a ClusterLoadAssignment of which each locality has an empty endpoint instead of its own.
type lazyAssignment struct {
	*endpointv3.ClusterLoadAssignment
	endpoints []rawEndpoint
}

// serialised is an endpoint as it came.
type rawEndpoint struct {
	raw           []byte
	localityIndex int
	digest        digest // of the endpoint, and of what its locality says of it
}

func splitAssignment(raw []byte) (*lazyAssignment, error) {
	a := &lazyAssignment{}
	var localities []*endpointv3.LocalityLbEndpoints
	var inner error
	var splitter fieldSplitter
	var digestInput []byte
	rest, err := extractFields(raw, localitiesField, func(_, value []byte) {
		first := len(a.endpoints)
		rest, err := extractFields(value, endpointsField, func(_, ep []byte) {
			a.endpoints = append(a.endpoints, rawEndpoint{raw: ep, localityIndex: len(localities)})
		})
		loc := &endpointv3.LocalityLbEndpoints{}
		inner = cmp.Or(inner, err, proto.Unmarshal(rest, loc))
		if len(a.endpoints) > first {
			loc.LbEndpoints = []*endpointv3.LbEndpoint{{}}
		}
		localities = append(localities, loc)
		for i := range a.endpoints[first:] {
			ep := &a.endpoints[first+i]
			metadata, others, err := splitter.split(ep.raw, metadataField) // nothing else has maps
			inner = cmp.Or(inner, err)
			digestInput = appendWithSortedMaps(append(append(digestInput[:0], rest...), others...), metadata,
				lbEndpointDescriptor)
			ep.digest = digestOf(digestInput)
		}
	})
	a.ClusterLoadAssignment = &endpointv3.ClusterLoadAssignment{}
	err = cmp.Or(err, inner, proto.Unmarshal(rest, a.ClusterLoadAssignment))
	a.Endpoints = localities
	return a, err
}

// appendSorted appends a message to out with the entries of its maps in order: istiod writes them in any, and in another one each time.
func appendWithSortedMaps(out, raw []byte, m protoreflect.MessageDescriptor) []byte {
	var entries [][2]int // of the map that is being written, by their places in out
	var mapField protowire.Number
	for len(raw) > 0 {
		number, kind, tag := protowire.ConsumeTag(raw)
		length := protowire.ConsumeFieldValue(number, kind, raw[max(tag, 0):])
		if tag < 0 || length < 0 { // not valid, as whoever decodes it will say
			return append(out, raw...)
		}
		field := raw[:tag+length]
		raw = raw[tag+length:]
		fd := m.Fields().ByNumber(number)
		if kind != protowire.BytesType || fd == nil || fd.Message() == nil {
			out = append(out, field...)
			continue
		}
		value, _ := protowire.ConsumeBytes(field[tag:])
		start := len(out)
		out = append(out, field[:len(field)-len(value)]...)
		out = appendWithSortedMaps(out, value, fd.Message())
		if !fd.IsMap() {
			continue
		}
		if number != mapField {
			entries, mapField = entries[:0], number
		}
		entries = append(entries, [2]int{start, len(out)})
		if next, _, n := protowire.ConsumeTag(raw); len(entries) > 1 && (n < 0 || next != number) {
			sortSpans(out, entries)
		}
	}
	return out
}

// sortParts puts parts of b, which stand one after the other, in order.
func sortSpans(b []byte, parts [][2]int) {
	from := parts[0][0]
	var memory [1024]byte
	original := append(memory[:0], b[from:]...)
	part := func(p [2]int) []byte { return original[p[0]-from : p[1]-from] }
	slices.SortFunc(parts, func(x, y [2]int) int { return bytes.Compare(part(x), part(y)) })
	b = b[:from]
	for _, p := range parts {
		b = append(b, part(p)...)
	}
}

// takeAssignment returns a large assignment apart, from a Checker or anew. It is for the compiler, and only the first call is cheap, as that of
// [Resource.take].
func (r Resource) takeAssignment() (*lazyAssignment, error) {
	if r.splitAssignment != nil && r.splitAssignment.endpoints != nil {
		a := *r.splitAssignment
		*r.splitAssignment = lazyAssignment{}
		return &a, nil
	}
	return splitAssignment(r.Raw)
}

// assignment checks the endpoints of a service, and returns a large one apart.
func (c *Checker) checkAssignment(v *validator, name string, raw []byte) (*lazyAssignment, error) {
	if len(raw) >= largeAssignmentBytes {
		if a, err := splitAssignment(raw); err == nil && c.isValidAssignment(name, a) {
			return a, nil
		}
	}
	return nil, c.checkMessage(v, TypeEndpoint, name, raw) // as it is, with the words for what is wrong
}

func (c *Checker) isValidAssignment(name string, a *lazyAssignment) bool {
	v := &validator{needsWalk: c.needsWalk}
	v.checkResource(name, a.ClusterLoadAssignment)
	for _, s := range a.endpoints {
		h := c.hash(kindEndpoint, s.digest[:])
		if c.isKnownValid(h) {
			continue
		}
		ep := &endpointv3.LbEndpoint{}
		if proto.Unmarshal(s.raw, ep) != nil {
			return false
		}
		v.checkEndpoint(func() string { return "" }, ep, false)
		v.checkMessage(ep)
		if len(v.errs) > 0 {
			return false
		}
		c.markValid(h)
	}
	return len(v.errs) == 0
}

// madeEndpoint is what came of an endpoint of a large assignment.
type compiledEndpoint struct {
	result *compiled.Endpoint // nil: there was one with its address before it
	usage  *fieldUsage
}

// largeEndpoints fills out with the endpoints of a large assignment, as [clusterBase.endpoints] does with those of others. It takes from the last assignment
// what was made with the same cluster and leads through the same internal listeners, and returns the census of all.
func (g *resourceGraph) compileLargeAssignment(
	c *compiledCluster, out *compiled.Cluster, a *lazyAssignment, from *inputReader,
) (*fieldUsage, error) {
	before := c.endpointCache
	if !g.targetsUnchanged(&c.inputs) {
		before = nil
	}
	c.endpointCache = make(map[digest]compiledEndpoint, len(a.endpoints))
	usages := make([]*fieldUsage, 0, len(a.endpoints)+1)
	usages = append(usages, g.counter.countFields(newAnyDecoder(), a.ClusterLoadAssignment))
	list := endpointBuilder{
		base: c.base, cluster: out, reader: from, seenKeys: make(map[string]bool, len(a.endpoints)),
		singleEndpoint: len(a.endpoints) == 1,
	}
	out.Endpoints = make([]*compiled.Endpoint, 0, len(a.endpoints))
	for _, s := range a.endpoints {
		entry := before[s.digest]
		if entry.result != nil {
			list.addCached(entry.result)
		} else {
			lb := &endpointv3.LbEndpoint{}
			if err := proto.Unmarshal(s.raw, lb); err != nil {
				return nil, err
			}
			entry = compiledEndpoint{
				list.add(a.Endpoints[s.localityIndex], lb), g.counter.countFields(newAnyDecoder(), lb),
			}
		}
		c.endpointCache[s.digest], usages = entry, append(usages, entry.usage)
	}
	if before != nil {
		for _, t := range c.inputs.targets {
			from.lookupListener(t.listener)
		}
	}
	list.sortByPriority()
	return sumUsage(usages), nil
}
