package tracing

import (
	"encoding/hex"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// Carrier is a block of request headers to which a span is written.
type Carrier interface {
	// Set replaces all values of a header.
	Set(h Header, value string)
	// Del removes a header.
	Del(h Header)
}

// Header is a header in which trace context travels. Half a dozen are written into each request, so whoever has a number of its own for
// them need not look their names up.
type Header uint8

// The headers of B3 propagation, and those of W3C Trace Context.
const (
	B3 Header = iota
	B3TraceID
	B3SpanID
	B3ParentSpanID
	B3Sampled
	Traceparent
	Tracestate
)

var headerNames = [...]string{
	B3: "b3", B3TraceID: "x-b3-traceid", B3SpanID: "x-b3-spanid", B3ParentSpanID: "x-b3-parentspanid",
	B3Sampled:   "x-b3-sampled",
	Traceparent: "traceparent", Tracestate: "tracestate",
}

// String is the header's name, in lower case.
func (h Header) String() string { return headerNames[h] }

// spanContext is a span's place in its trace.
type spanContext struct {
	traceHigh, traceLow uint64
	id, parentID        uint64 // parent 0: a root
	sampled             bool
	sharedWithCaller    bool // the span is the caller's own (zipkin shared_span_context)
	b3SingleHeader      bool // B3 came as one header, and goes on as one
	traceState          string
	orphanTraceState    bool // the request has a tracestate that belongs to no trace
	// text is that of a root's ids, see ids.go; empty where they came as numbers. The numbers of such a root are zero unless it is sampled.
	rootTraceparent string
}

func (c *spanContext) isValid() bool { return c.traceHigh|c.traceLow != 0 && c.id != 0 }

// traceID is 16 or 32 hex digits.
func (c *spanContext) traceID() string {
	if c.rootTraceparent != "" {
		return c.rootTraceparent[traceIDOffset : spanIDOffset-1]
	}
	if c.traceHigh == 0 {
		return formatHex64(c.traceLow)
	}
	return formatHex64(c.traceHigh) + formatHex64(c.traceLow)
}

// spanID is 16 hex digits.
func (c *spanContext) spanID() string {
	if c.rootTraceparent != "" {
		return c.rootTraceparent[spanIDOffset:spanIDEnd]
	}
	return formatHex64(c.id)
}

func formatHex64(v uint64) string {
	var b [16]byte
	putHex64(b[:], v)
	return string(b[:])
}

func parseHex64(s string) (uint64, bool) {
	if len(s) != 16 || strings.ContainsAny(s, "+-_") {
		return 0, false
	}
	v, err := strconv.ParseUint(s, 16, 64)
	return v, err == nil
}

// parseTraceID reads 16 or 32 hex digits.
func parseTraceID(s string) (high, low uint64, ok bool) {
	if len(s) == 32 {
		if high, ok = parseHex64(s[:16]); !ok {
			return 0, 0, false
		}
		s = s[16:]
	}
	low, ok = parseHex64(s)
	return high, low, ok
}

// incoming is what a caller said: a parent, and perhaps a decision. Either may be missing.
type incomingContext struct {
	parent           spanContext
	hasParent        bool // parent is set
	sampled          *bool
	b3SingleHeader   bool // said in the single header of B3
	orphanTraceState bool // there is a tracestate, and no traceparent that makes sense
}

var sampledTrue, sampledFalse = true, false

// decision is the sampling state of the single header: "d" is for debug, which includes yes.
func parseB3SamplingState(s string) *bool {
	switch s {
	case "1", "d":
		return &sampledTrue
	case "0":
		return &sampledFalse
	}
	return nil
}

// decisionB3 is the header x-b3-sampled. What it does not know is no, as in Envoy.
func parseB3SampledHeader(s string, present bool) *bool {
	switch {
	case !present:
		return nil
	case s == "1" || s == "true":
		return &sampledTrue
	}
	return &sampledFalse
}

// parseShort reads an id of up to 16 hex digits: old libraries of Zipkin's leave out zeros at the beginning.
func parseUnpaddedHex64(s string) (uint64, bool) {
	if len(s) == 0 || len(s) > 16 {
		return 0, false
	}
	return parseHex64("0000000000000000"[len(s):] + s)
}

// extractB3 reads the single header, else the multiple ones (B3 propagation, openzipkin/b3-propagation). Ids that make no
// sense count as absent, so that a new trace begins; Envoy would then not trace the request at all.
func extractB3(h telemetry.Headers) (in incomingContext) {
	get := func(name string) string { v, _ := h.Get(name); return v }
	if single := get("b3"); single != "" {
		p := strings.Split(single, "-")
		if len(p) == 1 {
			in.sampled = parseB3SamplingState(p[0])
			in.b3SingleHeader = in.sampled != nil
			return in
		}
		in.parent.traceHigh, in.parent.traceLow, in.hasParent = parseTraceID(p[0])
		span, ok := parseHex64(p[1])
		in.parent.id = span
		in.hasParent = in.hasParent && ok && in.parent.isValid()
		in.b3SingleHeader = in.hasParent
		if len(p) > 2 {
			in.sampled = parseB3SamplingState(p[2])
		}
		if len(p) > 3 {
			in.parent.parentID, _ = parseHex64(p[3])
		}
		return in
	}
	in.sampled = parseB3SampledHeader(h.Get("x-b3-sampled"))
	if get("x-b3-flags") == "1" {
		in.sampled = &sampledTrue // debug
	}
	var spanOK bool
	if id := get("x-b3-traceid"); len(id) == 32 {
		in.parent.traceHigh, in.parent.traceLow, in.hasParent = parseTraceID(id)
	} else {
		in.parent.traceLow, in.hasParent = parseUnpaddedHex64(id)
	}
	in.parent.id, spanOK = parseUnpaddedHex64(get("x-b3-spanid"))
	in.parent.parentID, _ = parseUnpaddedHex64(get("x-b3-parentspanid"))
	in.hasParent = in.hasParent && spanOK && in.parent.isValid()
	return in
}

// injectB3 writes the form that the caller used, the multiple headers if it used none, and removes the other: that names the
// caller's span, and who prefers it would not see ours. (Envoy leaves it.)
func injectB3(c Carrier, s *spanContext) {
	sampled := "0"
	if s.sampled {
		sampled = "1"
	}
	parent := ""
	if s.parentID != 0 {
		parent = formatHex64(s.parentID)
	}
	if s.b3SingleHeader {
		v := s.traceID() + "-" + s.spanID() + "-" + sampled
		if parent != "" {
			v += "-" + parent
		}
		c.Set(B3, v)
		for _, h := range [...]Header{B3TraceID, B3SpanID, B3ParentSpanID, B3Sampled} {
			c.Del(h)
		}
		return
	}
	c.Set(B3TraceID, s.traceID())
	c.Set(B3SpanID, s.spanID())
	if parent != "" {
		c.Set(B3ParentSpanID, parent)
	} else {
		c.Del(B3ParentSpanID)
	}
	c.Set(B3Sampled, sampled)
	c.Del(B3)
}

// extractW3C reads traceparent and tracestate, of which several lines are one list (W3C Trace Context, section 3). Anything malformed is absent, save that capitals
// are taken, as in Envoy.
func extractW3C(h telemetry.Headers) (in incomingContext) {
	state, _ := h.Get("tracestate")
	none := incomingContext{orphanTraceState: state != ""}
	s, _ := h.Get("traceparent")
	s = strings.ToLower(strings.TrimSpace(s))
	if len(s) < 55 || s[2] != '-' || s[35] != '-' || s[52] != '-' {
		return none
	}
	version := s[:2]
	if version == "ff" || version == "00" && len(s) != 55 || len(s) > 55 && s[55] != '-' {
		return none
	}
	flags, err := hex.DecodeString(s[:2] + s[53:55])
	if err != nil {
		return none
	}
	var ok1, ok2 bool
	in.parent.traceHigh, in.parent.traceLow, ok1 = parseTraceID(s[3:35])
	in.parent.id, ok2 = parseHex64(s[36:52])
	if !ok1 || !ok2 || !in.parent.isValid() {
		return none
	}
	in.hasParent = true
	sampled := flags[1]&1 == 1
	in.sampled = &sampled
	in.parent.traceState = state
	return in
}

func injectW3C(c Carrier, s *spanContext) {
	switch {
	case s.rootTraceparent == "":
		flags := "00"
		if s.sampled {
			flags = "01"
		}
		c.Set(Traceparent, "00-"+formatHex64(s.traceHigh)+formatHex64(s.traceLow)+"-"+formatHex64(s.id)+"-"+flags)
	case s.sampled:
		c.Set(Traceparent, s.rootTraceparent[:spanIDEnd]+"-01")
	default:
		c.Set(Traceparent, s.rootTraceparent)
	}
}

// injectState writes what other tracing systems have said of the trace (W3C Trace Context, section 3.3).
func injectTraceState(c Carrier, s *spanContext) {
	if s.traceState != "" {
		c.Set(Tracestate, s.traceState)
	} else if s.orphanTraceState {
		c.Del(Tracestate)
	}
}
