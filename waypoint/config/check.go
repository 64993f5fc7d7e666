package config

import (
	"bytes"
	"errors"
	"fmt"
	"hash/maphash"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"

	matcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// Checker says what Envoy would not accept of serialised resources, and remembers the parts that it found good: at 10,000
// services one listener has 10,000 chains, of which a push changes one, and which differ in little else than their routes.
//
// A part is remembered by a hash of its bytes (maphash, with a seed of this process), and what has the hash of a good part is
// not looked at. Only the control plane, which we trust, sends parts, and of 2^64 hashes 2^18 are remembered. What a part is
// compiled to is another matter: there bytes are compared. A Checker is for one goroutine.
type Checker struct {
	seed maphash.Seed
	// good is what was found good lately, before what was so earlier.
	good, before map[uint64]struct{}
	walkable     map[protoreflect.FullName]bool
	cutter
}

// NewChecker returns a Checker that knows nothing.
func NewChecker() *Checker {
	return &Checker{seed: maphash.MakeSeed(), good: map[uint64]struct{}{}, walkable: map[protoreflect.FullName]bool{}}
}

// maxGood is how many parts are remembered in each of two generations. 10,000 services have 30,000 parts.
const maxGood = 1 << 17

func (c *Checker) hash(kind byte, parts ...[]byte) uint64 {
	var h maphash.Hash
	h.SetSeed(c.seed)
	_ = h.WriteByte(kind) // never fails
	for _, p := range parts {
		_, _ = h.Write(p) // never fails
	}
	return h.Sum64()
}

func (c *Checker) known(h uint64) bool {
	if _, ok := c.good[h]; ok {
		return true
	}
	if _, ok := c.before[h]; !ok {
		return false
	}
	c.remember(h)
	return true
}

func (c *Checker) remember(h uint64) {
	if len(c.good) >= maxGood {
		c.good, c.before = map[uint64]struct{}{}, c.good
	}
	c.good[h] = struct{}{}
}

// once runs a check, unless what has this hash is known to be good. It remembers what is.
func (c *Checker) once(v *validator, h uint64, check func()) {
	if c.known(h) {
		return
	}
	before := len(v.errs)
	if check(); len(v.errs) == before && before < maxProblems {
		c.remember(h)
	}
}

// The kinds of parts.
const (
	goodChain byte = iota
	goodRange
	goodManager
	goodCluster
	goodExtension
	goodEndpoint
)

var errNotCompiled = errors.New("unsupported resource type")

// ofChains returns what a Checker has against chains of a listener that it has accepted.
func ofChains(r Resource) (problems []*Invalid) {
	if r.cut != nil {
		for i := range r.cut.chains {
			own, _ := errors.AsType[invalids](r.cut.chains[i].invalid)
			problems = append(problems, own...)
		}
	}
	return problems
}

// Accept checks a resource that is to take the place of one that was accepted before, old (its zero: of none). Without problems it
// returns the resource for the compiler. A listener is also taken when some of its chains are not good: the compiler refuses these by
// themselves, so that the others come into force.
func (c *Checker) Accept(typeURL, name string, r, old Resource) (Resource, []*Invalid) {
	if r.Fields != nil && typeURL != TypeListener { // only listeners are large as a rule
		r = Resource{Raw: bytes.Join(r.Fields, nil)}
	}
	v := &validator{walkable: c.walkable}
	v.extension = func(a *anypb.Any) bool { return c.extension(v, a) }
	var err error
	switch typeURL {
	case TypeListener:
		r.cut, err = c.listener(v, name, r, old)
	case TypeCluster:
		err = c.cluster(v, name, r.Raw)
	case TypeEndpoint:
		r.apart, err = c.assignment(v, name, r.Raw)
	default:
		err = c.whole(v, typeURL, name, r.Raw)
	}
	if err != nil {
		return Resource{}, []*Invalid{{Reason: "not a valid " + typeName(typeURL) + ": " + err.Error()}}
	}
	if len(v.errs) > 0 {
		return Resource{}, append(v.errs, ofChains(r)...)
	}
	return r, nil
}

// whole checks a resource of which no parts are remembered but its extensions.
func (c *Checker) whole(v *validator, typeURL, name string, raw []byte) error {
	m := NewMessage(typeURL)
	if m == nil {
		return errNotCompiled
	}
	if err := proto.Unmarshal(raw, m); err != nil {
		return err
	}
	v.resource(name, m)
	return nil
}

func (c *Checker) listener(v *validator, name string, r, old Resource) (*listenerCut, error) {
	var before []chainField
	if old.cut != nil {
		before = old.cut.chains
	}
	l, chains, err := splitListener(r.parts(), before)
	if err != nil {
		return nil, err
	}
	v.identity(name, l)
	v.listener(l, len(chains))
	names := make(map[uint64]struct{}, len(chains))
	for i := range chains {
		ch := &chains[i]
		if !ch.good { // else it was so in the old listener
			raw := ch.raw()
			if h := c.hash(goodChain, raw); !c.known(h) {
				ch.invalid = c.chain(v, i, raw, h)
			}
			ch.name, ch.good = c.name(raw), ch.invalid == nil
		}
		names[ch.name] = struct{}{}
	}
	if _, unnamed := names[0]; l.GetFilterChainMatcher() != nil && (unnamed || len(names) < len(chains)) {
		seen := map[string]bool{}
		for i := range chains {
			v.chain(i, string(chainName(chains[i].raw())), seen)
		}
	}
	v.check(l)
	return &listenerCut{listener: l, chains: chains}, nil
}

// name returns the hash of a chain's name: 0 if it has none.
func (c *Checker) name(chain []byte) uint64 {
	name := chainName(chain)
	if len(name) == 0 {
		return 0
	}
	return maphash.Bytes(c.seed, name)
}

// chain checks a chain whose hash is not known.
func (c *Checker) chain(v *validator, i int, raw []byte, h uint64) error {
	fc, err := decodeChain(raw)
	if err != nil {
		return invalids{{Field: fmt.Sprintf("filter_chains[%d]", i), Reason: err.Error()}}
	}
	others := v.errs
	defer func() { v.errs = others }()
	v.errs = nil
	if v.wholeChain(i, fc); len(v.errs) > 0 {
		return invalids(v.errs)
	}
	c.remember(h)
	return nil
}

func (c *Checker) cluster(v *validator, name string, raw []byte) error {
	if _, _, err := c.cut(raw, ownFields); err != nil {
		return err
	}
	h := c.hash(goodCluster, c.rest)
	if !c.known(h) {
		if err := c.whole(v, TypeCluster, name, raw); err != nil {
			return err
		}
		if len(v.errs) == 0 {
			c.remember(h)
		}
		return nil
	}
	// The rules of the messages are about one field at a time: what is known to be good need not be there.
	own, rest := &clusterv3.Cluster{}, &clusterv3.Cluster{}
	if err := proto.Unmarshal(c.own, own); err != nil {
		return err
	}
	if err := proto.Unmarshal(c.rest, rest); err != nil {
		return err
	}
	v.identity(name, own)
	v.cluster(own, rest)
	v.check(own)
	return nil
}

// extension checks an Any of which parts are remembered. It returns false for others.
func (c *Checker) extension(v *validator, a *anypb.Any) bool {
	switch typeName(a.GetTypeUrl()) {
	case typeManager:
		return c.manager(v, a)
	case typeIPMatcher:
		return c.ranges(v, a)
	}
	c.once(v, c.hash(goodExtension, []byte(a.GetTypeUrl()), []byte{0}, a.GetValue()), func() { v.any(a) })
	return true
}

// manager checks the routes of a manager that is good without them.
func (c *Checker) manager(v *validator, a *anypb.Any) bool {
	if _, _, err := c.cut(a.GetValue(), routeFields); err != nil {
		return false
	}
	routes := &hcmv3.HttpConnectionManager{}
	if proto.Unmarshal(c.own, routes) != nil || routes.GetRouteConfig() == nil {
		return false
	}
	h := c.hash(goodManager, c.rest)
	if !c.known(h) {
		c.once(v, h, func() { v.any(a) })
		return true
	}
	v.checkAt(step{field: "route_config", index: noIndex}, routes.GetRouteConfig())
	return true
}

// ranges checks an IPMatcher by its ranges.
func (c *Checker) ranges(v *validator, a *anypb.Any) bool {
	before, i := len(v.errs), 0
	rest, err := eachField(a.GetValue(), rangesField, func(_, raw []byte) {
		c.once(v, c.hash(goodRange, raw), func() {
			r := &matcherv3.IPMatcher_IPRangeMatcher{}
			if err := proto.Unmarshal(raw, r); err != nil {
				v.add("", "%v", err) // what is not valid in itself is said of the whole, below
				return
			}
			v.checkAt(step{field: "range_matchers", index: i}, r)
		})
		i++
	})
	if err == nil && len(rest) == 0 && len(v.errs) == before && i > 0 {
		return true
	}
	v.errs = v.errs[:before]
	return false // as it is, with the words for it
}
