package config

import (
	"bytes"
	"errors"
	"hash/maphash"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"

	matcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
)

// A Validator checks serialized xDS resources for the errors that would make
// Envoy reject them. It is not safe for concurrent use.
//
// To be fast, it caches which parts of a resource, such as endpoints, are valid,
// and does not check those parts again. It leaves the filter chains of a listener
// to the compiler, which decodes them anyway.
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
		hashSeed:    maphash.MakeSeed(),
		validHashes: map[uint64]struct{}{},
		needsWalk:   map[protoreflect.FullName]bool{},
	}
}

// maxValidationCacheEntries limits the Validator's cache of configuration
// parts, such as IP ranges, that are known to be valid. The cache consists
// of a recent and an older set of hashes, and this is the capacity of each. A
// mesh of 10,000 Services has 30,000 parts.
const maxValidationCacheEntries = 1 << 17

func (va *Validator) validationCacheKey(kind byte, parts ...[]byte) uint64 {
	var h maphash.Hash
	h.SetSeed(va.hashSeed)
	_ = h.WriteByte(kind) // never fails
	for _, p := range parts {
		_, _ = h.Write(p) // never fails
	}
	return h.Sum64()
}

func (va *Validator) isKnownValid(h uint64) bool {
	if _, ok := va.validHashes[h]; ok {
		return true
	}
	if _, ok := va.olderValidConfigHashes[h]; !ok {
		return false
	}
	va.markValid(h)
	return true
}

func (va *Validator) markValid(h uint64) {
	if len(va.validHashes) >= maxValidationCacheEntries {
		va.olderValidConfigHashes = va.validHashes
		va.validHashes = map[uint64]struct{}{}
	}
	va.validHashes[h] = struct{}{}
}

// validateCached calls the function check unless the piece of configuration
// with hash h is known to be valid. If that function adds no error to ec, h is
// cached as valid.
func (va *Validator) validateCached(ec *errorCollector, h uint64, check func()) {
	if va.isKnownValid(h) {
		return
	}
	before := len(ec.errs)
	check()
	if len(ec.errs) == before && before < maxValidationErrors {
		va.markValid(h)
	}
}

// These constants identify the kinds of configuration whose validation result
// is cached. The kind is hashed together with the serialized bytes.
const (
	validationCacheKindIPRange byte = iota
	validationCacheKindCluster
	validationCacheKindExtension
	validationCacheKindEndpoint
)

var errUnsupportedType = errors.New("unsupported resource type")

