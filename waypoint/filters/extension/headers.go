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
func (n *names) replace(f *header.Fields, h http.Header) {
	var few [8]string
	changed := few[:0]
	there := 0 // names of h that f has
	for i := range f.All() {
		l := f.At(i)
		again, last := sisters(f, i)
		if again {
			continue
		}
		values, ok := h[n.canonical(l.Name)]
		if ok {
			there++
		}
		if !callout.Framing(l.Name) && (!last || len(values) != 1 || values[0] != l.Value) && !same(f, l.Name, values) {
			changed = append(changed, l.Name)
		}
	}
	var others [8]string
	added := others[:0] // keys of h, in whatever letter case the middleware has written them
	if there < len(h) {
		for key := range h {
			name := n.lower(key)
			if !slices.ContainsFunc(f.All(), func(l header.Field) bool { return l.Name == name }) || key != n.canonical(name) {
				added = append(added, key)
			}
		}
		slices.Sort(added)
	}
	for _, name := range changed {
		f.DelName(name)
		add(f, name, h[n.canonical(name)])
	}
	for _, key := range added {
		add(f, n.lower(key), h[key])
	}
}

// sisters tells whether there are lines with the name of line i: one before it, and none behind it.
func sisters(f *header.Fields, i int) (again, last bool) {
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

func same(f *header.Fields, name string, values []string) bool {
	for i, v := range values {
		if got, ok := f.Nth(name, i); !ok || got != v {
			return false
		}
	}
	_, more := f.Nth(name, len(values))
	return !more
}

// add adds lines, as far as they can be sent.
func add(f *header.Fields, name string, values []string) {
	for _, v := range values {
		if callout.Sendable(name, v) {
			f.Append(name, v)
		}
	}
}

// names are the names of headers, in the letter case of http.Header and in lower case. To change a text makes a new one each time, save for names that net/http
// knows.
type names struct{ upper, lowered texts }

func (n *names) canonical(name string) string { return n.upper.find(name, http.CanonicalHeaderKey) }
func (n *names) lower(name string) string     { return n.lowered.find(name, strings.ToLower) }

// texts remembers what has become of texts. The map is not changed, but replaced.
type texts struct {
	known atomic.Pointer[map[string]string]
}

// maxNames bounds them: clients choose names, too.
const maxNames = 256

func (t *texts) find(name string, change func(string) string) string {
	known := t.known.Load()
	if known != nil {
		if c, ok := (*known)[name]; ok {
			return c
		}
		if len(*known) >= maxNames {
			return change(name)
		}
	}
	name = strings.Clone(name) // it may be a part of a longer text
	more := map[string]string{name: change(name)}
	if known != nil {
		maps.Copy(more, *known)
	}
	t.known.CompareAndSwap(known, &more) // if somebody else was faster, it is remembered the next time
	return more[name]
}
