package extauthz

import (
	"encoding/json"
	"net/http"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
)

// shadowModeAuthzResult is the decision that shadow_mode stores in filter
// state. Its JSON form matches Envoy's ShadowDecision.
type shadowModeAuthzResult struct {
	Result  string         `json:"check_result"`
	Status  int            `json:"status_code"`
	Headers []shadowHeader `json:"response_headers,omitempty"`
}

type shadowHeader struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

// recordShadowResult handles a denial or a failure of the authorization service
// in shadow_mode. It records the result and lets the request continue. A
// failure is recorded as such even if failure_mode_allow is set.
func (f *httpFilter) recordShadowResult(x *filter.Exchange, r *checkResult, routeCluster string) filter.Action {
	if r.outcome == outcomeError {
		f.counters.inc("error", routeCluster)
		f.counters.inc("shadow_error", "")
		f.recordDecision(x, false, serviceFailureReasonPrefix+r.errorReason)
		f.storeShadowDecision(x, shadowModeAuthzResult{Result: "ERROR", Status: validStatusOr(r.status, f.errorStatus)})
		return filter.Continue
	}
	f.counters.inc("denied", routeCluster)
	f.counters.inc("shadow_denied", "")
	d := shadowModeAuthzResult{Result: "DENIED", Status: validStatusOr(r.status, http.StatusForbidden)}
	for i := range r.localReplyHeaders {
		d.Headers = append(d.Headers, shadowHeader{
			r.localReplyHeaders[i].name, callout.SanitizeUTF8(r.localReplyHeaders[i].value),
		})
	}
	f.recordDecision(x, false, deniedReason(d.Status))
	f.storeShadowDecision(x, d)
	return filter.Continue
}

func (f *httpFilter) storeShadowDecision(x *filter.Exchange, d shadowModeAuthzResult) {
	text, _ := json.Marshal(d) // strings and numbers cannot fail
	x.State.Set(f.Name()+".shadow", string(text), filter.NotShared)
}
