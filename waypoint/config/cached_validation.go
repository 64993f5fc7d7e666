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

// A Validator checks serialized xDS resources for the errors that would make
// Envoy reject them. It is not safe for concurrent use.
//
// To be fast, it caches which parts of a resource, such as filter chains, are
// valid, and does not check those parts again. With 10,000 Services, one
// listener has 10,000 filter chains that differ mainly in their routes. A push
// usually changes only one chain.
//
// The cache stores only a hash of each part (maphash with a per-process seed),
// so a hash collision would skip validation. The risk is acceptable because
// only the trusted control plane sends resources, and the cache holds at most
// 2^18 of the 2^64 possible hashes. The compiler's own cache compares the
// actual bytes.
type Validator struct {
	hashSeed maphash.Seed
	// validHashes and olderValidConfigHashes are the two generations of the
	// cache of valid parts.
	validHashes, olderValidConfigHashes map[uint64]struct{}
	needsWalk                           map[protoreflect.FullName]bool
	serializedProtoSplitter
}

// NewResourceValidator returns a Validator with an empty cache.
func NewResourceValidator() *Validator {
	return &Validator{
		hashSeed: maphash.MakeSeed(), validHashes: map[uint64]struct{}{},
		needsWalk: map[protoreflect.FullName]bool{},
	}
}

// maxValidationCacheEntries limits the Validator's cache of configuration
// parts, such as filter chains, that are known to be valid. The cache consists
// of a recent and an older set of hashes, and this is the capacity of each. A
// mesh of 10,000 Services has 30,000 parts.
const maxValidationCacheEntries = 1 << 17

func (c *Validator) validationCacheKey(kind byte, parts ...[]byte) uint64 {
	var h maphash.Hash
	h.SetSeed(c.hashSeed)
	_ = h.WriteByte(kind) // never fails
	for _, p := range parts {
		_, _ = h.Write(p) // never fails
	}
	return h.Sum64()
}

func (c *Validator) isKnownValid(h uint64) bool {
	if _, ok := c.validHashes[h]; ok {
		return true
	}
	if _, ok := c.olderValidConfigHashes[h]; !ok {
		return false
	}
	c.markValid(h)
	return true
}

func (c *Validator) markValid(h uint64) {
	if len(c.validHashes) >= maxValidationCacheEntries {
		c.validHashes, c.olderValidConfigHashes = map[uint64]struct{}{}, c.validHashes
	}
	c.validHashes[h] = struct{}{}
}

// validateCached calls the function check unless the piece of configuration
// with hash h is known to be valid. If that function adds no error to v, h is
// cached as valid.
func (c *Validator) validateCached(v *errorCollector, h uint64, check func()) {
	if c.isKnownValid(h) {
		return
	}
	before := len(v.errs)
	if check(); len(v.errs) == before && before < maxValidationErrors {
		c.markValid(h)
	}
}

// These constants identify the kinds of configuration whose validation result
// is cached. The kind is hashed together with the serialized bytes.
const (
	validationCacheKindChain byte = iota
	validationCacheKindIPRange
	validationCacheKindHCM
	validationCacheKindCluster
	validationCacheKindExtension
	validationCacheKindEndpoint
)

var errUnsupportedType = errors.New("unsupported resource type")

// filterChainValidationErrors returns the errors that a Validator found in
// individual filter chains of the listener r.
func filterChainValidationErrors(r Resource) (problems []*ValidationError) {
	if r.lazyListener != nil {
		for i := range r.lazyListener.rawChains {
			own, _ := errors.AsType[multiValidationError](r.lazyListener.rawChains[i].validationErr)
			problems = append(problems, own...)
		}
	}
	return problems
}

