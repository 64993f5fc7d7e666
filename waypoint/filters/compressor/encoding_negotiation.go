package compressor

import (
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// An encodingNegotiation is the per-request state that all compressor filters
// in a chain share to decide which of them compresses the response.
type encodingNegotiation struct {
	participants []negotiationParticipant // in filter chain order
	decided      bool
	encoding     string
	outcome      negotiationOutcome
}

// A negotiationParticipant is the per-request state of a compressor filter that
// has seen the request.
type negotiationParticipant struct {
	filter            *httpFilter
	codec             *codec
	responseEnabled   bool   // response compression is enabled
	acceptEncoding    string // the request's Accept-Encoding value
	hasAcceptEncoding bool

	encoders []*encoder // for the request and the response
}

// A negotiationOutcome is the result of evaluating Accept-Encoding. Each
// outcome has a counter.
type negotiationOutcome uint8

const (
	outcomeInvalid negotiationOutcome = iota
	outcomeIdentity
	outcomeWildcard
	outcomeEncodingChosen
	outcomeOtherEncodingChosen // another compressor was selected
	numOutcomes
)

// negotiationCounters holds a compressor's counters for the results of
// Accept-Encoding negotiation and for responses skipped because of their ETag.
type negotiationCounters struct {
	noAcceptHeader, skippedForETag *metrics.Counter
	byOutcome                      [numOutcomes]*metrics.Counter
}

func newNegotiationCounters(stats *metrics.Stats, base string) negotiationCounters {
	c := func(name string) *metrics.Counter { return stats.EnvoyCounter(base + name) }
	return negotiationCounters{c("no_accept_header"), c("not_compressed_etag"), [numOutcomes]*metrics.Counter{
		outcomeInvalid: c("header_not_valid"), outcomeIdentity: c("header_identity"),
		outcomeWildcard:            c("header_wildcard"),
		outcomeEncodingChosen:      c("header_compressor_used"),
		outcomeOtherEncodingChosen: c("header_compressor_overshadowed"),
	}}
}

var negotiationPool = sync.Pool{New: func() any { return new(encodingNegotiation) }}

// negotiationKey is the key under which a request's [encodingNegotiation] is
// stored with [filter.Exchange.SetLocal]. A separate key is needed because all
// compressor filters of the chain share that value.
type negotiationKey struct{}

func joinNegotiation(x *filter.Exchange, m negotiationParticipant) {
	c, ok := x.Local(negotiationKey{}).(*encodingNegotiation)
	if !ok {
		c = negotiationPool.Get().(*encodingNegotiation)
		x.SetLocal(negotiationKey{}, c)
	}
	c.participants = append(c.participants, m)
}

func releaseNegotiation(x *filter.Exchange) {
	if c, ok := x.Local(negotiationKey{}).(*encodingNegotiation); ok {
		x.SetLocal(negotiationKey{}, nil)
		for i := range c.participants {
			m := &c.participants[i]
			for _, e := range m.encoders {
				m.codec.encoderPool.Put(e)
			}
		}
		clear(c.participants)
		*c = encodingNegotiation{participants: c.participants[:0]}
		negotiationPool.Put(c)
	}
}

func findParticipant(x *filter.Exchange, f *httpFilter) (*encodingNegotiation, *negotiationParticipant) {
	c, ok := x.Local(negotiationKey{}).(*encodingNegotiation)
	if !ok {
		return nil, nil
	}
	for i := range c.participants {
		if c.participants[i].filter == f {
			return c, &c.participants[i]
		}
	}
	return nil, nil
}

// isSelected reports whether the compressor m should compress the response. The
// first call, which is made for the last compressor in the chain, selects the
// encoding for all compressors.
func (c *encodingNegotiation) isSelected(x *filter.Exchange, m *negotiationParticipant) bool {
	count := &m.filter.counters
	if !m.hasAcceptEncoding {
		count.noAcceptHeader.Inc()
		return false
	}
	if !c.decided {
		c.decided = true
		c.encoding, c.outcome = c.selectEncoding(x, m.acceptEncoding)
	}
	selected, outcome := c.encoding == m.codec.encoding, c.outcome
	if outcome == outcomeEncodingChosen && !selected {
		outcome = outcomeOtherEncodingChosen
	}
	count.byOutcome[outcome].Inc()
	return selected
}

// selectEncoding returns the response encoding for the Accept-Encoding value
// accept, following Envoy's rules. Names are case-sensitive. Among the
// encodings with the highest weight, the first wins, unless some of them have
// choose_first set, in which case the last of those wins.
func (c *encodingNegotiation) selectEncoding(x *filter.Exchange, accept string) (string, negotiationOutcome) {
	var available []string // encodings enabled for this content type
	var preferred []string
	for i := range c.participants {
		m := &c.participants[i]
		if !m.filter.response.allowsContentType(&x.Response.Fields) {
			continue
		}
		if m.filter.chooseFirst {
			preferred = append(preferred, m.codec.encoding)
		}
		available = append(available, m.codec.encoding)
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
	candidates := slices.DeleteFunc(available, func(name string) bool {
		return slices.Contains(offers, offer{name, 0})
	}) // weight 0 excludes an encoding
	if len(candidates) == 0 {
		return "", outcomeInvalid
	}
	best := offer{}
	for _, o := range offers {
		if o.weight < best.weight || o.weight == best.weight && (o.weight == 0 || !slices.Contains(preferred, o.name)) {
			continue
		}
		if o.name == "identity" || o.name == "*" || slices.Contains(candidates, o.name) {
			best = o
		}
	}
	switch {
	case best.weight == 0:
		return "", outcomeInvalid
	case best.name == "identity":
		return "", outcomeIdentity
	case best.name == "*":
		return candidates[0], outcomeWildcard
	}
	return best.name, outcomeEncodingChosen
}
