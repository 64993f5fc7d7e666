package config

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
)

func TestIstiodSamplesAreFullySupported(t *testing.T) {
	config, rep := New(fakeOptions()).Compile(loadSampleResources(t))
	for _, r := range rep.FailClosedResources {
		t.Errorf("%s unexpectedly fails closed: %s", r.KindAndName, r.Reason)
	}
	for _, e := range rep.UnsupportedFields {
		if e.Class > xdsfields.IgnoredWithoutEffect {
			t.Errorf("field %s (%s = %s) has class %v, want it supported or without effect: %s",
				e.Path, e.Resource, e.ExampleValue, e.Class, e.Reason)
		}
	}
	for _, n := range rep.Notes {
		t.Errorf("unexpected warning about %s: %s", n.Resource, n.Text)
	}
	if len(config.Listeners) != 1 {
		t.Fatalf("listeners = %+v, want one", config.Listeners)
	}
	if config.Listeners[0].Name != "connect_terminate" {
		t.Fatalf(`listener name = %q, want "connect_terminate"`, config.Listeners[0].Name)
	}
	if config.Listeners[0].TLS == nil {
		t.Fatal("the listener has no TLS configuration")
	}
	t.Logf("%d honoured, %d inert", rep.FieldCounts[xdsfields.Supported],
		rep.FieldCounts[xdsfields.IgnoredWithoutEffect])
}
