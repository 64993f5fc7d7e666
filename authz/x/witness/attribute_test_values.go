package witness

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A candidateAttributeValue is a value that the test request generator tries
// for one request attribute, such as a path. Most attributes use only
// stringValue. Tokens, claims and metadata can use the other fields.
type candidateAttributeValue struct {
	stringValue     string
	attributeAbsent bool
	structuredValue any // non-string claim or metadata value
	jwtPrincipal    jwtIssuerAndSubject
	dedupeKey       string // equality key; set by dedupeCandidates
}

// A jwtIssuerAndSubject is the issuer and subject of a JWT.
type jwtIssuerAndSubject struct{ issuer, subject string }

func stringCandidates(list ...string) []candidateAttributeValue {
	var out []candidateAttributeValue
	for _, s := range list {
		out = append(out, candidateAttributeValue{stringValue: s})
	}
	return out
}

// dedupeCandidates returns the given candidate values without duplicates, and
// sets the dedupeKey of each.
func dedupeCandidates(list []candidateAttributeValue) []candidateAttributeValue {
	seen := map[string]bool{}
	var out []candidateAttributeValue
	for _, v := range list {
		if v.dedupeKey = fmt.Sprintf("%v %q %v %q", v.attributeAbsent, v.stringValue, v.structuredValue,
			v.jwtPrincipal); !seen[v.dedupeKey] {
			seen[v.dedupeKey] = true
			out = append(out, v)
		}
	}
	return out
}

// setQueryAttribute sets the request attribute d of q to v. It copies the maps
// and slices that it changes, so that queries never share mutable state.
func setQueryAttribute(q *query.Query, d dnf.RequestAttribute, v candidateAttributeValue) {
	switch d.Kind {
	case dnf.Source:
		q.ClientIdentity = v.stringValue
	case dnf.Method:
		q.Method = v.stringValue
	case dnf.Host:
		q.Host = v.stringValue
	case dnf.Path:
		q.Path = v.stringValue
	case dnf.ServerName:
		q.ServerName = v.stringValue
	case dnf.Port:
		var n int
		_, _ = fmt.Sscan(v.stringValue, &n)
		q.Port = uint16(n) // port candidates fit in 16 bits
	case dnf.SourceIP:
		q.SourceIP, _ = netip.ParseAddr(v.stringValue)
	case dnf.RemoteIP:
		q.RemoteIP, _ = netip.ParseAddr(v.stringValue)
	case dnf.DestinationIP:
		q.DestinationIP, _ = netip.ParseAddr(v.stringValue)
	case dnf.Header:
		q.Headers = slices.DeleteFunc(slices.Clone(q.Headers), func(h query.Header) bool {
			return strings.EqualFold(h.Name, d.Name)
		})
		if !v.attributeAbsent {
			q.Headers = append(q.Headers, query.Header{Name: d.Name, Value: v.stringValue})
		}
	case dnf.Token:
		q.Claims = copyMapWithValueAtPath(q.Claims, []string{"iss"}, v.jwtPrincipal.issuer, v.attributeAbsent)
		q.Claims = copyMapWithValueAtPath(q.Claims, []string{"sub"}, v.jwtPrincipal.subject, v.attributeAbsent)
	case dnf.Claim:
		q.Claims = copyMapWithValueAtPath(q.Claims, strings.Split(d.Name, "]["), v.claimOrMetadataValue(), v.attributeAbsent)
	case dnf.Metadata:
		filter, key, _ := strings.Cut(strings.TrimSuffix(d.Name, "]"), "[")
		m := map[string]map[string]any{}
		for k, values := range q.Metadata {
			m[k] = values
		}
		if m[filter] = copyMapWithValueAtPath(m[filter], []string{key}, v.claimOrMetadataValue(),
			v.attributeAbsent); m[filter] == nil {
			delete(m, filter)
		}
		if q.Metadata = m; len(m) == 0 {
			q.Metadata = nil
		}
	}
}

func (v candidateAttributeValue) claimOrMetadataValue() any {
	if v.structuredValue != nil {
		return v.structuredValue
	}
	return v.stringValue
}

// copyMapWithValueAtPath returns a copy of the nested maps m in which the key
// path is set to v, or is removed if absent is true. It returns nil if the
// result is empty.
func copyMapWithValueAtPath(m map[string]any, path []string, v any, absent bool) map[string]any {
	out := map[string]any{}
	for k, old := range m {
		out[k] = old
	}
	switch {
	case len(path) > 1:
		inner, _ := m[path[0]].(map[string]any)
		if inner = copyMapWithValueAtPath(inner, path[1:], v, absent); inner != nil {
			out[path[0]] = inner
		} else {
			delete(out, path[0])
		}
	case absent:
		delete(out, path[0])
	default:
		out[path[0]] = v
	}
	if len(out) == 0 {
		return nil
	}
	return out
}
