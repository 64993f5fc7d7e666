package route

import (
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/httpsyntax"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/protobuf/types/known/structpb"
)

// A HeaderMatch is a compiled HeaderMatcher.
type HeaderMatch struct {
	Name                string // lower case; may be a pseudo-header
	Invert              bool
	TreatMissingAsEmpty bool

	joinValuesBeforeMatching bool               // see [httpsyntax.OneLine]
	presentMatch             *bool              // non-nil for a presence match
	intRange                 *typev3.Int64Range // non-nil for a range match
	valueMatcher             stringMatcher
}

// newHeaderMatch returns a HeaderMatch for the named header, without a match
// condition. The caller can add a condition, or use the result only to read the
// header's values.
func newHeaderMatch(name string) HeaderMatch {
	return HeaderMatch{Name: name, joinValuesBeforeMatching: httpsyntax.OneLine(name)}
}

// Match reports whether the headers h satisfy the matcher. That is the case if
// any value of the header matches or, with Invert, if none does.
//
// For headers that Envoy stores on one line, the values are first joined with
// commas; only this case allocates. As in Envoy, a missing header never
// satisfies a value match, even an inverted one, unless TreatMissingAsEmpty is
// set.
func (m *HeaderMatch) Match(h *message.Head) bool {
	v, ok := m.nthValue(h, 0)
	if m.presentMatch != nil {
		return ((ok || m.TreatMissingAsEmpty) == *m.presentMatch) != m.Invert
	}
	if !ok {
		return m.TreatMissingAsEmpty && m.matchesValue("") != m.Invert
	}
	if m.joinValuesBeforeMatching {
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
	return h.NthHeaderValue(m.Name, i)
}

// joinedValues returns the header's non-empty values joined with commas, as
// Envoy stores them.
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

// matchesValue reports whether the single header value v matches, ignoring
// Invert.
func (m *HeaderMatch) matchesValue(v string) bool {
	if m.intRange != nil {
		v = strings.Trim(v, " \t") // as in Envoy
		if strings.Trim(v, "+-0123456789") != "" {
			return false // avoids allocating a ParseInt error
		}
		n, err := strconv.ParseInt(v, 10, 64)
		return err == nil && m.intRange.GetStart() <= n && n < m.intRange.GetEnd()
	}
	return m.valueMatcher.match(v)
}

// A QueryMatch is a compiled QueryParameterMatcher. Routes compare names and
// values as they were sent, without decoding.
type QueryMatch struct {
	Name string
	// valueMatcher is nil if the parameter only has to be present. As in Envoy,
	// present_match: false also requires it to be present.
	valueMatcher *stringMatcher
}

func (m *QueryMatch) match(h *message.Head, read func(string) string) bool {
	v, _, ok := h.QueryParam(m.Name, read)
	return ok && (m.valueMatcher == nil || m.valueMatcher.match(v))
}

// matchDecoded is like match, but percent-decodes the query, as rate limit
// actions do.
func (m *QueryMatch) matchDecoded(h *message.Head) bool { return m.match(h, message.PercentDecode) }

// A CookieMatch is a compiled CookieMatcher. A missing cookie matches only if
// Invert is set.
type CookieMatch struct {
	Name         string
	Invert       bool
	valueMatcher stringMatcher
}

func (m *CookieMatch) match(h *message.Head) bool {
	v, _, ok := h.Cookie(m.Name)
	return (ok && m.valueMatcher.match(v)) != m.Invert
}

// A MetadataMatch is a compiled MetadataMatcher for dynamic metadata.
type MetadataMatch struct {
	Namespace    string
	Path         []string
	Invert       bool
	valueMatcher valuePredicate
}

// A valuePredicate is a compiled ValueMatcher. It is called with nil for a
// missing value, and then returns false.
type valuePredicate func(*structpb.Value) bool

// Match reports whether a request's dynamic metadata satisfies the matcher. It
// calls the function lookup to get the value at the matcher's namespace and
// path. The value counts as missing if that function is nil or returns nil.
func (m *MetadataMatch) Match(lookup func(namespace string, path ...string) *structpb.Value) bool {
	var v *structpb.Value
	if lookup != nil {
		v = lookup(m.Namespace, m.Path...)
	}
	return m.valueMatcher(v) != m.Invert
}
