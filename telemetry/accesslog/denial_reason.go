package accesslog

import (
	"bytes"
	"encoding/json"
	"strconv"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

// formatterWithDenialReason wraps a log format and appends the reason for a
// policy denial to each line. A text line gets one more quoted field, which is
// "-" if the request was not denied. A JSON line gets the key authz_reason, but
// only if the request was denied.
type formatterWithDenialReason struct{ line format.Line }

func (w formatterWithDenialReason) Append(dst []byte, r *telemetry.Record) []byte {
	start := len(dst)
	dst = w.line.Append(dst, r)
	denied := r.Authz.Verdict != nil && !r.Authz.Allowed
	if format.IsJSON(w.line) {
		end := bytes.LastIndexByte(dst[start:], '}')
		if !denied || end < 0 {
			return dst
		}
		reason, err := json.Marshal(r.Authz.Reason())
		if err != nil {
			return dst
		}
		dst = dst[:start+end]
		if len(dst) > 0 && dst[len(dst)-1] != '{' {
			dst = append(dst, ',')
		}
		dst = append(dst, `"authz_reason":`...)
		return append(append(dst, reason...), '}', '\n')
	}
	if len(dst) > start && dst[len(dst)-1] == '\n' {
		dst = dst[:len(dst)-1]
	}
	dst = append(dst, ' ')
	if denied {
		dst = strconv.AppendQuote(dst, r.Authz.Reason())
	} else {
		dst = append(dst, `"-"`...)
	}
	return append(dst, '\n')
}
