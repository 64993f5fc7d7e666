package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// formatErrors returns the validation errors as sorted lines.
func formatErrors(ps []*ValidationError) string {
	var lines []string
	for _, p := range ps {
		lines = append(lines, p.Error())
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

// validateResourceAndChains returns the validation errors of a serialized
// resource, including those of its filter chains.
func (va *Validator) validateResourceAndChains(typeURL, name string, raw []byte) []*ValidationError {
	r, problems := va.ValidateUpdate(typeURL, name, Resource{Serialized: raw}, Resource{})
	return append(problems, filterChainValidationErrors(r)...)
}

// validateUncached is the reference implementation for testing the Validator.
// It validates a fully decoded message without caching.
func validateUncached(name string, m proto.Message) []*ValidationError {
	ec := &errorCollector{needsWalk: map[protoreflect.FullName]bool{}}
	if l, ok := m.(*listenerv3.Listener); ok {
		ec.checkListener(l, len(l.GetFilterChains()))
		seen := map[string]bool{}
		for i, c := range l.GetFilterChains() {
			if l.GetFilterChainMatcher() != nil {
				ec.checkChainName(i, c.GetName(), seen)
			}
			if len(c.GetFilters()) == 0 {
				ec.addError(fmt.Sprintf("filter_chains[%d].filters", i), "there is none")
			}
		}
	}
	ec.checkResource(name, m)
	return ec.errs
}

// TestCachedValidationMatchesUncached verifies that a Validator reports the
// same errors as validateUncached, regardless of the contents of its cache.
func TestCachedValidationMatchesUncached(t *testing.T) {
	base := loadSampleResources(t)
	old := NewResourceValidator()
	checked, bad, all := 0, 0, testutil.Scaled(1500)
	for seed := range uint64(all) {
		res := Resources{
			Listeners: maps.Clone(base.Listeners),
			Clusters:  maps.Clone(base.Clusters),
			Endpoints: maps.Clone(base.Endpoints),
		}
		if seed > 0 {
			corruptResources(res, seed)
		}
		for typeURL, set := range map[string]ResourceSet{
			TypeListener: res.Listeners,
			TypeCluster:  res.Clusters,
			TypeEndpoint: res.Endpoints,
		} {
			for name, r := range set {
				if seed > 0 && equalBytes(base.ByType(typeURL, false)[name].Serialized, r.Serialized) {
					continue
				}
				checked++
				m := NewMessage(typeURL)
				err := proto.Unmarshal(r.Serialized, m)
				before := base.ByType(typeURL, false)[name].Serialized
				replacing := NewResourceValidator()
				replacing.validateResourceAndChains(typeURL, name, before)
				for variant, va := range map[string]*Validator{
					"new": NewResourceValidator(), "old": old, "again": old, "replacing": replacing,
				} {
					var in []byte // the active version
					if variant == "replacing" {
						in = before
					}
					accepted, got := va.ValidateUpdate(typeURL, name, r, Resource{Serialized: in})
					got = append(got, filterChainValidationErrors(accepted)...)
					switch {
					case err != nil && !slices.ContainsFunc(got, func(p *ValidationError) bool {
						return strings.HasPrefix(p.Reason, "not a valid ")
					}):
						t.Errorf("seed %d, %s, %s checker: problems = %v, want a decoding error",
							seed, name, variant, got)
					case err != nil:
					case len(got) < maxValidationErrors && formatErrors(got) != formatErrors(validateUncached(name, m)):
						t.Errorf("seed %d, %s, %s checker: problems:\n%s\nwant those of the uncached validation:\n%s",
							seed, name, variant, formatErrors(got), formatErrors(validateUncached(name, m)))
					}
					if len(got) > 0 {
						bad++
					}
				}
			}
		}
	}
	if checked < all {
		t.Errorf("checked %d resources, want at least %d", checked, all)
	}
	if bad < all/3 || bad > 4*checked-all/3 {
		t.Errorf("got %d invalid results, want %d to %d", bad, all/3, 4*checked-all/3)
	}
}

func TestValidationCacheIsBounded(t *testing.T) {
	va := NewResourceValidator()
	for i := range uint64(3 * maxValidationCacheEntries) {
		va.markValid(i)
	}
	if got := len(va.validHashes) + len(va.olderValidConfigHashes); got > 2*maxValidationCacheEntries {
		t.Errorf("len(va.validHashes)+len(va.olderValidConfigHashes) = %v, want at most %v", got, 2*maxValidationCacheEntries)
	}
	if va.isKnownValid(0) {
		t.Error("isKnownValid(0) = true, want false")
	}
	if !va.isKnownValid(3*maxValidationCacheEntries - 1) {
		t.Error("isKnownValid(3*maxValidationCacheEntries-1) = false, want true")
	}
	if !va.isKnownValid(2 * maxValidationCacheEntries) {
		t.Error("isKnownValid(2*maxValidationCacheEntries) = false, want true")
	}
}

func BenchmarkCheck(b *testing.B) {
	res := generateMeshResources(b, 10_000)
	check := func(b *testing.B, va *Validator) {
		for typeURL, set := range map[string]ResourceSet{
			TypeListener: res.Listeners,
			TypeCluster:  res.Clusters,
			TypeEndpoint: res.Endpoints,
		} {
			for name, r := range set {
				if ps := va.validateResourceAndChains(typeURL, name, r.Serialized); len(ps) > 0 {
					b.Fatalf("validating %v: problems = %v, want none", name, ps)
				}
			}
		}
	}
	b.Run("first", func(b *testing.B) {
		for range b.N {
			check(b, NewResourceValidator())
		}
	})
	b.Run("listener again", func(b *testing.B) {
		c := NewResourceValidator()
		check(b, c)
		b.SetBytes(int64(len(res.Listeners["main_internal"].Serialized)))
		b.ResetTimer()
		for range b.N {
			c.validateResourceAndChains(TypeListener, "main_internal", res.Listeners["main_internal"].Serialized)
		}
	})
}
