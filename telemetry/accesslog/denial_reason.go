package accesslog

import (
	"bytes"
	"encoding/json"
	"strconv"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

// withReason puts why a request was denied at the end of its line, whatever the format: one more field, in quotes, of a line of text
// ("-" where nothing was denied), or the member authz_reason of one of JSON, for denials alone.
type lineWithDenialReason struct{ line format.Line }

func (w lineWithDenialReason) Append(dst []byte, r *telemetry.Record) []byte {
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
