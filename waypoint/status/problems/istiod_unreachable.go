package problems

import (
	"cmp"
	"time"

	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// istiodUnreachableGracePeriod is how long the control plane may take to serve
// a new pod, or to accept a reconnection, before a problem is reported.
const istiodUnreachableGracePeriod = 5 * time.Second

// NewIstiodReachabilityCheck returns a [CheckFunc] that reports a problem while
// the given xDS client cannot reach istiod. started is the waypoint's start
// time. The callback reports whether the waypoint has a configuration to serve.
func NewIstiodReachabilityCheck(client *xdsclient.Client, started time.Time, serving func() bool) CheckFunc {
	return func() []Problem {
		st := client.Status()
		since := cmp.Or(st.Since, started)
		if st.Connected {
			return nil
		}
		serves := ServesNone
		if serving() {
			serves = ServesLastGoodConfig
		}
		return []Problem{{
			Kind:          IstiodUnreachable,
			Reason:        "istiod is unreachable, so changes to policies, routes and endpoints are not applied",
			Error:         st.LastError,
			TrafficImpact: serves,
			Since:         since,
			ReportAfter:   since.Add(istiodUnreachableGracePeriod),
			Hint: "Check that istiod is running and that this pod can reach Service istiod on port 15012. " +
				"Also check istiod's logs for errors about this pod.",
		}}
	}
}
