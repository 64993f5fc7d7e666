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
	recentValid, olderValid map[uint64]struct{}
	needsWalk               map[protoreflect.FullName]bool
	fieldSplitter
}

// NewChecker returns a Checker that knows nothing.
func NewChecker() *Checker {
	return &Checker{
		seed: maphash.MakeSeed(), recentValid: map[uint64]struct{}{}, needsWalk: map[protoreflect.FullName]bool{},
	}
}

// maxGood is how many parts are remembered in each of two generations. 10,000 services have 30,000 parts.
const maxValidHashes = 1 << 17

func (c *Checker) hash(kind byte, parts ...[]byte) uint64 {
	var h maphash.Hash
	h.SetSeed(c.seed)
	_ = h.WriteByte(kind) // never fails
	for _, p := range parts {
		_, _ = h.Write(p) // never fails
	}
	return h.Sum64()
}

func (c *Checker) isKnownValid(h uint64) bool {
	if _, ok := c.recentValid[h]; ok {
		return true
	}
	if _, ok := c.olderValid[h]; !ok {
		return false
	}
	c.markValid(h)
	return true
}

func (c *Checker) markValid(h uint64) {
	if len(c.recentValid) >= maxValidHashes {
		c.recentValid, c.olderValid = map[uint64]struct{}{}, c.recentValid
	}
	c.recentValid[h] = struct{}{}
}

// once runs a check, unless what has this hash is known to be good. It remembers what is.
func (c *Checker) checkOnce(v *validator, h uint64, check func()) {
	if c.isKnownValid(h) {
		return
	}
	before := len(v.errs)
	if check(); len(v.errs) == before && before < maxValidationErrors {
		c.markValid(h)
	}
}

// The kinds of parts.
const (
	kindChain byte = iota
	kindIPRange
	kindManager
	kindCluster
	kindExtension
	kindEndpoint
)

var errUnsupportedType = errors.New("unsupported resource type")

// ofChains returns what a Checker has against chains of a listener that it has accepted.
func chainErrors(r Resource) (problems []*ValidationError) {
	if r.splitListener != nil {
		for i := range r.splitListener.chains {
			own, _ := errors.AsType[validationErrors](r.splitListener.chains[i].validationErr)
			problems = append(problems, own...)
		}
	}
	return problems
}

// Accept checks a resource that is to take the place of one that was accepted before, old (its zero: of none). Without problems it
// returns the resource for the compiler. A listener is also taken when some of its chains are not good: the compiler refuses these by
// themselves, so that the others come into force.
func (c *Checker) Accept(typeURL, name string, r, old Resource) (Resource, []*ValidationError) {
	if r.RawFields != nil && typeURL != TypeListener { // only listeners are large as a rule
		r = Resource{Raw: bytes.Join(r.RawFields, nil)}
	}
	v := &validator{needsWalk: c.needsWalk}
	v.onExtension = func(a *anypb.Any) bool { return c.checkExtension(v, a) }
	var err error
	switch typeURL {
	case TypeListener:
		r.splitListener, err = c.checkListener(v, name, r, old)
	case TypeCluster:
		err = c.checkCluster(v, name, r.Raw)
	case TypeEndpoint:
		r.splitAssignment, err = c.checkAssignment(v, name, r.Raw)
	default:
		err = c.checkMessage(v, typeURL, name, r.Raw)
	}
	if err != nil {
		return Resource{}, []*ValidationError{{Reason: "not a valid " + typeName(typeURL) + ": " + err.Error()}}
	}
	if len(v.errs) > 0 {
		return Resource{}, append(v.errs, chainErrors(r)...)
	}
	return r, nil
}

// whole checks a resource of which no parts are remembered but its extensions.
func (c *Checker) checkMessage(v *validator, typeURL, name string, raw []byte) error {
	m := NewMessage(typeURL)
	if m == nil {
		return errUnsupportedType
	}
	if err := proto.Unmarshal(raw, m); err != nil {
		return err
	}
	v.checkResource(name, m)
	return nil
}