// ValidateUpdate validates a new version r of an xDS resource. old is the
// previously accepted version, or the zero Resource if there is none.
// ValidateUpdate returns either the resource to pass to the compiler or the
// validation errors.
//
// A listener is accepted even if some of its filter chains are invalid. The
// compiler makes only those chains fail closed, so that the other chains become
// active.
func (c *Validator) ValidateUpdate(typeURL, name string, r, old Resource) (Resource, []*ValidationError) {
	// Normally only listeners are large.
	if r.Fields != nil && typeURL != TypeListener {
		r = Resource{Serialized: bytes.Join(r.Fields, nil)}
	}
	v := &errorCollector{needsWalk: c.needsWalk}
	v.onExtension = func(a *anypb.Any) bool { return c.checkExtension(v, a) }
	var err error
	switch typeURL {
	case TypeListener:
		r.lazyListener, err = c.checkListener(v, name, r, old)
	case TypeCluster:
		err = c.checkCluster(v, name, r.Serialized)
	case TypeEndpoint:
		r.lazyLoadAssignment, err = c.checkAssignment(v, name, r.Serialized)
	default:
		err = c.decodeAndValidate(v, typeURL, name, r.Serialized)
	}
	if err != nil {
		return Resource{},
			[]*ValidationError{{Reason: "not a valid " + messageNameFromURL(typeURL) + ": " + err.Error()}}
	}
	if len(v.errs) > 0 {
		return Resource{}, append(v.errs, filterChainValidationErrors(r)...)
	}
	return r, nil
}

