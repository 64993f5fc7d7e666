package rollout

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// checksExceptBypass leaves out the warning that nearly every mesh with a policy gets.
func checksExceptBypass(r *StatusReport) []StatusCheck {
	return slices.DeleteFunc(slices.Clone(r.Checks), func(c StatusCheck) bool { return c.Name == "bypass" })
}

func TestStatusNamesEachServiceThatCanBeBypassed(t *testing.T) {
	const (
		onGateway  = "targetRefs: [{GATEWAY: waypoint}], ONLY_GET"
		onCart     = "targetRefs: [{SERVICE: cart}], ONLY_GET"
		denyOthers = "selector: {matchLabels: {app: cart}}, action: DENY, rules: [{from: [{source: {notPrincipals: [" +
			principalPrefix + "waypoint]}}]}]"
		openMetrics = "selector: {matchLabels: {app: cart}}, rules: [{to: [{operation: {ports: ['9102']}}]}]"
		extraApps   = 10
	)
	for _, c := range []struct {
		name     string
		policies []string
		want     int
	}{
		{"no policy", nil, 0},
		{"only an audit", []string{onCart + ", action: AUDIT"}, 0},
		{"two policies for a Service", []string{onCart, onCart + ", action: DENY"}, 1},
		{"a policy for the Gateway", []string{onGateway}, extraApps + 2},
		{"pods that admit only the waypoint", []string{onCart, cartAdmitsWaypoint}, 0},
		{"pods that deny other clients", []string{onCart, denyOthers}, 0},
		{"pods with an open metrics port", []string{onCart, cartAdmitsWaypoint, openMetrics}, 0},
	} {
		r := newShop(t, byHand, byHand, "namespace")
		for i := range extraApps {
			r.writeApp(byHand, fmt.Sprint("app", i))
		}
		for i, spec := range c.policies {
			r.write(byHand, "patch AuthorizationPolicy shop/p%d {spec: {%s}}", i, spec)
		}
		status := r.sync().status("waypoint")
		warnings := strings.Count(status, "warning bypass: clients can bypass the waypoint")
		if warnings != c.want || strings.Count(status, bypassGuideURL) != c.want {
			t.Errorf("%s: got this status, want %d warnings with a link:\n%s", c.name, c.want, status)
		}
	}
}
