package compressor

import (
	"math"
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
	candidates       []candidateCompressor // in filter chain order
	encodingSelected bool
	encoding         string
	outcome          encodingNegotiationResult
}

// A candidateCompressor is the per-request state of a compressor filter that
// has seen the request.
type candidateCompressor struct {
	filter              *httpFilter
	codec               *pooledCompressor
	compressesResponses bool
	acceptEncoding      string
	hasAcceptEncoding   bool

	encoders []*encoder // for the request and the response
}

// An encodingNegotiationResult is the result of evaluating Accept-Encoding.
// Each outcome has a counter.
type encodingNegotiationResult uint8

const (
	acceptEncodingInvalid encodingNegotiationResult = iota
	acceptEncodingIdentity
	acceptEncodingWildcard
	outcomeEncodingChosen
	outcomeOtherEncodingChosen
	numNegotiationOutcomes
)

// negotiationCounters holds a compressor's counters for the results of
// Accept-Encoding negotiation and for responses skipped because of their ETag.
type negotiationCounters struct {
	noAcceptHeader, skippedForETag *metrics.Counter
	byOutcome                      [numNegotiationOutcomes]*metrics.Counter
}

func newNegotiationCounters(stats *metrics.Stats, base string) negotiationCounters {
	c := func(name string) *metrics.Counter { return stats.EnvoyCounter(base + name) }
	return negotiationCounters{c("no_accept_header"), c("not_compressed_etag"),
		[numNegotiationOutcomes]*metrics.Counter{
			acceptEncodingInvalid:      c("header_not_valid"),
			acceptEncodingIdentity:     c("header_identity"),
			acceptEncodingWildcard:     c("header_wildcard"),
			outcomeEncodingChosen:      c("header_compressor_used"),
			outcomeOtherEncodingChosen: c("header_compressor_overshadowed"),
		}}
}

var encodingNegotiationPool = sync.Pool{New: func() any { return new(encodingNegotiation) }}

// encodingNegotiationKey is the key for a request's [encodingNegotiation] in
// [filter.Exchange.SetPrivateData]. Filters normally use themselves as the key.
// This type is used instead so that all compressor filters in a chain share one
// value.
type encodingNegotiationKey struct{}

func addCandidateCompressor(x *filter.Exchange, m candidateCompressor) {
	n, ok := x.PrivateData(encodingNegotiationKey{}).(*encodingNegotiation)
	if !ok {
		n = encodingNegotiationPool.Get().(*encodingNegotiation)
		x.SetPrivateData(encodingNegotiationKey{}, n)
	}
	n.candidates = append(n.candidates, m)
}

func releaseEncodingNegotiation(x *filter.Exchange) {
	if n, ok := x.PrivateData(encodingNegotiationKey{}).(*encodingNegotiation); ok {
		x.SetPrivateData(encodingNegotiationKey{}, nil)
		for i := range n.candidates {
			m := &n.candidates[i]
			for _, e := range m.encoders {
				m.codec.encoderPool.Put(e)
			}
		}
		clear(n.candidates)
		*n = encodingNegotiation{candidates: n.candidates[:0]}
		encodingNegotiationPool.Put(n)
	}
}

func findCandidateCompressor(x *filter.Exchange, f *httpFilter) (*encodingNegotiation, *candidateCompressor) {
	n, ok := x.PrivateData(encodingNegotiationKey{}).(*encodingNegotiation)
	if !ok {
		return nil, nil
	}
	for i := range n.candidates {
		if n.candidates[i].filter == f {
			return n, &n.candidates[i]
		}
	}
	return nil, nil
}

// isSelected reports whether the compressor filter m should compress the
// response. A chain can have several compressor filters, and each one calls
// isSelected. The first call chooses the encoding for all of them. That call
// comes from the last compressor in the chain, because responses pass the
// filters in reverse order.
func (n *encodingNegotiation) isSelected(x *filter.Exchange, m *candidateCompressor) bool {
	count := &m.filter.counters
	if !m.hasAcceptEncoding {
		count.noAcceptHeader.Inc()
		return false
	}
	if !n.encodingSelected {
		n.encodingSelected = true
		n.encoding, n.outcome = n.selectEncoding(x, m.acceptEncoding)
	}
	selected, outcome := n.encoding == m.codec.encoding, n.outcome
	if outcome == outcomeEncodingChosen && !selected {
		outcome = outcomeOtherEncodingChosen
	}
	count.byOutcome[outcome].Inc()
	return selected
}

// selectEncoding chooses the response encoding from the given Accept-Encoding
// header value, following Envoy's rules. Encoding names are case-sensitive, and
// the highest q-value wins. In a tie, the last encoding that has choose_first
// set wins, or the first encoding if none has it.
func (n *encodingNegotiation) selectEncoding(x *filter.Exchange, accept string) (string, encodingNegotiationResult) {
	var available []string // encodings enabled for this content type
	var preferred []string
	for i := range n.candidates {
		m := &n.candidates[i]
		if !m.filter.responseConfig.allowsContentType(&x.Response.Fields) {
			continue
		}
		if m.filter.preferredOnEqualQValue {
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
			o.weight, err = strconv.ParseFloat(strings.TrimSpace(value), 32)
			if err != nil || math.IsNaN(o.weight) {
				continue
			}
		}
		if part != "" {
			offers = append(offers, o)
		}
	}
	// Weight 0 excludes an encoding.
	candidates := slices.DeleteFunc(available, func(name string) bool {
		return slices.Contains(offers, offer{name, 0})
	})
	if len(candidates) == 0 {
		return "", acceptEncodingInvalid
	}
	best := offer{}
	for _, o := range offers {
		if o.weight < best.weight ||
			(o.weight == best.weight && (o.weight == 0 || !slices.Contains(preferred, o.name))) {
			continue
		}
		if o.name == "identity" || o.name == "*" || slices.Contains(candidates, o.name) {
			best = o
		}
	}
	switch {
	case best.weight == 0:
		return "", acceptEncodingInvalid
	case best.name == "identity":
		return "", acceptEncodingIdentity
	case best.name == "*":
		return candidates[0], acceptEncodingWildcard
	}
	return best.name, outcomeEncodingChosen
}
