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
func (f *httpFilter) recordShadowResult(x *filter.Exchange, a *checkResult, routeCluster string) filter.Action {
	if a.outcome == outcomeError {
		f.counters.inc("error", routeCluster)
		f.counters.inc("shadow_error", "")
		f.recordDecision(x, false, failedReasonPrefix+a.errorReason)
		f.storeShadowDecision(x, shadowDecision{Result: "ERROR", Status: statusOr(a.status, f.errorStatus)})
		return filter.Continue
	}
	f.counters.inc("denied", routeCluster)
	f.counters.inc("shadow_denied", "")
	d := shadowDecision{Result: "DENIED", Status: statusOr(a.status, http.StatusForbidden)}
	for i := range a.replyMutations {
		d.Headers = append(d.Headers, shadowHeader{
			a.replyMutations[i].name, callout.SanitizeUTF8(a.replyMutations[i].value),
		})
	}
	f.recordDecision(x, false, deniedReason(d.Status))
	f.storeShadowDecision(x, d)
	return filter.Continue
}

func (f *httpFilter) storeShadowDecision(x *filter.Exchange, d shadowDecision) {
	text, _ := json.Marshal(d) // text and numbers: it does not fail
	x.State.Set(f.Name()+".shadow", string(text), filter.NotShared)
}