func (c *Checker) checkListener(v *validator, name string, r, old Resource) (*listenerParts, error) {
	var before []rawChain
	if old.splitListener != nil {
		before = old.splitListener.chains
	}
	l, chains, err := splitListener(r.rawParts(), before)
	if err != nil {
		return nil, err
	}
	v.checkResourceName(name, l)
	v.checkListener(l, len(chains))
	names := make(map[uint64]struct{}, len(chains))
	for i := range chains {
		ch := &chains[i]
		if !ch.valid { // else it was so in the old listener
			raw := ch.message()
			if h := c.hash(kindChain, raw); !c.isKnownValid(h) {
				ch.validationErr = c.checkChain(v, i, raw, h)
			}
			ch.nameHash, ch.valid = c.hashChainName(raw), ch.validationErr == nil
		}
		names[ch.nameHash] = struct{}{}
	}
	if _, unnamed := names[0]; l.GetFilterChainMatcher() != nil && (unnamed || len(names) < len(chains)) {
		seen := map[string]bool{}
		for i := range chains {
			v.checkChainName(i, string(chainName(chains[i].message())), seen)
		}
	}
	v.checkMessage(l)
	return &listenerParts{listener: l, chains: chains}, nil
}

// name returns the hash of a chain's name: 0 if it has none.
func (c *Checker) hashChainName(chain []byte) uint64 {
	name := chainName(chain)
	if len(name) == 0 {
		return 0
	}
	return maphash.Bytes(c.seed, name)
}

// chain checks a chain whose hash is not known.
func (c *Checker) checkChain(v *validator, i int, raw []byte, h uint64) error {
	fc, err := decodeChain(raw)
	if err != nil {
		return validationErrors{{Field: fmt.Sprintf("filter_chains[%d]", i), Reason: err.Error()}}
	}
	others := v.errs
	defer func() { v.errs = others }()
	v.errs = nil
	if v.checkChain(i, fc); len(v.errs) > 0 {
		return validationErrors(v.errs)
	}
	c.markValid(h)
	return nil
}

func (c *Checker) checkCluster(v *validator, name string, raw []byte) error {
	if _, _, err := c.split(raw, perClusterFields); err != nil {
		return err
	}
	h := c.hash(kindCluster, c.rest)
	if !c.isKnownValid(h) {
		if err := c.checkMessage(v, TypeCluster, name, raw); err != nil {
			return err
		}
		if len(v.errs) == 0 {
			c.markValid(h)
		}
		return nil
	}
	// The rules of the messages are about one field at a time: what is known to be good need not be there.
	own, rest := &clusterv3.Cluster{}, &clusterv3.Cluster{}
	if err := proto.Unmarshal(c.selected, own); err != nil {
		return err
	}
	if err := proto.Unmarshal(c.rest, rest); err != nil {
		return err
	}
	v.checkResourceName(name, own)
	v.checkCluster(own, rest)
	v.checkMessage(own)
	return nil
}

// extension checks an Any of which parts are remembered. It returns false for others.
func (c *Checker) checkExtension(v *validator, a *anypb.Any) bool {
	switch typeName(a.GetTypeUrl()) {
	case typeHCM:
		return c.checkManager(v, a)
	case typeIPMatcher:
		return c.checkIPMatcher(v, a)
	}
	c.checkOnce(v, c.hash(kindExtension, []byte(a.GetTypeUrl()), []byte{0}, a.GetValue()), func() { v.checkAny(a) })
	return true
}

// manager checks the routes of a manager that is good without them.
func (c *Checker) checkManager(v *validator, a *anypb.Any) bool {
	if _, _, err := c.split(a.GetValue(), routeFields); err != nil {
		return false
	}
	routes := &hcmv3.HttpConnectionManager{}
	if proto.Unmarshal(c.selected, routes) != nil || routes.GetRouteConfig() == nil {
		return false
	}
	h := c.hash(kindManager, c.rest)
	if !c.isKnownValid(h) {
		c.checkOnce(v, h, func() { v.checkAny(a) })
		return true
	}
	v.checkAt(pathSegment{field: "route_config", index: noIndex}, routes.GetRouteConfig())
	return true
}

// ranges checks an IPMatcher by its ranges.
func (c *Checker) checkIPMatcher(v *validator, a *anypb.Any) bool {
	before, i := len(v.errs), 0
	rest, err := extractFields(a.GetValue(), rangeMatchersField, func(_, raw []byte) {
		c.checkOnce(v, c.hash(kindIPRange, raw), func() {
			r := &matcherv3.IPMatcher_IPRangeMatcher{}
			if err := proto.Unmarshal(raw, r); err != nil {
				v.addError("", "%v", err) // what is not valid in itself is said of the whole, below
				return
			}
			v.checkAt(pathSegment{field: "range_matchers", index: i}, r)
		})
		i++
	})
	if err == nil && len(rest) == 0 && len(v.errs) == before && i > 0 {
		return true
	}
	v.errs = v.errs[:before]
	return false // as it is, with the words for it
}
