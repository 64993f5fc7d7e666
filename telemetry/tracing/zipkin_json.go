package tracing

import (
	"encoding/json"
	"strconv"
	"strings"
	"time"
)

// The JSON of Zipkin's API v2, as zipkin-go writes it. The library itself is only used by tests, which compare this file's output with its own: it
// marshals each span several times over, by reflection, and at one span in a hundred requests that was a tenth of what the proxy's requests cost.

// json is the endpoint's JSON; empty if there is nothing to say of it.
func (l zipkinEndpoint) encodeJSON() (out []byte) {
	field := func(name, value string) {
		if value != "" {
			out = appendJSONString(append(appendJSONString(append(out, ','), name), ':'), value)
		}
	}
	field("serviceName", strings.ToLower(l.service))
	if a := l.addr.Unmap(); a.Is4() {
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

// roomFor is the length of a span's JSON, or more; less if there is much to escape.
func (z *zipkinExporter) estimateSize(f *finishedSpan) int {
	return 300 + len(z.localEndpointJSON) + f.size() + 6*len(f.tags) + 80*len(f.events)
}

func (z *zipkinExporter) appendSpan(out []byte, f *finishedSpan) []byte {
	micros := func(t time.Time) int64 { return t.Round(time.Microsecond).UnixNano() / 1000 }
	out = append(out, '{')
	timed := f.start.Unix() > 0 // else a time that Zipkin cannot take, which would cost the whole batch
	if timed {
		out = append(strconv.AppendInt(append(out, `"timestamp":`...), micros(f.start), 10), ',')
	}
	out = append(out, `"duration":`...)
	out = strconv.AppendInt(out, int64(max(f.duration, time.Microsecond)+time.Microsecond/2)/1000, 10) // Zipkin takes zero for "not finished"
	out = append(append(out, `,"traceId":"`...), f.ctx.traceID()...)
	out = append(append(out, `","id":"`...), f.ctx.spanID()...)
	out = append(out, '"')
	if f.ctx.parentID != 0 {
		out = append(append(append(out, `,"parentId":"`...), formatHex64(f.ctx.parentID)...), '"')
	}
	if f.name != "" {
		out = appendJSONString(append(out, `,"name":`...), strings.ToLower(f.name))
	}
	out = append(out, `,"kind":"SERVER"`...)
	if f.ctx.sharedWithCaller {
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

// plain are the bytes that stand for themselves in a string of encoding/json.
var jsonSafeBytes = func() (t [256]bool) {
	for c := ' '; c <= '~'; c++ {
		t[c] = !strings.ContainsRune(`"\<>&`, c)
	}
	return t
}()

// appendString writes a JSON string as encoding/json does.
func appendJSONString(out []byte, s string) []byte {
	for i := range len(s) {
		if !jsonSafeBytes[s[i]] {
			b, _ := json.Marshal(s) // a string does not fail
			return append(out, b...)
		}
	}
	return append(append(append(out, '"'), s...), '"')
}
