package extension

import (
	"cmp"
	"net/http"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A headerView gives an extension access to the headers of a request or response.
type headerView struct {
	head       *message.Head
	isResponse bool
	// ofMiddleware is true if the middleware's http.Request replaces the headers
	// and the host, and would so undo a change.
	ofMiddleware bool
	// failedChange describes the first change that failed. The message must not go
	// on then, because it has the sender's value where the extension's is expected.
	failedChange string
}

func (v *headerView) Header(name string) string {
	value, _ := v.head.Fields.Joined(strings.ToLower(name))
	return value
}

func (v *headerView) SetHeader(name, value string) { v.set(strings.ToLower(name), value, false) }
func (v *headerView) AddHeader(name, value string) { v.set(strings.ToLower(name), value, true) }

func (v *headerView) DelHeader(name string) {
	if name = strings.ToLower(name); v.canChange(name) && callout.CanSendHeader(name, "") {
		v.head.Fields.DelByName(name)
	}
}

func (v *headerView) set(name, value string, add bool) {
	if v.isResponse {
		value = trimResponseValue(value)
	}
	if v.canChange(name) && !setHeader(v.head, name, value, add) {
		v.failedChange = cmp.Or(v.failedChange, invalidChange(name))
	}
}

// canChange reports whether a change of the named header would last. If not, it
// records a failed change.
func (v *headerView) canChange(name string) bool {
	if v.ofMiddleware && name != ":path" {
		v.failedChange = cmp.Or(v.failedChange,
			"changed "+failures.Clean(name)+" through extend.Of; a middleware must change its http.Request")
		return false
	}
	return true
}

// setHeader sets or adds a header or pseudo-header, and returns false if it is
// invalid. It ignores a framing header, and an unusual value that is written back.
func setHeader(h *message.Head, name, value string, add bool) bool {
	view := callout.NewHeaderView(h)
	switch view.Set(name, value, add) {
	case callout.SetHeaderInvalid:
		return false
	case callout.SetHeaderInvalidPseudo:
		old, _ := view.Get(name, 0)
		return old == value
	}
	return true
}

// invalidChange describes a failed change without its value, which may be a
// credential.
func invalidChange(name string) string { return "set an invalid " + failures.Clean(name) }

// failedChangeReply returns the local reply for a message that the extension could
// not change.
func (f *baseFilter) failedChangeReply(change string) filter.Reply {
	return filter.Reply{
		Status:  http.StatusInternalServerError,
		Details: "extension_invalid_change",
		Cause:   failures.FilterFailed,
		Reason:  "extension " + f.logName + " " + change,
	}
}
