package cluster

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// A ServiceEntry can move to another namespace and keep its host, and with it the
// name of its cluster. Metrics must then get the new labels.
func TestServiceLabelsFollowUpdates(t *testing.T) {
	m := NewManager(Options{})
	t.Cleanup(m.Close)
	for _, want := range []telemetry.Service{
		{Host: "partner.example", Name: "partner", Namespace: "shop"},
		{Host: "partner.example", Name: "partner", Namespace: "billing"},
		{Host: "partner.example", Name: "vendor", Namespace: "billing"},
	} {
		m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": {Name: "c", Service: want}}})
		if got := *m.Get("c").Service(); got != want {
			t.Errorf("Service() = %+v, want %+v", got, want)
		}
	}
}
