package h2

import (
	"log/slog"
	"reflect"
	"testing"
	"time"
)

// TestOptionDefaults verifies the defaults that are documented on Options and
// in docs/reference/limits.md.
func TestOptionDefaults(t *testing.T) {
	want := Options{
		MaxConcurrentStreams: 100,
		InitialMaxStreams:    100,
		InitialWindow:        64 * kib,
		MaxWindow:            4 * mib,
		ConnWindow:           16 * mib,
		MaxFrameSize:         16 * kib,
		MaxHeaderListSize:    60 * kib,
		KeepaliveTimeout:     20 * time.Second,
		PrefaceTimeout:       10 * time.Second,
		Logger:               slog.Default(),
		AbuseLimits: Limits{
			MaxHeaderFields:           100,
			MaxContinuations:          16,
			MaxStreamResetBurst:       500,
			ResetsPerSecond:           50,
			ControlFrameBurst:         1000,
			ControlFramesPerSecond:    100,
			MaxQueuedControlFrames:    1000,
			MaxInformationalResponses: 16,
		},
	}
	if got := (Options{}).withDefaults(); !reflect.DeepEqual(got, want) {
		t.Errorf("withDefaults() = %+v, want\n%+v", got, want)
	}
}

func TestOutOfRangeSizesAreClamped(t *testing.T) {
	for given, want := range map[uint32][4]uint32{
		1: {1, 1, defaultWindow, 16 * kib}, 1 << 31: {maxWindow, maxWindow, maxWindow, maxFrameSize},
	} {
		o := Options{InitialWindow: given, MaxWindow: 1, ConnWindow: given, MaxFrameSize: given}.withDefaults()
		if got := [4]uint32{o.InitialWindow, o.MaxWindow, o.ConnWindow, o.MaxFrameSize}; got != want {
			t.Errorf("sizes for %d = %d, want %d", given, got, want)
		}
	}
}
