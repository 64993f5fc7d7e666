package problems

import (
	"cmp"
	"time"

	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// controlPlaneGrace is how long the control plane may take to serve a new pod,
// or to accept a reconnection, before a problem is reported.
const controlPlaneGrace = 5 * time.Second

// IstiodSource returns a [Source] that reports when client cannot reach istiod.
// started is the waypoint's start time, and serving reports whether the
// waypoint has a configuration.
func IstiodSource(client *xdsclient.Client, started time.Time, serving func() bool) Source {
	return func() []Problem {
		st := client.Status()
		since := cmp.Or(st.Since, started)
		if st.Connected {
			return nil
		}
		serves := ServesNone
		if serving() {
			serves = ServesLastGood
		}
		return []Problem{{
			Kind:   IstiodUnreachable,
			Reason: "istiod is unreachable, so changes to policies, routes and endpoints are not applied",
			Error:  st.LastError, Serves: serves, Since: since, ActiveAt: since.Add(controlPlaneGrace),
			Hint: "Check that istiod is running and that this pod can reach Service istiod on port 15012. Also " +
				"check istiod's logs for errors about this pod.",
		}}
	}
}
