package callout

import (
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// Headers are a head or trailers as scripts, plugins and services know them from Envoy: one list of lines, with pseudo-headers among them. Names are lower-case.
type HeaderView struct {
	Head   *message.Head  // nil: they are trailers
	Fields *header.Fields // nil: there are none, and only Lines and Get may be called
	// Length: content-length may be changed, though it frames the message.
	AllowContentLength bool
}

// Of returns those of a head; nil has none.
func NewHeaderView(h *message.Head) HeaderView {
	if h == nil {
		return HeaderView{}
	}
	return HeaderView{Head: h, Fields: &h.Fields}
}

// Lines calls yield with each line, pseudo-headers first.
func (v HeaderView) Lines(yield func(name, value string)) {
	if h := v.Head; h != nil {
		for _, p := range [...][2]string{
			{":authority", h.Authority}, {":path", h.Path}, {":method", h.Method}, {":scheme", h.Scheme},
			{":status", v.status()}, {"upgrade", h.Upgrade}, {"connection", h.Connection},
			{transferEncoding, v.transferCoding()},
		} {
			if p[1] != "" {
				yield(p[0], p[1])
			}
		}
	}
	if v.Fields != nil {
		for name, value := range v.Fields.Lines {
			yield(name, value)
		}
	}
}

// status is that of an answer; "": this is none.
func (v HeaderView) status() string {
	if v.Head == nil || v.Head.Status == 0 {
		return ""
	}
	return strconv.Itoa(v.Head.Status)
}

const transferEncoding = "transfer-encoding"

// coding returns the Transfer-Encoding that a response arrived with, or "".
func (v HeaderView) transferCoding() string {
	if v.Head != nil && v.Head.Chunked {
		return "chunked"
	}
	return ""
}

// Get returns the value of line i (from 0) among those of a name.
func (v HeaderView) Get(name string, i int) (string, bool) {
	switch {
	case name == ":status":
		status := v.status()
		return status, status != "" && i == 0
	case name == transferEncoding:
		coding := v.transferCoding()
		return coding, coding != "" && i == 0
	case v.Head != nil:
		return v.Head.Nth(name, i)
	case v.Fields != nil:
		return v.Fields.Nth(name, i)
	}
	return "", false
}

// Joined returns the values of all lines of a name, with commas.
func (v HeaderView) Joined(name string) (string, bool) {
	switch {
	case v.Head == nil:
		return v.Fields.Joined(name)
	case name == ":status", name == transferEncoding:
		return v.Get(name, 0)
	}
	return v.Head.Joined(name)
}

// Outcome is what has come of a wish to set a header. What of it is a mistake differs from filter to filter, as it does in Envoy.
type SetResult uint8

// The outcomes. Only after the first has anything changed.
const (
	HeaderSet           SetResult = iota
	ProtectedHeader               // the header is the proxy's own: see Framing
	PseudoInTrailers              // trailers have no pseudo-headers
	InvalidPseudoHeader           // see SetPseudo
	InvalidHeader                 // see Valid
)

// Set puts a line in the place of those of its name, or adds it to them.
func (v HeaderView) Set(name, value string, add bool) SetResult {
	if name == "host" && v.Head != nil && v.Head.Method != "" {
		name = ":authority"
	}
	switch pseudo := strings.HasPrefix(name, ":"); {
	case pseudo && v.Head == nil:
		return PseudoInTrailers
	case pseudo:
		if !SetPseudoHeader(v.Head, name, value) {
			return InvalidPseudoHeader
		}
	case !IsValidHeader(name, value):
		return InvalidHeader
	case v.isProtected(name):
		return ProtectedHeader
	case add:
		v.Fields.Append(name, value)
	default:
		v.Fields.SetName(name, value)
	}
	return HeaderSet
}

// Del removes the lines of a name, unless they frame the message. Pseudo-headers stay.
func (v HeaderView) Del(name string) {
	if name == transferEncoding && v.Head != nil {
		v.Head.Chunked = false
	}
	if !v.isProtected(name) {
		v.Fields.DelName(name)
	}
}

func (v HeaderView) isProtected(name string) bool {
	return IsFramingHeader(name) && (name != "content-length" || !v.AllowContentLength)
}
