package problems

import (
	"cmp"
	"time"

	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// settling is how long the control plane may take for what a new pod needs, or for a reconnect, before that is a problem.
const settling = 5 * time.Second

// OfIstiod is the source for an istiod that does not answer. started is when the waypoint was, and serving tells whether it has a configuration.
func OfIstiod(client *xdsclient.Client, started time.Time, serving func() bool) Source {
	return func() []Problem {
		st := client.Status()
		since := cmp.Or(st.Since, started)
		if st.Connected {
			return nil
		}
		serves := Nobody
		if serving() {
			serves = LastGood
		}
		return []Problem{{
			Kind: Istiod, Reason: "istiod does not answer: changes of policies, routes and endpoints do not arrive", Error: st.LastError, Serves: serves, Since: since, Due: since.Add(settling),
			LookAt: "does istiod run, and does its log name this pod? Can the pod reach Service istiod, port 15012?",
		}}
	}
}