// filterChainValidationErrors returns the errors in the filter chains of the
// listener r, which a Validator has decoded.
func filterChainValidationErrors(r Resource) (problems []*ValidationError) {
	if r.lazyListener == nil {
		return nil
	}
	needsWalk := map[protoreflect.FullName]bool{}
	for i, chain := range r.lazyListener.rawChains {
		ec := &errorCollector{needsWalk: needsWalk}
		if ec.checkChain(i, chain.messageBytes()) != nil {
			problems = append(problems, ec.errs...)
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
// active. Invalid telemetry and tuning settings are dropped, and the compiler
// reports them.
func (va *Validator) ValidateUpdate(typeURL, name string, r, old Resource) (Resource, []*ValidationError) {
	// Normally only listeners are large.
	if r.Fields != nil && typeURL != TypeListener {
		r.Serialized = bytes.Join(r.Fields, nil)
		r.Fields = nil
	}
	ec := &errorCollector{needsWalk: va.needsWalk}
	ec.onExtension = func(a *anypb.Any) bool {
		// The compiler validates the edit of an extension. Rejecting it here would
		// keep its old version next to the new versions of other extensions.
		isEdit := typeURL == TypeExtension && old.Serialized != nil
		return (isEdit && isExtensionType(messageNameFromURL(a.GetTypeUrl()))) || va.checkExtension(ec, a)
	}
	var err error
	switch typeURL {
	case TypeListener:
		r.lazyListener, err = va.checkListener(ec, name, r, old)
	case TypeCluster:
		err = va.checkCluster(ec, name, r.Serialized)
	case TypeEndpoint:
		r.lazyLoadAssignment, err = va.checkAssignment(ec, name, r.Serialized)
	default:
		err = va.decodeAndValidate(ec, typeURL, name, r.Serialized)
	}
	if err != nil {
		return Resource{},
			[]*ValidationError{{Reason: "not a valid " + messageNameFromURL(typeURL) + ": " + err.Error()}}
	}
	if len(ec.errs) > 0 {
		if rest, changed := withoutInvalidSettings(typeURL, r); changed {
			return va.ValidateUpdate(typeURL, name, rest, old)
		}
		return Resource{}, append(ec.errs, filterChainValidationErrors(r)...)
	}
	return r, nil
}

// decodeAndValidate decodes the serialized xDS resource raw and validates it.
// Validation errors are added to ec. The returned error reports an unsupported
// type or a decoding failure. Nested extension configurations that are cached
// as valid are skipped, and everything else is checked in full.
func (va *Validator) decodeAndValidate(ec *errorCollector, typeURL, name string, raw []byte) error {
	m := NewMessage(typeURL)
	if m == nil {
		return errUnsupportedType
	}
	if err := proto.Unmarshal(raw, m); err != nil {
		return err
	}
	ec.checkResource(name, m)
	return nil
}

func (va *Validator) checkListener(ec *errorCollector, name string, r, old Resource) (*lazyDecodedListener, error) {
	var before []rawChain
	if old.lazyListener != nil {
		before = old.lazyListener.rawChains
	}
	l, chains, err := decodeListenerExceptChains(r.serializedChunks(), before)
	if err != nil {
		return nil, err
	}
	ec.checkResourceName(name, l)
	ec.checkListener(l, len(chains))
	names := make(map[uint64]struct{}, len(chains))
	for i := range chains {
		ch := &chains[i]
		if ch.nameHash == 0 { // otherwise known from the old listener
			ch.nameHash = va.computeFilterChainNameHash(ch.messageBytes())
		}
		names[ch.nameHash] = struct{}{}
	}
	if _, unnamed := names[0]; l.GetFilterChainMatcher() != nil && (unnamed || len(names) < len(chains)) {
		seen := map[string]bool{}
		for i := range chains {
			ec.checkChainName(i, string(chainName(chains[i].messageBytes())), seen)
		}
	}
	ec.checkMessage(l)
	return &lazyDecodedListener{listener: l, rawChains: chains}, nil
}

// computeFilterChainNameHash returns the hash of a serialized filter chain's
// name, or 0 if it has no name.
func (va *Validator) computeFilterChainNameHash(chain []byte) uint64 {
	name := chainName(chain)
	if len(name) == 0 {
		return 0
	}
	return maphash.Bytes(va.hashSeed, name)
}

func (va *Validator) checkCluster(ec *errorCollector, name string, raw []byte) error {
	if _, _, err := va.partition(raw, uniqueClusterFields); err != nil {
		return err
	}
	h := va.validationCacheKey(validationCacheKindCluster, va.remainingFields)
	if !va.isKnownValid(h) {
		if err := va.decodeAndValidate(ec, TypeCluster, name, raw); err != nil {
			return err
		}
		if len(ec.errs) == 0 {
			va.markValid(h)
		}
		return nil
	}
	// The generated protobuf rules apply to one field at a time, so the fields
	// that are known to be valid can be omitted.
	own, rest := &clusterv3.Cluster{}, &clusterv3.Cluster{}
	if err := proto.Unmarshal(va.selectedFields, own); err != nil {
		return err
	}
	if err := proto.Unmarshal(va.remainingFields, rest); err != nil {
		return err
	}
	ec.checkResourceName(name, own)
	ec.checkCluster(clusterParts{unique: own, shared: rest})
	ec.checkMessage(own)
	return nil
}

// checkExtension validates the extension configuration a, such as a filter's
// typed_config, and adds errors to ec. It skips the parts that an earlier call
// found valid. It returns false if it cannot split the configuration into
// cacheable parts. The caller must then validate the whole configuration.
func (va *Validator) checkExtension(ec *errorCollector, a *anypb.Any) bool {
	if messageNameFromURL(a.GetTypeUrl()) == typeIPMatcher {
		return va.isValidIPMatcher(ec, a)
	}
	va.validateCached(ec,
		va.validationCacheKey(validationCacheKindExtension, []byte(a.GetTypeUrl()), []byte{0}, a.GetValue()),
		func() { ec.checkAny(a) })
	return true
}

// isValidIPMatcher validates the serialized IPMatcher in the given Any one IP
// range at a time, and skips the ranges that are cached as valid. It returns
// true if the whole matcher is valid. Otherwise the caller must validate the
// matcher without the cache, which yields precise error messages.
func (va *Validator) isValidIPMatcher(ec *errorCollector, a *anypb.Any) bool {
	before, i := len(ec.errs), 0
	rest, err := extractProtoFields(a.GetValue(), rangeMatchersFieldNumber, func(_, raw []byte) {
		va.validateCached(ec, va.validationCacheKey(validationCacheKindIPRange, raw), func() {
			r := &matcherv3.IPMatcher_IPRangeMatcher{}
			if err := proto.Unmarshal(raw, r); err != nil {
				ec.addError("", "%v", err) // discarded below; the caller reports it
				return
			}
			ec.checkNestedMessage(fieldPathSegment{field: "range_matchers", listIndex: i}, r)
		})
		i++
	})
	if err == nil && len(rest) == 0 && len(ec.errs) == before && i > 0 {
		return true
	}
	ec.errs = ec.errs[:before]
	return false // the caller produces precise messages
}
