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

// The assignment of a Service with 10,000 endpoints is 3 MB, and istiod resends
// all of it when one endpoint changes. A large assignment is therefore split
// into serialized endpoints, and only new endpoints are decoded.

// largeAssignmentBytes is the serialized size at which a ClusterLoadAssignment
// counts as large. The endpoints of a large assignment are decoded and cached
// individually, which is faster for about 25 endpoints or more. It is a
// variable so that a test can compare the code paths for large and small
// assignments.
var largeAssignmentBytes = 8 << 10

var (
	localitiesFieldNumber  = protoFieldNumbers(&endpointv3.ClusterLoadAssignment{}, "endpoints")[0]
	lbEndpointsFieldNumber = protoFieldNumbers(&endpointv3.LocalityLbEndpoints{}, "lb_endpoints")[0]
	metadataFieldNumber    = protoFieldNumbers(&endpointv3.LbEndpoint{}, "metadata")
	lbEndpointDescriptor   = (&endpointv3.LbEndpoint{}).ProtoReflect().Descriptor()
)

// A lazyLoadAssignment is a partly decoded ClusterLoadAssignment. Its endpoints
// stay in serialized form in the field endpoints. In the embedded message, a
// single empty LbEndpoint replaces the endpoints of each locality that has any.
type lazyLoadAssignment struct {
	*endpointv3.ClusterLoadAssignment
	endpoints []serializedLbEndpoint
}

// A serializedLbEndpoint is a serialized LbEndpoint of a [lazyLoadAssignment].
type serializedLbEndpoint struct {
	protoBytes    []byte
	localityIndex int
	fullHash      serializedConfigHash // covers the endpoint and its locality
}

func splitLoadAssignment(raw []byte) (*lazyLoadAssignment, error) {
	a := &lazyLoadAssignment{}
	var localities []*endpointv3.LocalityLbEndpoints
	var inner error
	var splitter serializedProtoSplitter
	var digestInput []byte
	rest, err := extractProtoFields(raw, localitiesFieldNumber, func(_, value []byte) {
		first := len(a.endpoints)
		rest, err := extractProtoFields(value, lbEndpointsFieldNumber, func(_, ep []byte) {
			a.endpoints = append(a.endpoints, serializedLbEndpoint{protoBytes: ep, localityIndex: len(localities)})
		})
		loc := &endpointv3.LocalityLbEndpoints{}
		inner = cmp.Or(inner, err, proto.Unmarshal(rest, loc))
		if len(a.endpoints) > first {
			loc.LbEndpoints = []*endpointv3.LbEndpoint{{}}
		}
		localities = append(localities, loc)
		for i := range a.endpoints[first:] {
			ep := &a.endpoints[first+i]
			// Only metadata contains maps.
			metadata, others, err := splitter.partition(ep.protoBytes, metadataFieldNumber)
			inner = cmp.Or(inner, err)
			digestInput = appendDeterministic(append(append(digestInput[:0], rest...), others...), metadata,
				lbEndpointDescriptor)
			ep.fullHash = computeDigest(digestInput)
		}
	})
	a.ClusterLoadAssignment = &endpointv3.ClusterLoadAssignment{}
	err = cmp.Or(err, inner, proto.Unmarshal(rest, a.ClusterLoadAssignment))
	a.Endpoints = localities
	return a, err
}

