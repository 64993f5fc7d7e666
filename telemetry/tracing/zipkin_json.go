package tracing

import (
	"encoding/json"
	"strconv"
	"strings"
	"time"
)

// This file encodes spans in the JSON format of Zipkin's API v2, as zipkin-go
// does. That library is used only in tests, which compare the two outputs. It
// marshals each span several times using reflection, which at 1% sampling was a
// tenth of the proxy's cost per request.

// encodeJSON returns e as a Zipkin JSON endpoint object, or nil if e has
// neither a service name nor an address.
func (e zipkinEndpoint) encodeJSON() (out []byte) {
	field := func(name, value string) {
		if value != "" {
			out = appendJSONString(append(appendJSONString(append(out, ','), name), ':'), value)
		}
	}
	field("serviceName", strings.ToLower(e.service))
	if a := e.addr.Unmap(); a.Is4() {
		field("ipv4", a.String())
	} else if a.Is6() {
		field("ipv6", a.WithZone("").String())
	}
	if len(out) > 0 {
		out[0] = '{'
		out = append(out, '}')
	}
	return out
}

// estimateSize returns the buffer size to reserve for the JSON of f. It is an
// upper bound unless many characters need escaping.
func (z *zipkinExporter) estimateSize(f *finishedSpan) int {
	return 300 + len(z.localEndpointJSON) + f.sizeBytes() + 6*len(f.tags) + 80*len(f.events)
}

func (z *zipkinExporter) appendSpan(out []byte, f *finishedSpan) []byte {
	micros := func(t time.Time) int64 { return t.Round(time.Microsecond).UnixNano() / 1000 }
	out = append(out, '{')
	// Zipkin cannot accept an earlier time and would reject the whole batch.
	timed := f.start.Unix() > 0
	if timed {
		out = append(strconv.AppendInt(append(out, `"timestamp":`...), micros(f.start), 10), ',')
	}
	out = append(out, `"duration":`...)
	// Zipkin treats zero as "not finished".
	out = strconv.AppendInt(out, int64(max(f.duration, time.Microsecond)+time.Microsecond/2)/1000, 10)
	out = append(append(out, `,"traceId":"`...), f.spanContext.traceID()...)
	out = append(append(out, `","id":"`...), f.spanContext.spanID()...)
	out = append(out, '"')
	if f.spanContext.parentID != 0 {
		out = append(append(append(out, `,"parentId":"`...), formatHex64(f.spanContext.parentID)...), '"')
	}
	if f.name != "" {
		out = appendJSONString(append(out, `,"name":`...), strings.ToLower(f.name))
	}
	out = append(out, `,"kind":"SERVER"`...)
	if f.spanContext.sharesSpanIDWithCaller {
		out = append(out, `,"shared":true`...)
	}
	if len(z.localEndpointJSON) > 0 {
		out = append(append(out, `,"localEndpoint":`...), z.localEndpointJSON...)
	}
	if len(f.events) > 0 && timed {
		out = append(out, `,"annotations":[`...)
		for i := range f.events {
			e := &f.events[i]
			out = strconv.AppendInt(append(out, `{"timestamp":`...), micros(e.timestamp), 10)
			value := e.name
			if e.duration >= 0 {
				value += " " + e.duration.Round(time.Microsecond).String()
			}
			out = append(appendJSONString(append(out, `,"value":`...), value), "},"...)
		}
		out[len(out)-1] = ']'
	}
	if len(f.tags) > 0 {
		out = append(out, `,"tags":{`...)
		for i := range f.tags {
			t := &f.tags[i]
			out = append(appendJSONString(append(appendJSONString(out, t.name), ':'), t.value), ',')
		}
		out[len(out)-1] = '}'
	}
	return append(out, '}')
}

// jsonSafeBytes is true for each byte that encoding/json writes to a string
// without escaping it.
var jsonSafeBytes = func() (t [256]bool) {
	for c := ' '; c <= '~'; c++ {
		t[c] = !strings.ContainsRune(`"\<>&`, c)
	}
	return t
}()

// appendJSONString appends s to out as a quoted JSON string, escaped as
// encoding/json does.
func appendJSONString(out []byte, s string) []byte {
	for i := range len(s) {
		if !jsonSafeBytes[s[i]] {
			b, _ := json.Marshal(s) // marshaling a string never fails
			return append(out, b...)
		}
	}
	return append(append(append(out, '"'), s...), '"')
}
