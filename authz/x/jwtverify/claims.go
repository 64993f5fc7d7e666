package jwtverify

import (
	"bytes"
	"encoding/json"
	"maps"
	"math"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
)

// Claims returns the token's claims as package encoding/json decodes them, except
// that an integer beyond 2^53 is a [json.Number]. No claim is split. The result is
// a copy, which the caller may change. Claims is safe for concurrent use.
func (t *VerifiedToken) Claims() map[string]any {
	// Decoding takes several times as long as copying. It waits for the first call,
	// because the proxy and many handlers never make one.
	claims := t.decodedClaims.Load()
	if claims == nil {
		claims = new(t.decodeClaims())
		if t.decodedClaims.CompareAndSwap(nil, claims) {
			t.cache.grow(t.providerID, t, estimateClaimSize(*claims))
		}
	}
	return cloneObject(*claims)
}

func (t *VerifiedToken) decodeClaims() map[string]any {
	// The filter has parsed the payload, and is stricter, so neither step fails.
	payload, _ := jwtrule.DecodeSegment(strings.Split(t.rawToken, ".")[1])
	d := json.NewDecoder(bytes.NewReader(payload))
	d.UseNumber()
	var claims map[string]any
	_ = d.Decode(&claims)

	convertNumbers(claims)
	return claims
}

// convertNumbers returns v with each number as a float64, unless it is an integer that
// might be rounded. It changes lists and objects in place.
func convertNumbers(v any) any {
	switch v := v.(type) {
	case json.Number:
		n, _ := v.Float64()
		if isInteger := !strings.ContainsAny(string(v), ".eE"); !isInteger || math.Abs(n) < 1<<53 {
			return n
		}
	case []any:
		for i := range v {
			v[i] = convertNumbers(v[i])
		}
	case map[string]any:
		for name := range v {
			v[name] = convertNumbers(v[name])
		}
	}
	return v
}

// cloneObject returns a copy of object that shares no list and no object with it.
func cloneObject(object map[string]any) map[string]any {
	clone := maps.Clone(object)
	for name, v := range object {
		switch v.(type) {
		case []any, map[string]any:
			clone[name] = cloneClaim(v)
		}
	}
	return clone
}

// cloneClaim is like cloneObject for any JSON value.
func cloneClaim(v any) any {
	switch v := v.(type) {
	case []any:
		clone := make([]any, len(v))
		for i := range v {
			clone[i] = cloneClaim(v[i])
		}
		return clone
	case map[string]any:
		return cloneObject(v)
	}
	return v
}