// appendDeterministic appends the serialized message raw, of type m, to out
// with the entries of its maps sorted. istiod serializes map entries in a
// different order each time.
func appendDeterministic(out, raw []byte, m protoreflect.MessageDescriptor) []byte {
	var entries [][2]int // spans in out of the current map's entries
	var mapField protowire.Number
	for len(raw) > 0 {
		number, kind, tag := protowire.ConsumeTag(raw)
		length := protowire.ConsumeFieldValue(number, kind, raw[max(tag, 0):])
		if tag < 0 || length < 0 { // malformed; the decoder reports it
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
		out = appendDeterministic(out, value, fd.Message())
		if !fd.IsMap() {
			continue
		}
		if number != mapField {
			entries = entries[:0]
			mapField = number
		}
		entries = append(entries, [2]int{start, len(out)})
		if next, _, n := protowire.ConsumeTag(raw); len(entries) > 1 && (n < 0 || next != number) {
			sortByteRanges(out, entries)
		}
	}
	return out
}

// sortByteRanges reorders consecutive segments of b in place, so that their
// contents are in lexicographic order. Each element of parts holds the start
// and end offset of one segment.
func sortByteRanges(b []byte, parts [][2]int) {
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

// decodeLoadAssignmentLazily decodes the ClusterLoadAssignment in r, except for
// its endpoints, which stay serialized. If a [Validator] has already done this
// work, the first call returns that result and removes it from r. Later calls
// decode the resource again.
func (r Resource) decodeLoadAssignmentLazily() (*lazyLoadAssignment, error) {
	if r.lazyLoadAssignment != nil && r.lazyLoadAssignment.endpoints != nil {
		a := *r.lazyLoadAssignment
		*r.lazyLoadAssignment = lazyLoadAssignment{}
		return &a, nil
	}
	return splitLoadAssignment(r.Serialized)
}

// checkAssignment validates the serialized ClusterLoadAssignment raw and adds
// errors to ec. For a large, valid resource, it returns the partly decoded
// message, with the endpoints still serialized, so that the compiler need not
// decode it again. Otherwise the first result is nil.
func (va *Validator) checkAssignment(ec *errorCollector, name string, raw []byte) (*lazyLoadAssignment, error) {
	if len(raw) >= largeAssignmentBytes {
		if a, err := splitLoadAssignment(raw); err == nil && va.isValidLoadAssignment(name, a) {
			return a, nil
		}
	}
	// Validate the whole message to get precise error messages.
	return nil, va.decodeAndValidate(ec, TypeEndpoint, name, raw)
}

func (va *Validator) isValidLoadAssignment(name string, a *lazyLoadAssignment) bool {
	ec := &errorCollector{needsWalk: va.needsWalk}
	ec.checkResource(name, a.ClusterLoadAssignment)
	for _, s := range a.endpoints {
		h := va.validationCacheKey(validationCacheKindEndpoint, s.fullHash[:])
		if va.isKnownValid(h) {
			continue
		}
		ep := &endpointv3.LbEndpoint{}
		if proto.Unmarshal(s.protoBytes, ep) != nil {
			return false
		}
		ec.checkEndpoint(func() string { return "" }, ep, false)
		ec.checkMessage(ep)
		if len(ec.errs) > 0 {
			return false
		}
		va.markValid(h)
	}
	return len(ec.errs) == 0
}

// A compiledEndpoint is a cache entry for one compiled endpoint of a large
// ClusterLoadAssignment. The cache lets an EDS update recompile only the
// endpoints that changed.
type compiledEndpoint struct {
	endpoint      *compiled.Endpoint // nil if an earlier endpoint has the same address
	xdsFieldStats *fieldStats
}

// compileEndpointsIncrementally compiles the endpoints of the large
// ClusterLoadAssignment a and stores them in out. Unchanged endpoints are
// reused from the previous push, unless the cluster or an internal listener
// that they refer to has changed. The result counts the xDS fields that a sets,
// for the report of unsupported configuration.
// [clusterSettings.compileEndpoints] handles small resources.
func (co *compilation) compileEndpointsIncrementally(
	c *compiledCluster, out *compiled.Cluster, a *lazyLoadAssignment, from *depRecorder,
) (*fieldStats, error) {
	before := c.endpointCache
	if !co.listenersUnchanged(&c.dependencies) {
		before = nil
	}
	c.endpointCache = make(map[serializedConfigHash]compiledEndpoint, len(a.endpoints))
	usages := make([]*fieldStats, 0, len(a.endpoints)+1)
	usages = append(usages, co.fieldCounter.countFields(newAnyDecoder(), a.ClusterLoadAssignment))
	list := endpointBuilder{
		clusterSettings:       c.settings,
		cluster:               out,
		depRecorder:           from,
		seenEndpointKeys:      make(map[string]bool, len(a.endpoints)),
		clusterHasOneEndpoint: len(a.endpoints) == 1,
	}
	out.Endpoints = make([]*compiled.Endpoint, 0, len(a.endpoints))
	for _, s := range a.endpoints {
		entry := before[s.fullHash]
		if entry.endpoint != nil {
			list.addCachedEndpoint(entry.endpoint)
		} else {
			lb := &endpointv3.LbEndpoint{}
			if err := proto.Unmarshal(s.protoBytes, lb); err != nil {
				return nil, err
			}
			entry = compiledEndpoint{
				list.add(a.Endpoints[s.localityIndex], lb), co.fieldCounter.countFields(newAnyDecoder(), lb),
			}
		}
		c.endpointCache[s.fullHash] = entry
		usages = append(usages, entry.xdsFieldStats)
	}
	if before != nil {
		for _, t := range c.dependencies.listeners {
			from.lookupListener(t.listenerName)
		}
	}
	list.sortByPriority()
	return mergeXDSFieldStats(usages), nil
}
