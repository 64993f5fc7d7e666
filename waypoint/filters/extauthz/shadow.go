package extauthz

import (
	"encoding/json"
	"net/http"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
)

// shadowDecision is what shadow_mode leaves in filter state, in the text form that Envoy gives its ShadowDecision.
type shadowDecision struct {
	Result  string         `json:"check_result"`
	Status  int            `json:"status_code"`
	Headers []shadowHeader `json:"response_headers,omitempty"`
}

type shadowHeader struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

// foresee lets a request pass that would not without shadow_mode, and tells. What failure_mode_allow would have done does not matter.
func (f *httpFilter) foresee(x *filter.Exchange, a *answer, to string) filter.Action {
	if a.outcome == failed {
		f.count.inc("error", to)
		f.count.inc("shadow_error", "")
		f.tell(x, false, whyFailed+a.why)
		f.leave(x, shadowDecision{Result: "ERROR", Status: statusOr(a.status, f.errorStatus)})
		return filter.Continue
	}
	f.count.inc("denied", to)
	f.count.inc("shadow_denied", "")
	d := shadowDecision{Result: "DENIED", Status: statusOr(a.status, http.StatusForbidden)}
	for i := range a.reply {
		d.Headers = append(d.Headers, shadowHeader{a.reply[i].name, callout.Clean(a.reply[i].value)})
	}
	f.tell(x, false, whyDenied(d.Status))
	f.leave(x, d)
	return filter.Continue
}

func (f *httpFilter) leave(x *filter.Exchange, d shadowDecision) {
	text, _ := json.Marshal(d) // text and numbers: it does not fail
	x.State.Set(f.Name()+".shadow", string(text), filter.NotShared)
}
