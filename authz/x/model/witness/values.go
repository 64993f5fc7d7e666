package witness

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A candidate is a value that the test request generator tries for one request
// attribute, such as a path. Most attributes use only stringValue. Tokens,
// claims and metadata can use the other fields.
type candidate struct {
	stringValue     string
	attributeAbsent bool
	structuredValue any // non-string claim or metadata value
	jwtPrincipal    jwtPrincipal
	dedupeKey       string // equality key; set by dedupeCandidates
}

// A jwtPrincipal is the issuer and subject of a JWT.
type jwtPrincipal struct{ issuer, subject string }

func stringCandidates(list ...string) []candidate {
	var out []candidate
	for _, s := range list {
		out = append(out, candidate{stringValue: s})
	}
	return out
}

// dedupeCandidates returns the given candidate values without duplicates, and
// sets the dedupeKey of each.
func dedupeCandidates(list []candidate) []candidate {
	seen := map[string]bool{}
	var out []candidate
	for _, c := range list {
		c.dedupeKey = fmt.Sprintf("%v %q %v %q", c.attributeAbsent, c.stringValue, c.structuredValue,
			c.jwtPrincipal)
		if !seen[c.dedupeKey] {
			seen[c.dedupeKey] = true
			out = append(out, c)
		}
	}
	return out
}

// setQueryAttribute sets the request attribute a of q to c. It copies the maps
// and slices that it changes, so that queries never share mutable state.
func setQueryAttribute(q *query.Query, a dnf.RequestAttribute, c candidate) {
	switch a.Kind {
	case dnf.Source:
		q.ClientIdentity = c.stringValue
	case dnf.Method:
		q.Method = c.stringValue
	case dnf.Host:
		q.Host = c.stringValue
	case dnf.Path:
		q.Path = c.stringValue
	case dnf.ServerName:
		q.ServerName = c.stringValue
	case dnf.Port:
		var n int
		_, _ = fmt.Sscan(c.stringValue, &n)
		q.Port = uint16(n) // port candidates fit in 16 bits
	case dnf.SourceIP:
		q.SourceIP, _ = netip.ParseAddr(c.stringValue)
	case dnf.RemoteIP:
		q.RemoteIP, _ = netip.ParseAddr(c.stringValue)
	case dnf.DestinationIP:
		q.DestinationIP, _ = netip.ParseAddr(c.stringValue)
	case dnf.Header:
		q.Headers = slices.DeleteFunc(slices.Clone(q.Headers), func(h query.Header) bool {
			return strings.EqualFold(h.Name, a.Name)
		})
		if !c.attributeAbsent {
			q.Headers = append(q.Headers, query.Header{Name: a.Name, Value: c.stringValue})
		}
	case dnf.Token:
		q.Claims = withValueAt(q.Claims, []string{"iss"}, c.jwtPrincipal.issuer, c.attributeAbsent)
		q.Claims = withValueAt(q.Claims, []string{"sub"}, c.jwtPrincipal.subject, c.attributeAbsent)
	case dnf.Claim:
		q.Claims = withValueAt(q.Claims, strings.Split(a.Name, "]["), c.metadataValue(), c.attributeAbsent)
	case dnf.Metadata:
		filter, key, _ := strings.Cut(strings.TrimSuffix(a.Name, "]"), "[")
		m := map[string]map[string]any{}
		maps.Copy(m, q.Metadata)
		m[filter] = withValueAt(m[filter], []string{key}, c.metadataValue(),
			c.attributeAbsent)
		if m[filter] == nil {
			delete(m, filter)
		}
		q.Metadata = m
		if len(m) == 0 {
			q.Metadata = nil
		}
	}
}

func (c candidate) metadataValue() any {
	if c.structuredValue != nil {
		return c.structuredValue
	}
	return c.stringValue
}

// withValueAt returns a copy of the nested maps m in which the key path is set
// to v, or is removed if absent is true. It returns nil if the result is empty.
func withValueAt(m map[string]any, path []string, v any, absent bool) map[string]any {
	out := map[string]any{}
	maps.Copy(out, m)
	switch {
	case len(path) > 1:
		inner, _ := m[path[0]].(map[string]any)
		if inner = withValueAt(inner, path[1:], v, absent); inner != nil {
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