// decodeAndValidate decodes the serialized xDS resource raw and validates it.
// Validation errors are added to v. The returned error reports an unsupported
// type or a decoding failure. Nested extension configurations that are cached
// as valid are skipped, and everything else is checked in full.
func (c *Validator) decodeAndValidate(v *errorCollector, typeURL, name string, raw []byte) error {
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

func (c *Validator) checkListener(v *errorCollector, name string, r, old Resource) (*lazyDecodedListener, error) {
	var before []rawChain
	if old.lazyListener != nil {
		before = old.lazyListener.rawChains
	}
	l, chains, err := decodeListenerExceptChains(r.serializedChunks(), before)
	if err != nil {
		return nil, err
	}
	v.checkResourceName(name, l)
	v.checkListener(l, len(chains))
	names := make(map[uint64]struct{}, len(chains))
	for i := range chains {
		ch := &chains[i]
		if !ch.passedValidation { // otherwise validated in the old listener
			raw := ch.messageBytes()
			if h := c.validationCacheKey(validationCacheKindChain, raw); !c.isKnownValid(h) {
				ch.validationErr = c.validateFilterChain(v, i, raw, h)
			}
			ch.nameHash, ch.passedValidation = c.computeFilterChainNameHash(raw), ch.validationErr == nil
		}
		names[ch.nameHash] = struct{}{}
	}
	if _, unnamed := names[0]; l.GetFilterChainMatcher() != nil && (unnamed || len(names) < len(chains)) {
		seen := map[string]bool{}
		for i := range chains {
			v.checkChainName(i, string(chainName(chains[i].messageBytes())), seen)
		}
	}
	v.checkMessage(l)
	return &lazyDecodedListener{listener: l, rawChains: chains}, nil
}

// computeFilterChainNameHash returns the hash of a serialized filter chain's
// name, or 0 if it has no name.
func (c *Validator) computeFilterChainNameHash(chain []byte) uint64 {
	name := chainName(chain)
	if len(name) == 0 {
		return 0
	}
	return maphash.Bytes(c.hashSeed, name)
}

// validateFilterChain validates the serialized filter chain raw and returns its
// errors, without adding them to v. i is the chain's index in its listener, for
// error messages. If the chain is valid, its hash h is added to the cache of
// valid chains.
func (c *Validator) validateFilterChain(v *errorCollector, i int, raw []byte, h uint64) error {
	fc, err := decodeChain(raw)
	if err != nil {
		return multiValidationError{{Field: fmt.Sprintf("filter_chains[%d]", i), Reason: err.Error()}}
	}
	others := v.errs
	defer func() { v.errs = others }()
	v.errs = nil
	if v.checkChain(i, fc); len(v.errs) > 0 {
		return multiValidationError(v.errs)
	}
	c.markValid(h)
	return nil
}

func (c *Validator) checkCluster(v *errorCollector, name string, raw []byte) error {
	if _, _, err := c.partition(raw, uniqueClusterFields); err != nil {
		return err
	}
	h := c.validationCacheKey(validationCacheKindCluster, c.remainingFields)
	if !c.isKnownValid(h) {
		if err := c.decodeAndValidate(v, TypeCluster, name, raw); err != nil {
			return err
		}
		if len(v.errs) == 0 {
			c.markValid(h)
		}
		return nil
	}
	// The generated protobuf rules apply to one field at a time, so the fields
	// that are known to be valid can be omitted.
	own, rest := &clusterv3.Cluster{}, &clusterv3.Cluster{}
	if err := proto.Unmarshal(c.selectedFields, own); err != nil {
		return err
	}
	if err := proto.Unmarshal(c.remainingFields, rest); err != nil {
		return err
	}
	v.checkResourceName(name, own)
	v.checkCluster(own, rest)
	v.checkMessage(own)
	return nil
}

// checkExtension validates the extension configuration a, such as a filter's
// typed_config, and adds errors to v. It skips the parts that an earlier call
// found valid. It returns false if it cannot split the configuration into
// cacheable parts. The caller must then validate the whole configuration.
func (c *Validator) checkExtension(v *errorCollector, a *anypb.Any) bool {
	switch messageNameFromURL(a.GetTypeUrl()) {
	case typeHCM:
		return c.checkHCM(v, a)
	case typeIPMatcher:
		return c.isValidIPMatcher(v, a)
	}
	c.validateCached(v,
		c.validationCacheKey(validationCacheKindExtension, []byte(a.GetTypeUrl()), []byte{0}, a.GetValue()),
		func() { v.checkAny(a) })
	return true
}

// checkHCM validates the HttpConnectionManager in a, and adds errors to v. If
// all settings other than the routes were found valid earlier, only the routes
// are validated. checkHCM returns false, and validates nothing, if the message
// is malformed or has no inline route_config.
func (c *Validator) checkHCM(v *errorCollector, a *anypb.Any) bool {
	if _, _, err := c.partition(a.GetValue(), hcmRouteFieldNumbers); err != nil {
		return false
	}
	routes := &hcmv3.HttpConnectionManager{}
	if proto.Unmarshal(c.selectedFields, routes) != nil || routes.GetRouteConfig() == nil {
		return false
	}
	h := c.validationCacheKey(validationCacheKindHCM, c.remainingFields)
	if !c.isKnownValid(h) {
		c.validateCached(v, h, func() { v.checkAny(a) })
		return true
	}
	v.checkNestedMessage(fieldPathSegment{field: "route_config", listIndex: noListIndex}, routes.GetRouteConfig())
	return true
}

// isValidIPMatcher validates the serialized IPMatcher in the given Any one IP
// range at a time, and skips the ranges that are cached as valid. It returns
// true if the whole matcher is valid. Otherwise the caller must validate the
// matcher without the cache, which yields precise error messages.
func (c *Validator) isValidIPMatcher(v *errorCollector, a *anypb.Any) bool {
	before, i := len(v.errs), 0
	rest, err := extractProtoFields(a.GetValue(), rangeMatchersFieldNumber, func(_, raw []byte) {
		c.validateCached(v, c.validationCacheKey(validationCacheKindIPRange, raw), func() {
			r := &matcherv3.IPMatcher_IPRangeMatcher{}
			if err := proto.Unmarshal(raw, r); err != nil {
				v.addError("", "%v", err) // discarded below; the caller reports it
				return
			}
			v.checkNestedMessage(fieldPathSegment{field: "range_matchers", listIndex: i}, r)
		})
		i++
	})
	if err == nil && len(rest) == 0 && len(v.errs) == before && i > 0 {
		return true
	}
	v.errs = v.errs[:before]
	return false // the caller produces precise messages
}
