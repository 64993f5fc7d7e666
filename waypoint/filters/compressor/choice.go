package compressor

import (
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// choice is what the compressors of a chain decide together: which of them compresses an answer.
type choice struct {
	members  []member // in the chain's order
	made     bool
	encoding string
	why      reason
}

// member is a compressor that has seen the request.
type member struct {
	filter  *httpFilter
	coding  *coding
	answers bool   // they are to be compressed
	accept  string // the client's accept-encoding
	accepts bool   // there is one

	encoders []*encoder // of the request, and of the answer
}

// reason is what counters say of a choice.
type reason uint8

const (
	notValid reason = iota
	identity
	wildcard
	used
	overshadowed // another compressor is used
	reasons
)

// counters are those of a compressor's answers that go by accept-encoding.
type counters struct {
	noAccept, etag *metrics.Counter
	by             [reasons]*metrics.Counter
}

func newCounters(stats *metrics.Stats, base string) counters {
	c := func(name string) *metrics.Counter { return stats.EnvoyCounter(base + name) }
	return counters{c("no_accept_header"), c("not_compressed_etag"), [reasons]*metrics.Counter{
		notValid: c("header_not_valid"), identity: c("header_identity"), wildcard: c("header_wildcard"),
		used: c("header_compressor_used"), overshadowed: c("header_compressor_overshadowed"),
	}}
}

var choices = sync.Pool{New: func() any { return new(choice) }}

// together is the owner of a request's choice, which belongs to no single filter.
type together struct{}

func join(x *filter.Exchange, m member) {
	c, ok := x.Local(together{}).(*choice)
	if !ok {
		c = choices.Get().(*choice)
		x.SetLocal(together{}, c)
	}
	c.members = append(c.members, m)
}

func leave(x *filter.Exchange) {
	if c, ok := x.Local(together{}).(*choice); ok {
		x.SetLocal(together{}, nil)
		for i := range c.members {
			m := &c.members[i]
			for _, e := range m.encoders {
				m.coding.writers.Put(e)
			}
		}
		clear(c.members)
		*c = choice{members: c.members[:0]}
		choices.Put(c)
	}
}

func memberOf(x *filter.Exchange, f *httpFilter) (*choice, *member) {
	c, ok := x.Local(together{}).(*choice)
	if !ok {
		return nil, nil
	}
	for i := range c.members {
		if c.members[i].filter == f {
			return c, &c.members[i]
		}
	}
	return nil, nil
}

// chooses tells whether m is to compress the answer. The first that asks, the last of the chain, decides for all.
func (c *choice) chooses(x *filter.Exchange, m *member) bool {
	count := &m.filter.count
	if !m.accepts {
		count.noAccept.Inc()
		return false
	}
	if !c.made {
		c.made = true
		c.encoding, c.why = c.choose(x, m.accept)
	}
	mine, why := c.encoding == m.coding.encoding, c.why
	if why == used && !mine {
		why = overshadowed
	}
	count.by[why].Inc()
	return mine
}

// choose reads accept-encoding as Envoy does: names are compared as they stand, and of those with the highest weight the first counts, or
// the last whose compressor is to be preferred.
func (c *choice) choose(x *filter.Exchange, accept string) (string, reason) {
	var there []string // encodings of those that compress this content type
	var preferred []string
	for i := range c.members {
		m := &c.members[i]
		if !m.filter.response.hasType(&x.Response.Fields) {
			continue
		}
		if m.filter.first {
			preferred = append(preferred, m.coding.encoding)
		}
		there = append(there, m.coding.encoding)
	}
	type offer struct {
		name   string
		weight float64
	}
	var offers []offer
	for part := range strings.SplitSeq(accept, ",") {
		name, parameter, _ := strings.Cut(part, ";")
		o := offer{strings.TrimSpace(name), 1}
		if q, value, ok := strings.Cut(parameter, "="); ok && strings.EqualFold(strings.TrimSpace(q), "q") {
			var err error
			if o.weight, err = strconv.ParseFloat(strings.TrimSpace(value), 32); err != nil {
				continue
			}
		}
		if part != "" {
			offers = append(offers, o)
		}
	}
	left := slices.DeleteFunc(there, func(name string) bool { return slices.Contains(offers, offer{name, 0}) }) // weight 0: not this one
	if len(left) == 0 {
		return "", notValid
	}
	best := offer{}
	for _, o := range offers {
		if o.weight < best.weight || o.weight == best.weight && (o.weight == 0 || !slices.Contains(preferred, o.name)) {
			continue
		}
		if o.name == "identity" || o.name == "*" || slices.Contains(left, o.name) {
			best = o
		}
	}
	switch {
	case best.weight == 0:
		return "", notValid
	case best.name == "identity":
		return "", identity
	case best.name == "*":
		return left[0], wildcard
	}
	return best.name, used
}
