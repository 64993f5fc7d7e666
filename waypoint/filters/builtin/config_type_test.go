package builtin_test

import (
	"testing"

	"google.golang.org/protobuf/types/known/durationpb"
)

// TestWrongConfigTypeIsRejected verifies that no filter and no per-route
// configuration compiles from a message of the wrong type. The chain must fail
// closed instead.
func TestWrongConfigTypeIsRejected(t *testing.T) {
	r, _ := newTestRegistry()
	foreign := &durationpb.Duration{Seconds: 1}
	for url, c := range r.HTTP {
		if f, err := c.New("name", foreign); err == nil {
			t.Errorf("%s: compiling a Duration as the config = %v, %v, want an error", url, f, err)
		}
		if c.NewWithStatPrefix != nil {
			if f, err := c.NewWithStatPrefix("prefix", "name", foreign); err == nil {
				t.Errorf("%s: compiling a Duration as the config = %v, %v, want an error", url, f, err)
			}
		}
		if c.NewPerRouteConfig != nil {
			if f, err := c.NewPerRouteConfig(foreign); err == nil {
				t.Errorf("%s: compiling a Duration as the per-route config = %v, %v, want an error", url, f, err)
			}
		}
		if c.NewPerRouteAt != nil {
			if f, err := c.NewPerRouteAt("place", foreign); err == nil {
				t.Errorf("%s: compiling a Duration as the per-route config = %v, %v, want an error", url, f, err)
			}
		}
	}
	for url, c := range r.Network {
		if f, err := c.New("name", foreign); err == nil {
			t.Errorf("%s: compiling a Duration as the network config = %v, %v, want an error", url, f, err)
		}
	}
}
