package extension

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// replace makes fields those of h, and leaves alone what has not changed. What frames a message is the proxy's business.
func (n *headerNameCache) syncHeaders(f *header.Fields, h http.Header) {
	var few [8]string
	changed := few[:0]
	matched := 0 // names of h that f has
	for i := range f.All() {
		l := f.At(i)
		hasEarlier, last := findDuplicates(f, i)
		if hasEarlier {
			continue
		}
		values, ok := h[n.canonical(l.Name)]
		if ok {
			matched++
		}
		if !callout.IsFramingHeader(l.Name) && (!last || len(values) != 1 || values[0] != l.Value) &&
			!hasValues(f, l.Name, values) {
			changed = append(changed, l.Name)
		}
	}
	var others [8]string
	added := others[:0] // keys of h, in whatever letter case the middleware has written them
	if matched < len(h) {
		for key := range h {
			name := n.lower(key)
			if !slices.ContainsFunc(f.All(), func(l header.Field) bool { return l.Name == name }) ||
				key != n.canonical(name) {
				added = append(added, key)
			}
		}
		slices.Sort(added)
	}
	for _, name := range changed {
		f.DelName(name)
		appendHeaders(f, name, h[n.canonical(name)])
	}
	for _, key := range added {
		appendHeaders(f, n.lower(key), h[key])
	}
}

// sisters tells whether there are lines with the name of line i: one before it, and none behind it.
func findDuplicates(f *header.Fields, i int) (hasEarlier, last bool) {
	l := f.At(i)
	last = true
	for k := range f.All() {
		if o := f.At(k); o.ID == l.ID && k != i && o.Name == l.Name {
			if k < i {
				return true, false
			}
			last = false
		}
	}
	return false, last
}

func hasValues(f *header.Fields, name string, values []string) bool {
	for i, v := range values {
		if got, ok := f.Nth(name, i); !ok || got != v {
			return false
		}
	}
	_, more := f.Nth(name, len(values))
	return !more
}

// add adds lines, as far as they can be sent.
func appendHeaders(f *header.Fields, name string, values []string) {
	for _, v := range values {
		if callout.CanSendHeader(name, v) {
			f.Append(name, v)
		}
	}
}

// names are the names of headers, in the letter case of http.Header and in lower case. To change a text makes a new one each time, save for names that net/http
// knows.
type headerNameCache struct{ canonicalNames, lowerNames stringCache }

func (n *headerNameCache) canonical(name string) string {
	return n.canonicalNames.get(name, http.CanonicalHeaderKey)
}
func (n *headerNameCache) lower(name string) string { return n.lowerNames.get(name, strings.ToLower) }

// texts remembers what has become of texts. The map is not changed, but replaced.
type stringCache struct {
	entries atomic.Pointer[map[string]string]
}

// maxNames bounds them: clients choose names, too.
const maxCachedNames = 256

func (t *stringCache) get(name string, convert func(string) string) string {
	known := t.entries.Load()
	if known != nil {
		if c, ok := (*known)[name]; ok {
			return c
		}
		if len(*known) >= maxCachedNames {
			return convert(name)
		}
	}
	name = strings.Clone(name) // it may be a part of a longer text
	more := map[string]string{name: convert(name)}
	if known != nil {
		maps.Copy(more, *known)
	}
	t.entries.CompareAndSwap(known, &more) // if somebody else was faster, it is remembered the next time
	return more[name]
}
