package route

import (
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/waypoint/message"

	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/protobuf/types/known/structpb"
)

// HeaderMatch is a compiled HeaderMatcher.
type HeaderMatch struct {
	Name                string // lower-case, or a pseudo-header
	Invert              bool
	TreatMissingAsEmpty bool

	joinsValues bool               // see authz.OneLine
	wantPresent *bool              // whether the field is to be there; nil: the value counts
	intRange    *typev3.Int64Range // that the value may be; nil: value tells
	value       stringMatcher
}

// headerNamed is a HeaderMatch that knows which lines there are, and matches nothing yet.
func newHeaderMatch(name string) HeaderMatch {
	return HeaderMatch{Name: name, joinsValues: authz.OneLine(name)}
}

// Match tells whether the head's fields of that name match: one line does, or with Invert none does. Fields that Envoy keeps on one
// line count as one, their lines joined by commas; that joining is the only thing that allocates here. As in Envoy a field that is not
// there matches no value, inverted or not, unless it counts as empty.
func (m *HeaderMatch) Match(h *message.Head) bool {
	v, ok := m.nthValue(h, 0)
	if m.wantPresent != nil {
		return ((ok || m.TreatMissingAsEmpty) == *m.wantPresent) != m.Invert
	}
	if !ok {
		return m.TreatMissingAsEmpty && m.matchesValue("") != m.Invert
	}
	if m.joinsValues {
		if _, more := m.nthValue(h, 1); more {
			v = m.joinedValues(h)
		}
		return m.matchesValue(v) != m.Invert
	}
	for i := 1; ok; i++ {
		if m.matchesValue(v) {
			return !m.Invert
		}
		v, ok = m.nthValue(h, i)
	}
	return m.Invert
}

func (m *HeaderMatch) nthValue(h *message.Head, i int) (string, bool) {
	if m.Name == ":status" {
		return strconv.Itoa(h.Status), i == 0 && h.Status != 0
	}
	return h.Nth(m.Name, i)
}

// joined is what Envoy has of a field on one line: empty values are left out with their commas.
func (m *HeaderMatch) joinedValues(h *message.Head) string {
	var all strings.Builder
	for i := 0; ; i++ {
		v, ok := m.nthValue(h, i)
		if !ok {
			return all.String()
		}
		if v == "" {
			continue
		}
		if all.Len() > 0 {
			all.WriteByte(',')
		}
		all.WriteString(v)
	}
}

// matches tests one value.
func (m *HeaderMatch) matchesValue(v string) bool {
	if m.intRange != nil {
		v = strings.Trim(v, " \t") // as Envoy
		if strings.Trim(v, "+-0123456789") != "" {
			return false // without an error value for each text that is no number
		}
		n, err := strconv.ParseInt(v, 10, 64)
		return err == nil && m.intRange.GetStart() <= n && n < m.intRange.GetEnd()
	}
	return m.value.match(v)
}

// QueryMatch is a compiled QueryParameterMatcher. Names and values compare as they were sent: nothing is decoded.
type QueryMatch struct {
	Name string
	// value is nil if it is enough that the parameter is there. present_match: false asks for that too, as in Envoy.
	value *stringMatcher
}

func (m *QueryMatch) match(h *message.Head, read func(string) string) bool {
	v, _, ok := h.QueryParam(m.Name, read)
	return ok && (m.value == nil || m.value.match(v))
}

// matchDecoded is for rate limits.
func (m *QueryMatch) matchDecoded(h *message.Head) bool { return m.match(h, message.PercentDecode) }

// CookieMatch is a compiled CookieMatcher. A cookie that is not there does not match, and does if inverted.
type CookieMatch struct {
	Name   string
	Invert bool
	value  stringMatcher
}

func (m *CookieMatch) match(h *message.Head) bool {
	v, _, ok := h.Cookie(m.Name)
	return (ok && m.value.match(v)) != m.Invert
}

// MetadataMatch is a compiled MetadataMatcher over dynamic metadata.
type MetadataMatch struct {
	Namespace string
	Path      []string
	Invert    bool
	value     valuePredicate
}

// valueTest is a compiled ValueMatcher. It is given nil for what is absent; no test holds then.
type valuePredicate func(*structpb.Value) bool

// Match tests the value that lookup finds; nil is an absent one, and so is all if lookup is nil.
func (m *MetadataMatch) Match(lookup func(namespace string, path ...string) *structpb.Value) bool {
	var v *structpb.Value
	if lookup != nil {
		v = lookup(m.Namespace, m.Path...)
	}
	return m.value(v) != m.Invert
}
