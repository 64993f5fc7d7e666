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
var largeAssignment = 8 << 10

var (
	localitiesField = numbersOf(&endpointv3.ClusterLoadAssignment{}, "endpoints")[0]
	endpointsField  = numbersOf(&endpointv3.LocalityLbEndpoints{}, "lb_endpoints")[0]
	metadataField   = numbersOf(&endpointv3.LbEndpoint{}, "metadata")
	endpointMessage = (&endpointv3.LbEndpoint{}).ProtoReflect().Descriptor()
)

// assignment is a ClusterLoadAssignment of which each locality has an empty endpoint instead of its own.
type assignment struct {
	*endpointv3.ClusterLoadAssignment
	endpoints []serialised
}

// serialised is an endpoint as it came.
type serialised struct {
	raw      []byte
	locality int
	digest   digest // of the endpoint, and of what its locality says of it
}

func splitAssignment(raw []byte) (*assignment, error) {
	a := &assignment{}
	var localities []*endpointv3.LocalityLbEndpoints
	var inner error
	var halves cutter
	var text []byte
	rest, err := eachField(raw, localitiesField, func(_, value []byte) {
		first := len(a.endpoints)
		rest, err := eachField(value, endpointsField, func(_, ep []byte) {
			a.endpoints = append(a.endpoints, serialised{raw: ep, locality: len(localities)})
		})
		loc := &endpointv3.LocalityLbEndpoints{}
		inner = cmp.Or(inner, err, proto.Unmarshal(rest, loc))
		if len(a.endpoints) > first {
			loc.LbEndpoints = []*endpointv3.LbEndpoint{{}}
		}
		localities = append(localities, loc)
		for i := range a.endpoints[first:] {
			ep := &a.endpoints[first+i]
			metadata, others, err := halves.cut(ep.raw, metadataField) // nothing else has maps
			inner = cmp.Or(inner, err)
			text = appendSorted(append(append(text[:0], rest...), others...), metadata, endpointMessage)
			ep.digest = digestOf(text)
		}
	})
	a.ClusterLoadAssignment = &endpointv3.ClusterLoadAssignment{}
	err = cmp.Or(err, inner, proto.Unmarshal(rest, a.ClusterLoadAssignment))
	a.Endpoints = localities
	return a, err
}

// appendSorted appends a message to out with the entries of its maps in order: istiod writes them in any, and in another one each time.
func appendSorted(out, raw []byte, m protoreflect.MessageDescriptor) []byte {
	var entries [][2]int // of the map that is being written, by their places in out
	var of protowire.Number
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
		out = appendSorted(out, value, fd.Message())
		if !fd.IsMap() {
			continue
		}
		if number != of {
			entries, of = entries[:0], number
		}
		entries = append(entries, [2]int{start, len(out)})
		if next, _, n := protowire.ConsumeTag(raw); len(entries) > 1 && (n < 0 || next != number) {
			sortParts(out, entries)
		}
	}
	return out
}

// sortParts puts parts of b, which stand one after the other, in order.
func sortParts(b []byte, parts [][2]int) {
	from := parts[0][0]
	var memory [1024]byte
	was := append(memory[:0], b[from:]...)
	part := func(p [2]int) []byte { return was[p[0]-from : p[1]-from] }
	slices.SortFunc(parts, func(x, y [2]int) int { return bytes.Compare(part(x), part(y)) })
	b = b[:from]
	for _, p := range parts {
		b = append(b, part(p)...)
	}
}

// takeAssignment returns a large assignment apart, from a Checker or anew. It is for the compiler, and only the first call is cheap, as that of
// [Resource.take].
func (r Resource) takeAssignment() (*assignment, error) {
	if r.apart != nil && r.apart.endpoints != nil {
		a := *r.apart
		*r.apart = assignment{}
		return &a, nil
	}
	return splitAssignment(r.Raw)
}

// assignment checks the endpoints of a service, and returns a large one apart.
func (c *Checker) assignment(v *validator, name string, raw []byte) (*assignment, error) {
	if len(raw) >= largeAssignment {
		if a, err := splitAssignment(raw); err == nil && c.goodAssignment(name, a) {
			return a, nil
		}
	}
	return nil, c.whole(v, TypeEndpoint, name, raw) // as it is, with the words for what is wrong
}

func (c *Checker) goodAssignment(name string, a *assignment) bool {
	v := &validator{walkable: c.walkable}
	v.resource(name, a.ClusterLoadAssignment)
	for _, s := range a.endpoints {
		h := c.hash(goodEndpoint, s.digest[:])
		if c.known(h) {
			continue
		}
		ep := &endpointv3.LbEndpoint{}
		if proto.Unmarshal(s.raw, ep) != nil {
			return false
		}
		v.endpoint(func() string { return "" }, ep, false)
		v.check(ep)
		if len(v.errs) > 0 {
			return false
		}
		c.remember(h)
	}
	return len(v.errs) == 0
}

// madeEndpoint is what came of an endpoint of a large assignment.
type madeEndpoint struct {
	out   *compiled.Endpoint // nil: there was one with its address before it
	tally *tally
}

// largeEndpoints fills out with the endpoints of a large assignment, as [clusterBase.endpoints] does with those of others. It takes from the last assignment
// what was made with the same cluster and leads through the same internal listeners, and returns the census of all.
func (g *graph) largeEndpoints(c *compiledCluster, out *compiled.Cluster, a *assignment, from *reader) (*tally, error) {
	before := c.endpoints
	if !g.leadAsBefore(&c.inputs) {
		before = nil
	}
	c.endpoints = make(map[digest]madeEndpoint, len(a.endpoints))
	tallies := make([]*tally, 0, len(a.endpoints)+1)
	tallies = append(tallies, g.census.take(newDecoder(), a.ClusterLoadAssignment))
	list := endpointList{base: c.base, out: out, from: from, seen: make(map[string]bool, len(a.endpoints)), only: len(a.endpoints) == 1}
	out.Endpoints = make([]*compiled.Endpoint, 0, len(a.endpoints))
	for _, s := range a.endpoints {
		made := before[s.digest]
		if made.out != nil {
			list.again(made.out)
		} else {
			lb := &endpointv3.LbEndpoint{}
			if err := proto.Unmarshal(s.raw, lb); err != nil {
				return nil, err
			}
			made = madeEndpoint{list.add(a.Endpoints[s.locality], lb), g.census.take(newDecoder(), lb)}
		}
		c.endpoints[s.digest], tallies = made, append(tallies, made.tally)
	}
	if before != nil {
		for _, t := range c.inputs.targets {
			from.internal(t.listener)
		}
	}
	list.sort()
	return sum(tallies), nil
}
